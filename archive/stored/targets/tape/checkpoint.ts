/**
 * Writes and reads checkpoints, from which lost records (records.ts) can be rebuilt. A checkpoint
 * is a file on tape with an index of all cartridges, packs and *held objects*. Held objects are all
 * objects other than packs, such as the catalog. Their bytes are stored in the records. A
 * checkpoint also contains the bytes of the held objects that its cartridge does not have yet, so
 * that a single cartridge holds the whole catalog. A checkpoint omits the manifests that were
 * already written to their packs' cartridges (manifests.ts).
 *
 * Invariants:
 * - Nothing in a checkpoint is applied before the checkpoint's checksum has been verified.
 * - A checkpoint is authoritative only for the tape files that existed when it was written. Packs
 *   in later files of a cartridge stay in the records.
 */

import { bytesOfText, textOfBytes } from "../../../../format/text.ts";
import { FOLDER, type TapeFileHead } from "./layout.ts";
import { IS_COLLECTED } from "./manifests.ts";
import { member, memberSink, OBJECTS } from "./members.ts";
import { type Cartridge, type PackOnTape, PAGE_ROWS, type TapeRecords } from "./records.ts";
import type { TapeSink } from "./tape.ts";

const INDEX = "index/";

type CheckpointLine = ["cartridge", Cartridge] | ["pack", PackOnTape] | ["held", string];

function cartridgeLine(cartridge: Cartridge): CheckpointLine {
  const { barcode, id, serial, state, files, last, bytes, isUnread, manifests } = cartridge;
  const optional = { ...isUnread && { isUnread }, ...manifests && { manifests } };
  return ["cartridge", { barcode, id, serial, state, files, last, bytes, ...optional }];
}

/**
 * Yields the body of a checkpoint. Its index lists the rows of the table `held` with ids up to
 * `upTo`, except those that match `IS_COLLECTED`. The objects' bytes are included only for the ids
 * above `after`.
 */
export function* checkpointBody(
  records: TapeRecords,
  head: TapeFileHead,
  after: number,
  upTo: number,
) {
  let pages = 0;
  const page = (lines: CheckpointLine[]) =>
    member(
      `${INDEX}${head.serial}.${pages++}.jsonl`,
      bytesOfText(lines.map((line) => `${JSON.stringify(line)}\n`).join("")),
      head,
    );
  yield* page(records.cartridges().map(cartridgeLine));
  const packs = `SELECT * FROM packs WHERE key > ? ORDER BY key LIMIT ${PAGE_ROWS}`;
  for (let rows, key = ""; (rows = records.all<PackOnTape>(packs, key)).length > 0;) {
    yield* page(rows.map((place) => ["pack", place]));
    key = rows.at(-1)!.key;
  }
  const held = `SELECT id, key FROM held WHERE id > ? AND id <= ? AND NOT ${IS_COLLECTED}
    ORDER BY id LIMIT ${PAGE_ROWS}`;
  for (let last = 0;;) {
    const rows = records.all<{ id: number; key: string }>(held, last, upTo),
      lines: CheckpointLine[] = [];
    if (rows.length === 0) return;
    for (const { id, key } of rows) {
      const bytes = id > after ? records.held(key) : null;
      if (bytes !== null) yield* member(OBJECTS + key, bytes, head);
      lines.push(["held", key]);
      last = id;
    }
    yield* page(lines);
  }
}

/** Returns whether `head` belongs to a checkpoint that is newer than any that the records know. */
export const isNews = (records: TapeRecords, head: TapeFileHead): boolean =>
  head.kind === "checkpoint" && head.serial > (records.get("checkpoint") ?? 0);

/**
 * Returns a sink that saves a checkpoint's tar members in the table `arriving`, from which
 * `takeOver` applies them.
 */
export function arrivalOf(records: TapeRecords, { serial }: TapeFileHead): TapeSink {
  records.run("DELETE FROM arriving WHERE serial = ?", serial);
  return memberSink((name, bytes) => {
    records.runLazily("REPLACE INTO arriving VALUES (?, ?, ?)", serial, FOLDER + name, bytes);
  });
}

