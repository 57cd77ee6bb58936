/**
 * CHANGE_INODES: releases or stages files, frees the blocks behind their ends, sets and removes their
 * hidden attributes. Other attributes have to pass the kernel, which checks and caches them.
 *
 * Invariant: steps are taken in the order of the input, so none is durable before an earlier one.
 */

import { EINVAL } from "../../format/errno.ts";
import { type BatchReader, FREES_BEHIND_END, RELEASES, STAGES } from "../../format/ioctl_batch.ts";
import { LOCK_WRITE } from "../../format/wire.ts";
import { parseTags, TAG_HIDE } from "../../format/xattr_tags.ts";
import { CAP_DAC_OVERRIDE, ROOT_CALLER } from "../engine/caller.ts";
import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import { errnoError } from "../io/errors.ts";
import { MAX_BLOCK } from "../ops/extents.ts";
import { inLanes } from "../ops/lanes.ts";
import { freeBehindEnd, release } from "../ops/release.ts";
import { stage } from "../ops/stage.ts";
import { changeXattrQuietly } from "../ops/xattr.ts";
import { attempt, errnoTable, numberedInode, receiveBatch } from "./batch.ts";
import {
  type IoctlReply,
  type IoctlRequest,
  requireCapability,
  requireWritableMount,
} from "./request.ts";

interface Contents {
  readonly dataVersion: bigint;
  readonly data: Uint8Array;
}

/** A release of that data_version, a stage, freeing, or an attribute; the value null removes it. */
type Step = bigint | Contents | "free behind end" | {
  readonly name: Uint8Array;
  readonly value: Uint8Array | null;
};

function decode(input: BatchReader): { ino: number; steps: Step[] } {
  const ino = input.u64(), flags = input.u32(), dataVersion = input.big();
  if (flags > (RELEASES | STAGES | FREES_BEHIND_END)) throw errnoError(EINVAL);
  const name = () => {
    const bytes = input.bytes();
    // A malformed name has all bits, and fails in its turn.
    if ((parseTags(bytes) & TAG_HIDE) === 0 || bytes.includes(0)) throw errnoError(EINVAL);
    return bytes;
  };
  const steps: Step[] = (flags & RELEASES) !== 0 ? [dataVersion] : [];
  if ((flags & STAGES) !== 0) steps.push({ dataVersion: input.big(), data: input.bytes() });
  if ((flags & FREES_BEHIND_END) !== 0) steps.push("free behind end");
  for (let n = input.u32(); n > 0; n--) steps.push({ name: name(), value: input.bytes() });
  for (let n = input.u32(); n > 0; n--) steps.push({ name: name(), value: null });
  return { ino, steps };
}

export async function changeInodes(fs: Fs, rq: IoctlRequest): Promise<IoctlReply> {
  requireCapability(fs, rq, CAP_DAC_OVERRIDE);
  requireWritableMount(rq);
  const batch = await receiveBatch(fs, rq, decode), { requests } = batch;
  const errnos = errnoTable(batch);
  const onBehalf = (i: number, work: (ino: number) => unknown) =>
    errnos[i] === 0 && attempt(() => work(requests[i].ino), (errno) => errnos[i] = errno);
  // Locks and blocks are fetched together, before the steps go one by one.
  await inLanes(fs.clock, requests.length, (i) => onBehalf(i, (ino) => withInode(fs, rq, ino)));
  const steps = requests.flatMap(({ steps }, i) => steps.map((step) => ({ i, step })));
  const next = (n: number) => onBehalf(steps[n].i, (ino) => take(fs, rq, ino, steps[n].step));
  await inLanes(fs.clock, steps.length, next, 1);
  return batch.reply(requests.length);
}

/** The caller's capabilities were looked up once for the batch: that costs more than a step. */
const withInode = (fs: Fs, rq: IoctlRequest, ino: number, act?: (op: Op) => void) =>
  fs.runner.run(
    (op) => {
      numberedInode(op, fs, ino, LOCK_WRITE);
      act?.(op);
    },
    ROOT_CALLER,
    rq.cancel,
  );

function take(fs: Fs, rq: IoctlRequest, ino: number, step: Step): void | Promise<void> {
  if (typeof step === "bigint") return releaseWhole(fs, rq, ino, step);
  if (step === "free behind end") {
    return whileOpen(fs, rq, ino, () => freeBehindEnd(fs, ino, ROOT_CALLER));
  }
  if ("data" in step) return stageWhole(fs, rq, ino, step);
  return withInode(fs, rq, ino, (op) => changeXattrQuietly(op, fs, ino, step.name, step.value));
}

function releaseWhole(fs: Fs, rq: IoctlRequest, ino: number, dataVersion: bigint): Promise<void> {
  const range = { ino, first: 0, last: MAX_BLOCK, dataVersion, caller: ROOT_CALLER };
  return whileOpen(fs, rq, ino, () => rq.inodes.releasing(ino, () => release(fs, range)));
}

async function stageWhole(
  fs: Fs,
  rq: IoctlRequest,
  ino: number,
  contents: Contents,
): Promise<void> {
  if (contents.data.length === 0) return;
  const request = { ...contents, ino, offset: 0, direct: false, caller: ROOT_CALLER };
  await whileOpen(fs, rq, ino, () => stage(fs, request));
  if (fs.refs.isUsed(ino)) await rq.dropCached([{ ino, from: 0, to: contents.data.length }]);
}

/** While it counts as open it is not deleted, and the kernel is given no name of it to keep. */
async function whileOpen(
  fs: Fs,
  rq: IoctlRequest,
  ino: number,
  work: () => unknown,
): Promise<void> {
  await withInode(fs, rq, ino, (op) => {
    op.apply();
    fs.refs.open(ino);
  });
  try {
    await work();
  } finally {
    fs.refs.release(ino);
  }
}
