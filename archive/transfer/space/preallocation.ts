/**
 * Frees blocks that are allocated but hold no data. The tree index finds their files, because no
 * queue lists the files that are online without a copy, or that have no online data.
 *
 * Invariants:
 * - A file that is open for writing keeps all of its space.
 * - Space before a file's end is freed only by a release, with all of a release's conditions.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { EBUSY, ENOENT } from "../../../format/errno.ts";
import type { Agent } from "../../agent.ts";
import { survey, type SurveyedFile, unreadableOutcome } from "../../stored/copies/survey.ts";
import { ReleaseCheck } from "./obstacle.ts";
import { releaseForSpace } from "./release.ts";
import type { Archive } from "../../stored/state/home.ts";
import { FOREVER, RELEASABLE } from "../../stored/state/queues.ts";
import type { QuotaAccount } from "../../stored/state/quotas.ts";
import type { TreeEntry } from "../../stored/tree/entry.ts";
import { HOLDERS, IS_SPECULATIVE } from "../../stored/tree/holders.ts";
import { withTree } from "../../stored/tree/open.ts";
import type { TreeIndex } from "../../stored/tree/tree_index.ts";

function speculativeFiles(tree: TreeIndex, { kind, id }: QuotaAccount): Iterable<TreeEntry[]> {
  if (kind === "user") return tree.preallocated("behindEnd", [IS_SPECULATIVE], Number(id));
  const [column, value] = kind === "group" ? ["gid", Number(id)] : ["project", id];
  return tree.preallocated("behindEnd", [`${column} = ? AND ${IS_SPECULATIVE}`, value]);
}

/**
 * Returns the shortest prefix of `files` whose space past the end of the file adds up to `bytes`,
 * or all files if they have less.
 */
function firstOf(files: readonly TreeEntry[], bytes: number): TreeEntry[] {
  return files.filter(({ behindEnd }) => (bytes -= behindEnd) + behindEnd > 0);
}

/**
 * Frees the blocks that are allocated past the end of each file, until `enough` bytes are freed.
 * Returns the bytes freed.
 */
async function freeBehindEnds(
  { volume, signal, monitor }: Archive,
  batches: Iterable<TreeEntry[]>,
  enough: number,
): Promise<number> {
  if (!volume.canFreeBehindEnd) return 0;
  let freed = 0;
  for (const batch of batches) {
    signal.throwIfAborted();
    if (freed >= enough) break;
    const open = await volume.openForWriting(batch.map(({ ino }) => ino));
    const files = firstOf(batch.filter(({ ino }) => !open.has(ino)), enough - freed);
    const errors = await volume.change(
      files.map(({ ino }) => ({ ino, sparesWriters: true, freeBehindEnd: true })),
    );
    for (const [i, error] of errors.entries()) {
      const { ino, behindEnd } = files[i];
      if (error === null) freed += behindEnd;
      else if (error.errno !== ENOENT && error.errno !== EBUSY) {
        monitor.logFailure("release", unreadableOutcome({ ino, error }));
      }
    }
  }
  if (freed > 0) await volume.sync();
  return freed;
}

/**
 * Frees the blocks that mounts seem to have preallocated on their own initiative for the files of
 * these quota accounts.
 */
export async function freeSpeculative(archive: Archive, accounts: readonly QuotaAccount[]) {
  if (accounts.length === 0 || !archive.volume.canFreeBehindEnd) return;
  await withTree(archive, async (tree) => {
    for (const account of accounts) {
      await freeBehindEnds(archive, speculativeFiles(tree, account), Infinity);
    }
  });
}

/** Releases files that have unwritten blocks and are not in the queue for releasing. */
async function releaseUnwritten(agent: Agent, tree: TreeIndex, until: number, enough: number) {
  let freed = 0;
  // Select the files that the index classes as `kept_by_rule`. Only these files have a copy, are in
  // no queue and are not known to be pinned.
  const condition = ["ctime <= ? AND holder = ?", until, HOLDERS.indexOf("kept_by_rule")] as const;
  for (const batch of tree.preallocated("unwritten", condition)) {
    if (freed >= enough) break;
    const unwritten = new Map(batch.map(({ ino, unwritten }) => [ino, unwritten / SM_SIZE]));
    // A release counts only online blocks, so add the unwritten blocks to that count.
    const counted = ({ info, ...rest }: SurveyedFile): SurveyedFile => (
      { ...rest, info: { ...info, onlineBlocks: info.onlineBlocks + unwritten.get(info.ino)! } }
    );
    const files = (await survey(agent, batch)).files
      .filter(({ info }) => !RELEASABLE.has(info)).map(counted);
    const check = new ReleaseCheck(agent, files, "automatic");
    freed += await releaseForSpace(check, files, enough - freed);
  }
  return freed;
}

/**
 * Frees preallocated space when releasing has left the data device above its upper watermark. It
 * takes the space from settled files until the lower watermark is reached, starting with the space
 * that no program asked for. `isUrgent` means that writers would get ENOSPC. Blocks past the end of
 * a file are then freed even if the file has not settled, unless it is open for writing.
 */
export async function freePreallocated(agent: Agent, isUrgent = false): Promise<void> {
  const { volume, policy: { release } } = agent, { total, free } = await volume.dataSpace();
  if (total - free <= release.above * total) return;
  await freePreallocatedBytes(agent, total - free - release.downTo * total, isUrgent);
}

/**
 * Works like `freePreallocated`, but aims at `wanted` bytes however full the device is. Returns the
 * bytes freed.
 */
export async function freePreallocatedBytes(
  agent: Agent,
  wanted: number,
  isUrgent: boolean,
): Promise<number> {
  const { policy, clock, monitor } = agent;
  const freed = await withTree(agent, async (tree) => {
    const until = clock.now() - policy.settleMs;
    let freed = 0;
    for (const sql of [IS_SPECULATIVE, `NOT (${IS_SPECULATIVE})`]) {
      const files = tree.preallocated("behindEnd", [
        `ctime <= ? AND ${sql}`,
        isUrgent ? FOREVER : until,
      ]);
      freed += await freeBehindEnds(agent, files, wanted - freed);
    }
    return freed + await releaseUnwritten(agent, tree, until, wanted - freed);
  }, { ifCheap: true });
  if (freed > 0) monitor.log(`freed ${Math.ceil(freed / 2 ** 20)} MiB of preallocated space`);
  return freed;
}
