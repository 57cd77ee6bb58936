/**
 * Implements `Requests` for one user by reading and writing the records in the volume. It runs as
 * root: in root's commands, in the agent's socket server and in the HTTP server. An agent does the
 * staging.
 */

import { EINVAL, ENOENT } from "../../../format/errno.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { newId } from "../../base/env.ts";
import { batchesOf } from "../../stored/catalog/inode_set.ts";
import type { Viewer } from "../query/access.ts";
import type { Archive } from "../../stored/state/home.ts";
import { changeAll, isUnlinked } from "../../stored/state/inodes.ts";
import {
  fieldsOf,
  heldVersionOf,
  holdEndOf,
  holdLookup,
  holdName,
  type RequestRecord,
} from "../../stored/state/requests.ts";
import type { AskedPath, RequestedFile, Requests, RequestStatus, SubmitOptions } from "./api.ts";
import type { GatheredPath } from "./gather.ts";
import { removeHolds } from "./holds.ts";
import {
  addNotes,
  type Note,
  PART_ENTRIES,
  partsOf,
  readPart,
  type RequestEntry,
  type RequestPart,
} from "./list.ts";
import { resolvePaths, withSingleSlashes } from "../query/paths.ts";
import {
  allRequests,
  announce,
  createRequest,
  endRequest,
  findRequest,
  gather,
  type GatherOptions,
  openRequests,
} from "./records.ts";

const BATCH = 1024;
const NOTHING = { files: 0, bytes: 0 };

function stateOf(record: RequestRecord, now: number): RequestStatus["state"] {
  const { progress, cancelledAt } = record, hasEnded = holdEndOf(record) <= now;
  if (progress?.completedAt) return hasEnded || cancelledAt !== undefined ? "expired" : "done";
  if (cancelledAt !== undefined) return "cancelled";
  return progress === undefined ? "queued" : "staging";
}

function statusOf(record: RequestRecord, now: number): RequestStatus {
  const { head: { id, uid, createdAt, keepMs, asked }, progress, cancelledAt = null } = record;
  const completedAt = progress?.completedAt ?? cancelledAt;
  const { obstacle = null, expectedAt = null } = completedAt === null && progress || {};
  return {
    id,
    uid,
    state: stateOf(record, now),
    createdAt,
    startedAt: progress?.startedAt ?? null,
    completedAt,
    keepMs,
    heldUntil: completedAt === null ? null : holdEndOf(record),
    asked,
    ...record.head.skipped && { skipped: record.head.skipped },
    online: progress?.online ?? NOTHING,
    failed: progress?.failed ?? NOTHING,
    failures: progress?.failures ?? [],
    obstacle: stateOf(record, now) === "queued" ? record.waitsFor ?? null : obstacle,
    msLeft: expectedAt === null || expectedAt < now ? null : expectedAt - now,
  };
}

function whyMissing(info: InodeInfo | FsError): RequestedFile["missing"] {
  if (info instanceof FsError) return info.errno === ENOENT ? "removed" : "unreadable";
  if (isUnlinked(info)) return "removed";
  return info.offlineBlocks > 0 ? "released" : undefined;
}

/** Whether the file has data that the request does not protect from release. */
const mayBeReleased = (record: RequestRecord, info: InodeInfo): boolean =>
  info.size > 0 && heldVersionOf(info, record.info.ino) !== `${info.dataVersion}`;

export class VolumeRequests implements Requests {
  /** `mount` is the mount point, which is needed to resolve absolute symbolic links. */
  constructor(
    private readonly archive: Archive,
    private readonly viewer: Viewer,
    private readonly mount: string,
    private readonly onFound?: GatherOptions["onFound"],
  ) {}

