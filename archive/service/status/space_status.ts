/**
 * Implements `status --space`: reports what occupies the data device, by kind and by owner. The
 * totals come from the tree index. The index does not know a file's rule, pins or writers, so the
 * files for which those matter are examined individually, up to the same limit as in `status`.
 *
 * Invariant: each block is counted once. Used space that belongs to no file is reported as
 * `otherBytes`.
 */

import type { Position } from "../../../fs/live/volume.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { MAX_COUNTED, survey, type SurveyedFile } from "../../stored/copies/survey.ts";
import { copyCursor } from "../../stored/state/copy_cursor.ts";
import { visitReassigned } from "../../transfer/copy/reassigned.ts";
import type { TreeEntry } from "../../stored/tree/entry.ts";
import { HOLDERS, type SpaceHolder } from "../../stored/tree/holders.ts";
import { withTree } from "../../stored/tree/open.ts";
import { type Totals, VOLUME } from "../../stored/tree/totals.ts";
import type { TreeIndex } from "../../stored/tree/tree_index.ts";
import { usageOf } from "../query/usage.ts";
import { descend } from "../query/walk.ts";
import { usagesOf } from "../requests/limits.ts";
import type { Archive } from "../../stored/state/home.ts";
import { hasPins, pinLookup } from "../../stored/state/pins.ts";
import { FOREVER, RELEASABLE, TO_COPY } from "../../stored/state/queues.ts";
import { visit } from "./status.ts";

interface SpaceAmount {
  readonly files: number;
  readonly bytes: number;
}

export interface Holding extends SpaceAmount {
  readonly kind: SpaceHolder;
  /** The largest first. */
  readonly owners: readonly (SpaceAmount & { readonly uid: number })[];
}

export interface SpaceStatus {
  readonly asOf: number;
  /** The largest first. */
  readonly kinds: readonly Holding[];
  readonly otherBytes: number;
  /**
   * True if there were too many files to examine. In that case, some files counted as `no_copies`
   * may really be `uncopied`, and some counted as `copied` may be `pinned`.
   */
  readonly isPartial: boolean;
}

/**
 * A correction of the tree index's totals. Each of the inodes `inos` that the index counts under
 * one of the kinds `from` is counted under the kind `to` instead.
 */
interface Correction {
  readonly from: readonly SpaceHolder[];
  readonly to: SpaceHolder;
  readonly inos: readonly number[];
  readonly isPartial: boolean;
}

/**
 * Finds the files that may be waiting for a copy. `cursor` must be read before the tree index is
 * updated, so that a file that was copied since the update is still found.
 */
async function wantingCopies(archive: Archive, cursor: Position): Promise<Correction> {
  const { volume } = archive, inos = new Set<number>();
  const add = ({ info, rule }: SurveyedFile) => rule?.copies.length !== 0 && inos.add(info.ino);
  let isPartial = await visitReassigned(archive, add);
  for (
    const index of [
      TO_COPY.walk(volume, FOREVER),
      volume.walk("committed_data_seq", cursor, FOREVER),
    ]
  ) {
    const isCut = await visit(archive, index, add);
    isPartial ||= isCut;
  }
  return { from: ["no_copies"], to: "uncopied", inos: [...inos], isPartial };
}

async function pinnedInQueue(archive: Archive): Promise<Correction> {
  const inos = new Set<number>();
  let seen = 0;
  const mayBeAny = await hasPins(archive) || (await usagesOf(archive, 0)).ofAll.files > 0;
  for await (const entries of mayBeAny ? RELEASABLE.walk(archive.volume, FOREVER) : []) {
    const infos = (await survey(archive, entries, 0)).files.map(({ info }) => info);
    const pinsOver = await pinLookup(archive, infos);
    for (const info of infos) {
      const pins = pinsOver(info);
      if (!(pins instanceof FsError) && pins.length > 0) inos.add(info.ino);
    }
    if ((seen += entries.length) >= MAX_COUNTED) break;
  }
  return { from: ["copied"], to: "pinned", inos: [...inos], isPartial: seen >= MAX_COUNTED };
}

async function openForWriting({ volume }: Archive): Promise<Correction> {
  const from = HOLDERS.filter((holder) => holder !== "unlinked");
  const inos = [...await volume.openForWriting()];
  return { from, to: "open_for_writing", inos, isPartial: false };
}

/**
 * Reads the totals from one snapshot of the index, and applies the corrections. If several
 * corrections apply to a file, the first wins.
 */
async function holdersIn(tree: TreeIndex, home: number, corrections: readonly Correction[]) {
  using snapshot = new DisposableStack();
  tree.db.beginSnapshot();
  snapshot.defer(() => tree.db.endSnapshot());
  const totals = tree.totals.of(VOLUME, ["holder"]), moved = new Set<number>();
  const move = (entry: TreeEntry, to: SpaceHolder) => {
    if (moved.has(entry.ino)) return;
    moved.add(entry.ino);
    totals.addHoldings(entry, -1);
    totals.addHoldings({ ...entry, holder: HOLDERS.indexOf(to) });
  };
  await descend(home, (dir) => {
    if (usageOf(tree.totals.of(dir, ["project"]).all).allocatedBytes === 0) return [];
    for (const entry of tree.entriesIn(dir, false, ["allocated > 0"])) move(entry, "archive");
    return tree.entriesIn(dir, true).map(({ ino }) => ino);
  });
  for (const { from, to, inos } of corrections) {
    for (const [entry] of tree.entriesOf(inos).values()) {
      if (from.includes(HOLDERS[entry.holder])) move(entry, to);
    }
  }
  return totals;
}

const largestFirst = (a: SpaceAmount, b: SpaceAmount): number => b.bytes - a.bytes;
const sumOf = (all: readonly SpaceAmount[], field: keyof SpaceAmount): number =>
  all.reduce((sum, one) => sum + one[field], 0);

function kindsOf(totals: Totals): Holding[] {
  const byKind = Map.groupBy(totals.by("holder"), ([key]) => key.split(" ")[0] as SpaceHolder);
  return [...byKind].map(([kind, rows]) => {
    const owners = rows.map(([key, [files, bytes]]) => (
      { uid: Number(key.split(" ")[1]), files: Number(files), bytes: Number(bytes) }
    )).sort(largestFirst);
    return { kind, files: sumOf(owners, "files"), bytes: sumOf(owners, "bytes"), owners };
  }).sort(largestFirst);
}

/**
 * Reports what occupies the data device. With `ifCheap`, fails with EAGAIN if updating the tree
 * index would take long.
 */
export async function spaceStatus(
  archive: Archive,
  { ifCheap = false } = {},
): Promise<SpaceStatus> {
  const cursor = await copyCursor(archive);
  return await withTree(archive, async (tree) => {
    const { total, free } = await archive.volume.dataSpace();
    const corrections = [
      await openForWriting(archive),
      await wantingCopies(archive, cursor),
      await pinnedInQueue(archive),
    ];
    const kinds = kindsOf(await holdersIn(tree, archive.home.ino, corrections));
    return {
      asOf: tree.state.asOf!,
      kinds,
      otherBytes: Math.max(0, total - free - sumOf(kinds, "bytes")),
      isPartial: corrections.some(({ isPartial }) => isPartial),
    };
  }, { ifCheap });
}
