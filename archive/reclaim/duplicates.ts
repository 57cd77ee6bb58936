/**
 * An unused pack can hold bytes that are needed in another one: a file was copied again under another
 * rule, or by two processes at once. Such a pack may go only while the other has them right. If it has
 * not, its files are led back to this pack, and copied anew from there.
 */

import { DamageError, isColdFailure, RefusedObjectError } from "../base/errors.ts";
import { inFlight } from "../base/in_flight.ts";
import { isAtHand } from "../base/target.ts";
import { isLost, nullIfLost } from "../catalog/objects.ts";
import { PackReader } from "../copies/pack_reader.ts";
import type { SpooledStock } from "../copies/spooled_stock.ts";
import { restamp } from "../copies/stamped_files.ts";
import type { Stock, Stocked } from "../copies/stock.ts";
import { contentsOf, stemOf } from "../pack/editions.ts";
import type { ManifestEntry, Piece } from "../pack/manifest.ts";
import { Condemned } from "../state/condemned.ts";
import { queueFilesOf } from "../verify/mend.ts";
import type { Needs } from "./needs.ts";
import { readPieceBack } from "../read/piece.ts";

const READS_AT_ONCE = 8;
/** Common contents are in many packs, and one good one is enough. */
const MOST_TRIED = 8;

interface Duplicate {
  readonly entry: ManifestEntry;
  /** Of the packs in which it is needed. */
  readonly stems: readonly string[];
}

/**
 * None where the manifest is damaged, since nothing could be led back to such a pack, or would take a
 * thaw. Throws for one that its target refuses.
 */
async function entriesOf(stock: Stock, pack: Stocked): Promise<readonly ManifestEntry[]> {
  try {
    return (await stock.manifestOf(pack)).entries;
  } catch (e) {
    if (isColdFailure(e) || isLost(e) && !(e instanceof RefusedObjectError)) return [];
    throw e;
  }
}

/**
 * A copy that would take a cartridge or a thaw is judged by its record and its size. Throws while it
 * cannot be told, as for an object that its target refuses.
 */
async function holds(stock: Stock, pack: Stocked, piece: Piece): Promise<boolean> {
  const { agent, copies } = stock, { id, record } = pack;
  const locations = pack.locations.filter(({ target }) => isAtHand(target));
  let others = stock.namesOf(pack).filter((name) => !isAtHand(agent.targets.get(name)!));
  try {
    await new PackReader(agent, copies)
      .read({ id, record, locations }, (location) => readPieceBack(location, piece, agent.hashers));
    return true;
  } catch (e) {
    // A bucket's lifecycle rule can make any pack cold.
    if (isColdFailure(e)) others = stock.namesOf(pack);
    else if (!isLost(e) || e instanceof RefusedObjectError) throw e;
  }
  for (const name of others.filter((name) => copies.isVerified(name, record))) {
    if (await stock.requireCopy(record, name, false).catch(nullIfLost) !== null) return true;
  }
  return false;
}

/** Takes those out of `doubtful` that some edition of the pack holds. */
async function dropProven(spooled: SpooledStock, stem: string, doubtful: Set<Duplicate>) {
  const { stock } = spooled;
  for (const edition of spooled.editionsOf(stem)) {
    const own = [...doubtful].filter(({ stems }) => stems.includes(stem));
    if (own.length === 0) return;
    const entries = await entriesOf(stock, edition);
    const pieces = new Map(entries.map(({ piece }) => [contentsOf(piece), piece]));
    await inFlight(READS_AT_ONCE, own, async (duplicate) => {
      stock.agent.signal.throwIfAborted();
      const piece = pieces.get(contentsOf(duplicate.entry.piece));
      if (piece && await holds(stock, edition, piece)) doubtful.delete(duplicate);
    });
  }
}

async function leadBack(spooled: SpooledStock, pack: Stocked, { stems }: Duplicate): Promise<void> {
  const { stock } = spooled, { agent, copies: { records } } = stock;
  const tooLate = await new Condemned(agent).pardon(new Set([pack.id]));
  if (tooLate.length > 0) return;
  if (pack.record === null) await records.add(await stock.learnFacts(pack));
  await restamp(stock, stems.flatMap((stem) => spooled.editionsOf(stem).map(({ id }) => id)), pack);
  await queueFilesOf(agent, pack.id);
}

/** Throws if the pack has the last good copy of something that is needed in another. */
export async function requireDuplicatesGood(spooled: SpooledStock, needs: Needs, id: string) {
  const { stock } = spooled, pack = spooled.get(id), doubtful = new Set<Duplicate>();
  for (const entry of await entriesOf(stock, pack)) {
    const stems = entry.piece.length === 0 ? [] : needs.stemsWith(entry.piece, MOST_TRIED);
    // What its own later edition needs was read back with that.
    if (stems.length > 0 && !stems.includes(stemOf(id))) doubtful.add({ entry, stems });
  }
  for (const stem of new Set(doubtful.values().flatMap(({ stems }) => stems))) {
    await dropProven(spooled, stem, doubtful);
  }
  let last: ManifestEntry | null = null;
  const rescued = new Set<string>();
  for (const duplicate of doubtful) {
    const key = duplicate.stems.join();
    if (rescued.has(key) || !await holds(stock, pack, duplicate.entry.piece)) continue;
    await leadBack(spooled, pack, duplicate);
    rescued.add(key);
    last = duplicate.entry;
  }
  if (last !== null) {
    throw new DamageError(`it is kept, since it has the last good copy of ${last.path}`);
  }
}