  async submit(
    paths: Iterable<AskedPath> | AsyncIterable<AskedPath>,
    { recursive = false, keepMs = this.archive.policy.requests.keepMs }: SubmitOptions = {},
  ): Promise<RequestStatus> {
    const { archive, viewer } = this;
    const gathered = await gather(archive, viewer, this.#named(paths, keepMs > 0), {
      recursive,
      keepMs,
      onFound: this.onFound,
      follow: keepMs === 0
        ? undefined
        : (paths) => resolvePaths(archive, viewer, this.mount, paths.map((path) => ({ path }))),
    });
    await using request = await createRequest(archive, gathered);
    await request.handOver();
    return statusOf(request.record, archive.clock.now());
  }

  /**
   * Resolves the paths in batches. With `isForJob`, symbolic links are followed even in a list,
   * because the list names a job's inputs and the job will follow those links too.
   */
  async *#named(
    paths: Iterable<AskedPath> | AsyncIterable<AskedPath>,
    isForJob: boolean,
  ): AsyncIterable<GatheredPath[]> {
    const batch: AskedPath[] = [];
    const resolved = async () => {
      const asked = batch.splice(0);
      const followed = isForJob ? asked.map(({ path }) => ({ path })) : asked;
      const found = await resolvePaths(this.archive, this.viewer, this.mount, followed);
      return asked.map(({ path, shown = path, isListed }, i) => ({
        shown,
        found: found[i],
        isListed,
      }));
    };
    for await (const path of paths) if (batch.push(path) === BATCH) yield await resolved();
    yield await resolved();
  }

  async status(id: string): Promise<RequestStatus> {
    return statusOf(await this.#find(id), this.archive.clock.now());
  }

  async list(): Promise<RequestStatus[]> {
    const all: RequestStatus[] = [], now = this.archive.clock.now();
    for await (const record of allRequests(this.archive)) {
      if (this.#isVisible(record)) all.push(statusOf(record, now));
    }
    return all.sort((a, b) => a.createdAt - b.createdAt);
  }

  async *files(id: string): AsyncIterable<RequestedFile> {
    const record = await this.#find(id);
    for await (const part of partsOf(this.archive, record)) {
      const files = await this.#filesOf(record, part);
      const marked = record.progress?.completedAt ? await this.#markMissing(record, files) : files;
      for (const file of marked) {
        yield file.state === "online" ? { ...file, isChecked: true } : file;
      }
    }
  }

  /**
   * Checks which of the staged files are no longer online and held. A write, a deletion or a release
   * stops the request from keeping a file online, without changing the request's record.
   */
  async #markMissing(record: RequestRecord, files: RequestedFile[]): Promise<RequestedFile[]> {
    const arrived = files.filter(({ state, wasOnline }) =>
      state === "online" || state === "cancelled" && wasOnline
    );
    const inos = arrived.map(({ ino }) => ino);
    const infos = await this.archive.volume.describe(inos, holdName(record.info.ino));
    const holds = stateOf(record, this.archive.clock.now()) === "done";
    const present = new Map(arrived.map((file, i) => [file, infos[i]]));
    return files.map((file) => {
      const info = present.get(file);
      if (info === undefined) return file;
      const missing = whyMissing(info);
      const passed = missing === "removed" && file.wasOnline && { isPassedOver: true as const };
      if (file.state === "cancelled") return { ...file, ...passed };
      if (missing !== undefined) return { ...file, missing, ...passed };
      return holds && mayBeReleased(record, info as InodeInfo) ? { ...file, isUnheld: true } : file;
    });
  }

  async #filesOf(record: RequestRecord, { entries, notes }: RequestPart): Promise<RequestedFile[]> {
    const open = record.progress?.completedAt ? [] : entries.filter((_, i) => !notes.has(i));
    const infos = await this.archive.volume.describe(open.map(({ ino }) => ino));
    // If the request needs a share of the device (shares.ts), no file counts as online until an
    // agent has started the request. Until then, its files may still be released.
    const isUnheld = record.head.hasShare && record.progress === undefined;
    const missing = new Set(open.filter((_, i) => {
      const info = infos[i];
      return isUnheld || info instanceof FsError || info.offlineBlocks > 0;
    }));
    const unfinished = record.cancelledAt === undefined ? "waiting" : "cancelled";
    return entries.map((entry, i) => ({
      path: entry.path,
      ino: entry.ino,
      bytes: entry.bytes,
      wasOnline: entry.wasOnline,
      ...notes.get(i) ?? { state: missing.has(entry) ? unfinished : "online", reason: null },
    }));
  }

  async cancel(id: string, paths?: readonly string[]): Promise<void> {
    const { archive } = this, record = await this.#find(id);
    if (paths === undefined) return await endRequest(archive, record, false);
    const meant = new Set(paths.map(withSingleSlashes)), unknown = new Set(meant);
    const isMeant = (entry: RequestEntry) => {
      const path = withSingleSlashes(entry.path);
      unknown.delete(path);
      return meant.has(path);
    };
    const parts = await this.#partsWith(record, isMeant);
    for (const path of unknown) throw new FsError(EINVAL, `${path} is not of request ${id}`);
    await this.#letGo(record, parts, isMeant);
  }

  /**
   * Cancels these files in all of the user's own requests. Files are matched by inode, so a request
   * may name a file by a different path.
   */
  async cancelEverywhere(paths: readonly AskedPath[]): Promise<void> {
    const { archive, viewer } = this, inos = new Set<number>(), ids = new Set<string>();
    const add = ({ head }: RequestRecord) => head.uid === viewer.uid && ids.add(head.id);
    // List the unfinished requests first. A request that finishes meanwhile has set its holds on
    // the files, so the loop below finds it through those holds.
    for await (const record of openRequests(archive)) add(record);
    for (const batch of batchesOf(paths, BATCH)) {
      const infos = (await resolvePaths(archive, viewer, this.mount, batch))
        .flatMap((found) => found instanceof FsError ? [] : found);
      const holdersOf = await holdLookup(archive, infos);
      for (const info of infos) {
        const holders = holdersOf(info);
        if (holders instanceof FsError) throw holders;
        holders.forEach(add);
        inos.add(info.ino);
      }
    }
    const isMeant = ({ ino }: RequestEntry) => inos.has(ino);
    const cancelIn = async (record: RequestRecord) =>
      await this.#letGo(record, await this.#partsWith(record, isMeant), isMeant);
    for (const id of ids) await this.#find(id).then(cancelIn).catch(nullFor(ENOENT));
  }

  /**
   * Returns the numbers of the parts in which some entry satisfies `isMeant`. Calls `isMeant` for
   * every entry, because `cancel` relies on its side effect.
   */
  async #partsWith(
    record: RequestRecord,
    isMeant: (entry: RequestEntry) => boolean,
  ): Promise<number[]> {
    const parts: number[] = [];
    for await (const { entries, first } of partsOf(this.archive, record)) {
      if (entries.filter(isMeant).length > 0) parts.push(first / PART_ENTRIES);
    }
    return parts;
  }

  async #letGo(record: RequestRecord, parts: number[], isMeant: (entry: RequestEntry) => boolean) {
    const { archive } = this;
    if (parts.length === 0) return;
    for (const nr of parts) {
      const part = await readPart(archive, record, nr), notes = new Map<number, Note>();
      (await this.#filesOf(record, part)).forEach(({ state }, i) => {
        if (!isMeant(part.entries[i]) || part.notes.has(i)) return;
        notes.set(i, { state: state === "online" ? state : "cancelled", reason: null });
      });
      await addNotes(archive, part.ino, notes);
      // Also remove the holds of the files whose cancellation was already recorded. An earlier call
      // may have died between recording the cancellation and removing the holds.
      const inos = part.entries.filter(isMeant).map(({ ino }) => ino);
      await removeHolds(archive, record.info.ino, inos);
    }
    const set = fieldsOf({ letGo: newId(archive.random) });
    await changeAll(archive.volume, [{ ino: record.info.ino, set }]);
    // End the request if every file now has a recorded outcome. Each call reads the outcomes after
    // it has written its own, so the last of several concurrent calls sees them all.
    for await (const { entries, notes } of partsOf(archive, record)) {
      if (notes.size < entries.length) return await announce(archive);
    }
    await endRequest(archive, record, false);
  }

  async forget(id: string): Promise<void> {
    await endRequest(this.archive, await this.#find(id), true);
  }

  #isVisible({ head, owner, isForgotten }: RequestRecord): boolean {
    return owner === undefined && !isForgotten &&
      (this.viewer.uid === 0 || this.viewer.uid === head.uid);
  }

  async #find(id: string): Promise<RequestRecord> {
    const record = await findRequest(this.archive, id);
    if (record !== null && this.#isVisible(record)) return record;
    throw new FsError(ENOENT, `there is no request ${id.slice(0, 64)}`);
  }
}
