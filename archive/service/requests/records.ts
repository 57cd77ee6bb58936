/**
 * Creates, ends and removes the records of stage requests, whose format is in state/requests.ts.
 * The queue `REQUESTS` orders the records by the time at which an agent must next process them.
 *
 * Invariant: a request's list is stored before any of its files is held, and is removed only after
 * the last hold has been removed.
 */

import { EINVAL, ENOENT } from "../../../format/errno.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import type { InodeChange } from "../../../fs/live/volume.ts";
import { newId } from "../../base/env.ts";
import { batchesOf } from "../../stored/catalog/inode_set.ts";
import { SharedFolder } from "../../transfer/nodes/folder.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import type { Viewer } from "../query/access.ts";
import { type Archive, PRIVATE_DIRECTORY } from "../../stored/state/home.ts";
import {
  changeAll,
  changeOne,
  describePresent,
  describeReadable,
  ensure,
  millisecondsOf,
} from "../../stored/state/inodes.ts";
import { REQUESTS } from "../../stored/state/queues.ts";
import {
  fieldName,
  fieldsOf,
  holdEndOf,
  lockAsOwner,
  requestOf,
  type RequestRecord,
  REQUESTS_FOLDER,
} from "../../stored/state/requests.ts";
import { type GatheredPath, Gathering } from "./gather.ts";
import type { FollowPaths } from "./skipped.ts";
import { hasDeferred, removeHolds } from "./holds.ts";
import {
  countRefusal,
  filesTotal,
  needsNoShare,
  type RequestDemand,
  spaceRefusal,
  spaceTotal,
  usagesOf,
} from "./limits.ts";
import { readPart } from "./list.ts";

/** The position in the queue `REQUESTS` of a request that has not finished. */
export const OPEN = 0,
  /**
   * The position in that queue of a request that was just cancelled. It differs from `OPEN`, so
   * that an agent that moves the `OPEN` entry cannot lose a concurrent cancellation.
   */
  CHANGED = 1;
const BATCH = 1024;

export async function readRequests(archive: Archive, inos: readonly number[]) {
  const infos = inos.length === 0 ? [] : await describePresent(archive.volume, inos);
  return infos.flatMap((info) => requestOf(info) ?? []);
}

export async function findRequest(archive: Archive, id: string): Promise<RequestRecord | null> {
  const { volume, home } = archive;
  if (!/^[0-9a-f]{16}$/.test(id)) return null;
  const parent = await volume.lookup({ parent: home.ino, name: REQUESTS_FOLDER });
  const ino = parent === null ? null : await volume.lookup({ parent, name: id });
  return ino === null ? null : (await readRequests(archive, [ino])).at(0) ?? null;
}

export async function* allRequests(archive: Archive): AsyncIterable<RequestRecord> {
  const inos = (await new SharedFolder(archive, REQUESTS_FOLDER).list()).values();
  for (const batch of batchesOf(inos, BATCH)) yield* await readRequests(archive, batch);
}

/** Makes a change to a request durable, and signals the agents to read the queue now. */
export async function announce({ volume, home, random }: Archive): Promise<void> {
  await home.set("requests.changed", newId(random));
  await volume.sync();
}

/** A request that belongs to this process. No agent serves it until it is handed over. */
export interface OwnedRequest extends AsyncDisposable {
  readonly record: RequestRecord;
  /** Passes the request to the agents. Without this call, disposing of the request removes it. */
  handOver(): Promise<void>;
}

export interface GatherOptions {
  /** Set if a job relies on the request, which must then know whether skipped links matter. */
  readonly follow?: FollowPaths | undefined;
  readonly recursive: boolean;
  readonly keepMs: number;
  /** Called with the number of files found so far. It can throw to refuse the request. */
  readonly onFound?: ((files: number) => void) | undefined;
}

