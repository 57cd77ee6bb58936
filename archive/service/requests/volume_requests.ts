/** One user's requests, read and written in the volume by a process of root. An agent stages them. */

import { EINVAL, ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Viewer } from "../query/access.ts";
import type { Archive } from "../../stored/state/home.ts";
import { holdEndOf, type RequestRecord } from "../../stored/state/requests.ts";
import type { AskedPath, RequestedFile, Requests, RequestStatus, SubmitOptions } from "./api.ts";
import type { Named } from "./gather.ts";
import { addNotes, type Note, type Part, partsOf } from "./list.ts";
import { resolvePaths } from "./paths.ts";
import {
  allRequests,
  createRequest,
  endRequest,
  findRequest,
  gather,
  removeHolds,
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
    online: progress?.online ?? NOTHING,
    failed: progress?.failed ?? NOTHING,
    failures: progress?.failures ?? [],
    obstacle,
    msLeft: expectedAt === null || expectedAt < now ? null : expectedAt - now,
  };
}

export class VolumeRequests implements Requests {
  /** `mount` is where absolute links into the volume begin. */
  constructor(
    private readonly archive: Archive,
    private readonly viewer: Viewer,
    private readonly mount: string,
  ) {}

  async submit(
    paths: Iterable<AskedPath> | AsyncIterable<AskedPath>,
    { recursive = false, keepMs = this.archive.policy.requests.keepMs }: SubmitOptions = {},
  ): Promise<RequestStatus> {
    const { archive, viewer } = this;
    const gathered = await gather(archive, viewer, this.#named(paths, keepMs > 0), {
      recursive,
      keepMs,
    });
    await using request = await createRequest(archive, gathered);
    await request.handOver();
    return statusOf(request.record, archive.clock.now());
  }

  /** `isForJob`: a list names a job's inputs, and the job will follow the links among them. */
  async *#named(
    paths: Iterable<AskedPath> | AsyncIterable<AskedPath>,
    isForJob: boolean,
  ): AsyncIterable<Named[]> {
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
      yield* await this.#filesOf(record, part);
    }
  }

  async #filesOf(record: RequestRecord, { entries, notes }: Part): Promise<RequestedFile[]> {
    const open = record.progress?.completedAt ? [] : entries.filter((_, i) => !notes.has(i));
    const infos = await this.archive.volume.describe(open.map(({ ino }) => ino));
    const missing = new Set(open.filter((_, i) => {
      const info = infos[i];
      return info instanceof FsError || info.offlineBlocks > 0;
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
    const meant = new Set(paths), unknown = new Set(paths), parts: number[] = [];
    let isAll = true;
    for await (const { entries, notes, first } of partsOf(archive, record)) {
      entries.forEach(({ path }, i) => {
        unknown.delete(path);
        if (!meant.has(path)) isAll &&= notes.has(i);
        else if (parts.at(-1) !== first) parts.push(first);
      });
    }
    for (const path of unknown) throw new FsError(EINVAL, `${path} is not of request ${id}`);
    for await (const part of partsOf(archive, record)) {
      if (parts.includes(part.first)) await this.#drop(record, part, meant);
    }
    // Its space then no longer counts against its user.
    if (isAll) await endRequest(archive, record, false);
    else await archive.volume.sync();
  }

  async #drop(record: RequestRecord, part: Part, paths: ReadonlySet<string>): Promise<void> {
    const files = await this.#filesOf(record, part), notes = new Map<number, Note>();
    files.forEach(({ path, state }, i) => {
      if (!paths.has(path) || part.notes.has(i)) return;
      notes.set(i, { state: state === "online" ? state : "cancelled", reason: null });
    });
    await addNotes(this.archive, part.ino, notes);
    await removeHolds(this.archive, record.info.ino, [...notes.keys()].map((i) => files[i].ino));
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