function* linesOf(records: TapeRecords, { serial }: TapeFileHead): Generator<CheckpointLine> {
  const sql = "SELECT bytes FROM arriving WHERE serial = ? AND name = ?";
  for (let page = 0;; page++) {
    const name = `${FOLDER}${INDEX}${serial}.${page}.jsonl`;
    const [row] = records.all<{ bytes: Uint8Array }>(sql, serial, name);
    if (row === undefined) return;
    for (const line of textOfBytes(row.bytes).split("\n").slice(0, -1)) yield JSON.parse(line);
  }
}

/**
 * Merges a checkpoint's entry for a cartridge into the records. Returns false, and changes nothing,
 * if the records show that the cartridge has been labelled again since.
 */
function takeCartridge(records: TapeRecords, told: Cartridge): boolean {
  const { barcode } = told, own = records.cartridge(barcode), isSame = own?.id === told.id;
  if (!isSame && own !== null && own.serial > told.serial) return false;
  if (!isSame) records.forget(barcode);
  records.run("DELETE FROM packs WHERE barcode = ? AND file < ?", barcode, told.files);
  if (!isSame || own.files < told.files) {
    const isUnread = told.isUnread || told.state === "open";
    const found = isSame ? own : { state: "open", isUnseen: true } as const;
    const state = found.state === "open" ? told.state : found.state;
    records.put({ ...found, ...told, state, isUnread });
  } else if (own.state === "open") records.update(barcode, { state: told.state });
  return true;
}

/**
 * Applies a verified checkpoint to the records. Call this within a transaction. Returns the keys of
 * the objects that the checkpoint lists, but whose bytes are missing. Those bytes were in an
 * earlier checkpoint that could not be read.
 */
export function takeOver(records: TapeRecords, head: TapeFileHead): string[] {
  const taken = new Set<string>(), lacking: string[] = [];
  const saved = records.get("saved");
  const isUnsaved = records.get("unsavedSince") !== null;
  const lastStale = isUnsaved ? saved?.upTo ?? 0 : records.lastHeld();
  records.run("CREATE TEMP TABLE IF NOT EXISTS listed (key TEXT PRIMARY KEY) WITHOUT ROWID");
  const prefix = FOLDER + OBJECTS;
  records.run(
    `REPLACE INTO held SELECT NULL, substr(name, ?), bytes FROM arriving
      WHERE serial = ? AND name GLOB ?`,
    ...[prefix.length + 1, head.serial, `${prefix}*`],
  );
  for (const [kind, value] of linesOf(records, head)) {
    if (kind === "cartridge" && takeCartridge(records, value)) taken.add(value.barcode);
    if (kind === "pack" && taken.has(value.barcode)) {
      records.addPlace(value);
    }
    if (kind !== "held") continue;
    records.run("REPLACE INTO listed VALUES (?)", value);
    if (records.sizeOf(value) === null) lacking.push(value);
  }
  records.run(
    `DELETE FROM held WHERE id <= ? AND key NOT IN listed AND NOT ${IS_COLLECTED}`,
    lastStale,
  );
  records.run("DELETE FROM listed");
  records.run("DELETE FROM arriving WHERE serial <= ?", head.serial);
  // A cartridge that is still to be read may have an even newer checkpoint.
  if (records.isCheckpointDoubted()) records.set("doubtedCheckpoint", head.serial);
  records.set("checkpoint", head.serial);
  records.set("saved", { cartridge: null, upTo: isUnsaved ? lastStale : records.lastHeld() });
  for (const { barcode, state } of records.cartridges("value ->> 'isUnseen'")) {
    if (records.amountOn(barcode).objects > 0) continue;
    // This cartridge has no known packs. If it was closed for writing and this checkpoint omits it,
    // then it was drained and forgotten, so forget it here too. Otherwise mark it to be read, since
    // it may have been labelled again and filled.
    if (state === "closed" && !taken.has(barcode)) records.forget(barcode);
    else records.update(barcode, { isUnread: true });
  }
  return lacking;
}