/** Lists the requested files, without recording anything. Throws if the request exceeds a limit. */
export async function gather(
  archive: Archive,
  viewer: Viewer,
  batches: AsyncIterable<readonly GatheredPath[]>,
  { recursive, keepMs, onFound, follow }: GatherOptions,
) {
  const { uid } = viewer, { mostKeepMs } = archive.policy.requests;
  if (!(Number.isSafeInteger(keepMs) && keepMs >= 0 && keepMs <= mostKeepMs)) {
    throw new FsError(EINVAL, `files can be kept for at most ${mostKeepMs / 1000} seconds`);
  }
  const { total: deviceBytes } = await archive.volume.dataSpace();
  let usages = await usagesOf(archive, uid), hasForgotten = false;
  const check = async (demand: RequestDemand, own?: RequestDemand) => {
    onFound?.(demand.files);
    if (own) usages = await usagesOf(archive, uid, own);
    if (countRefusal(uid, demand, usages) !== null && !hasForgotten) {
      hasForgotten = true;
      await forgetEnded(archive);
      usages = await usagesOf(archive, uid, own);
    }
    const refusal = countRefusal(uid, demand, usages) ??
      spaceRefusal(archive, { uid, keepMs, deviceBytes }, demand);
    if (refusal !== null) throw refusal;
  };
  const gathering = new Gathering(archive, viewer, { recursive, deviceBytes }, check);
  for await (const named of batches) await gathering.add(named);
  const { list, asked, offline, demand, places } = gathering;
  const skipped = await gathering.skipped(follow);
  const checkAgain = () => check(demand, demand);
  return { uid, keepMs, list, asked, skipped, offline, demand, places, checkAgain };
}

/**
 * Forgets all requests that no longer keep files online, so that they stop counting toward the
 * limits. Called when a new request would exceed a limit.
 */
async function forgetEnded(archive: Archive): Promise<void> {
  const now = archive.clock.now(), changes: InodeChange[] = [];
  for await (const record of allRequests(archive)) {
    if (!record.isForgotten && holdEndOf(record) <= now) changes.push(ending(record, now, true));
  }
  if (changes.length > 0) await changeAll(archive.volume, changes).then(() => announce(archive));
}

export async function createRequest(
  archive: Archive,
  { uid, keepMs, list, asked, skipped, demand, checkAgain }: Awaited<ReturnType<typeof gather>>,
): Promise<OwnedRequest> {
  const { volume, home, clock } = archive, id = newId(archive.random);
  await using stack = new AsyncDisposableStack();
  stack.use(await lockAsOwner(archive, id));
  const parent = await ensure(
    volume,
    { parent: home.ino, name: REQUESTS_FOLDER },
    PRIVATE_DIRECTORY,
  );
  const ino = await volume.create({ parent, name: id }, { mode: PRIVATE_DIRECTORY });
  const hasShare = !needsNoShare(uid, keepMs, demand);
  const head = {
    id,
    uid,
    createdAt: clock.now(),
    keepMs,
    asked,
    hasShare,
    parts: list.close(),
    ...skipped.directories + skipped.links > 0 && { skipped },
  };
  let isHandedOver = false;
  // If the removal fails, for example because the mount is gone, an agent later finds that the
  // request was abandoned.
  stack.defer(async () => {
    if (!isHandedOver) await Promise.allSettled([removeRequest(archive, ino, id)]);
  });
  const set = [
    ...fieldsOf({ owner: await volume.lockScope(), head }),
    REQUESTS.entry(OPEN),
    [filesTotal(uid), `${demand.files}`] as const,
    [spaceTotal(uid), `${demand.space}`] as const,
  ];
  await changeOne(volume, { ino, set });
  // Check the limits again now that this request is in the totals. If two concurrent requests
  // together exceed a limit, at least one of them sees the other.
  await checkAgain();
  await list.store(archive, ino);
  const [record] = await readRequests(archive, [ino]), owned = stack.move();
  return {
    record,
    async handOver() {
      await changeOne(volume, { ino, remove: [fieldName("owner")] });
      await announce(archive);
      isHandedOver = true;
    },
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

function ending(record: RequestRecord, now: number, isForgotten: boolean): InodeChange {
  const { info: { ino }, head: { uid }, cancelledAt = now } = record;
  return {
    ino,
    set: [...fieldsOf({ cancelledAt, ...isForgotten && { isForgotten } }), REQUESTS.entry(CHANGED)],
    remove: [spaceTotal(uid), ...isForgotten ? [filesTotal(uid)] : []],
  };
}

/**
 * Cancels a request. The request stops keeping its files online at once. An agent later removes the
 * attributes of its holds from the files.
 */
export async function endRequest(archive: Archive, record: RequestRecord, isForgotten: boolean) {
  await changeAll(archive.volume, [ending(record, archive.clock.now(), isForgotten)]);
  await announce(archive);
}

/**
 * Removes the holds of an ended request from its files. Also works if the request's list was never
 * stored completely.
 */
export async function clearRequest(archive: Archive, record: RequestRecord): Promise<void> {
  const { info: { ino }, head, isCleared, progress } = record;
  if (isCleared) return;
  await changeAll(archive.volume, [{ ino, remove: [spaceTotal(head.uid)] }]);
  // Skip the list if no file can have a hold. Before staging has begun, the only holds are those
  // that shares.ts sets when it admits a request.
  const mayHold = progress !== undefined || head.hasShare;
  const mayBeDeferred = mayHold && await hasDeferred(archive);
  for (let nr = 0; mayHold && nr < head.parts; nr++) {
    archive.signal.throwIfAborted();
    const part = await readPart(archive, record, nr).catch(nullFor(ENOENT));
    await removeHolds(archive, ino, part?.entries.map(({ ino }) => ino) ?? [], mayBeDeferred);
  }
  await changeAll(archive.volume, [{ ino, set: fieldsOf({ isCleared: true }) }]);
}

export async function removeRequest(archive: Archive, ino: number, id: string): Promise<void> {
  const { volume } = archive, [record] = await readRequests(archive, [ino]);
  if (record !== undefined) await clearRequest(archive, record);
  const parts = await Array.fromAsync(volume.list(ino)).catch(nullFor(ENOENT)) ?? [];
  for (const { name } of parts.flat()) {
    await volume.remove({ parent: ino, name }).catch(nullFor(ENOENT));
  }
  await new SharedFolder(archive, REQUESTS_FOLDER).remove(id);
}

/**
 * Removes the empty records left by processes that died between creating a record and writing its
 * attributes.
 */
export async function sweepRecords(archive: Archive): Promise<void> {
  const folder = new SharedFolder(archive, REQUESTS_FOLDER), before = archive.clock.now() - DAY_MS;
  for (const batch of batchesOf((await folder.list()).values(), BATCH)) {
    for (const info of await describeReadable(archive.volume, batch)) {
      const isLeft = !REQUESTS.has(info) && millisecondsOf(info.crtime) < before;
      if (isLeft) await removeRequest(archive, info.ino, info.links[0].name);
    }
  }
}

/** Yields the requests that are neither done nor cancelled. */
export async function* openRequests(archive: Archive): AsyncIterable<RequestRecord> {
  for await (const entries of REQUESTS.walk(archive.volume, OPEN)) {
    const records = await readRequests(archive, entries.map(({ ino }) => ino));
    yield* records.filter((one) => one.cancelledAt === undefined && !one.progress?.completedAt);
  }
}

/** Counts the files and bytes that the open requests are still waiting for. */
export async function waitingInRequests(archive: Archive) {
  const waiting = { files: 0, bytes: 0 };
  for await (const { head: { asked }, progress } of openRequests(archive)) {
    for (const key of ["files", "bytes"] as const) {
      waiting[key] += asked[key] - (progress ? progress.online[key] + progress.failed[key] : 0);
    }
  }
  return waiting;
}
