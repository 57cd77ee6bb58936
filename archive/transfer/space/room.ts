/**
 * Makes room on the data device for a file that is to be staged.
 *
 * Invariants:
 * - Nothing is fetched or released for a file, or for a part of a file, unless all of it can fit.
 * - Staging leaves writers their share of the device (`writersRoom`). If that much cannot be freed,
 *   staging leaves them half of what can be freed, not counting the reserve that the keeper has
 *   set.
 * - Files that a stage request will hold online must not use the reserve. Otherwise readers could
 *   wait for days.
 * - Writers are asked to leave room for a file only if the agents can free enough for that file.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { ENOSPC } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { restAfter, SHARE } from "../../base/pauses.ts";
import type { Agent } from "../../agent.ts";
import { describeReadable } from "../../stored/state/inodes.ts";
import { outlookFor, type StagingNeed } from "./outlook.ts";
import { type Prospect, prospectOf } from "./prospect.ts";
import { onlyFree, releasableBytes } from "./supply.ts";
import { releaseSoon } from "./release_queue.ts";
import { stagingReserve, writersRoom } from "./watermarks.ts";
import type { SpaceClaim } from "../../base/space_claims.ts";
import { freshReports, readSpaceState } from "../../stored/state/space.ts";

/** Extra bytes to release beyond a file's own, so that not every small file has to make room. */
const SPARE_BYTES = 8 << 20;
/** How long a reading of the free space is trusted. */
const FRESH_MS = 1000;

/** A file, or a part of it, does not fit on the data device now. */
export class NoRoomError extends FsError {
  override readonly name = "NoRoomError";
  /**
   * `bytes` is the space that the file or part needs, and `most` is the space that is available.
   * `need` is `bytes` plus the space that staging must leave free.
   */
  constructor(
    readonly bytes: number,
    most: number,
    readonly need: StagingNeed,
    readonly prospect: Prospect,
  ) {
    const [needed, free] = [Math.ceil(bytes / 2 ** 20), Math.floor(Math.max(0, most) / 2 ** 20)];
    const cause = prospect.kind === "outage" ? ` while target ${prospect.targets[0]} fails` : "";
    super(
      ENOSPC,
      `it needs ${needed} MiB of the data device, and only ${free} MiB can be had${cause}`,
    );
  }

  /** Whether the device is too small, even when empty. */
  get isForEver(): boolean {
    return this.prospect.kind === "too large";
  }

  /** Whether the agents will free enough by themselves, provided that the targets work. */
  get isTemporary(): boolean {
    return this.prospect.kind === "coming" || this.prospect.kind === "outage";
  }
}

export type Room = Pick<SpaceClaim, "bytes"> & Disposable;

const spareOf = (total: number): number => Math.min(SPARE_BYTES, total / 8);
const keptOf = (available: number, wanted: number): number => Math.min(wanted, available / 2);

/**
 * Returns the bytes that stage requests must leave free for waiting programs. The amount is limited
 * so that any request within the configured limits fits on an empty device.
 */
const readersRoom = ({ policy: { release, requests } }: Agent, total: number): number =>
  Math.min(stagingReserve(release.above, total), (1 - requests.total) * total);

/**
 * Reserves `bytes` of the staging budget. Disposing of the result returns the unused part to the
 * budget.
 */
function claim({ staging }: Agent, ino: number | null, bytes: number): Room {
  const { promise: ended, resolve } = Promise.withResolvers<void>();
  const room = {
    ino,
    bytes,
    ended,
    [Symbol.dispose]() {
      staging.all.delete(room);
      staging.budget += room.bytes;
      resolve();
    },
  };
  staging.all.add(room);
  staging.budget -= bytes;
  if (bytes >= staging.lack.bytes) staging.lack = { bytes: 0, at: 0 };
  return room;
}

/**
 * Notes that staging lacks `bytes`. The keeper then tells the mounts that writers must leave that
 * much space free (agent/forecaster.ts).
 */
function noteLack({ staging, clock }: Agent, bytes: number): void {
  if (bytes >= staging.lackAt(clock.monotonic())) staging.lack = { bytes, at: clock.monotonic() };
}

/**
 * Rereads the free space, at most once per `FRESH_MS`. This only ever lowers the budget, because
 * the free space does not reflect what this node has yet to commit.
 */
async function lookAgain({ staging, volume, clock }: Agent): Promise<void> {
  if (clock.monotonic() - staging.lookedAt < FRESH_MS) return;
  staging.lookedAt = clock.monotonic();
  const { free } = await volume.dataSpace();
  staging.budget = Math.min(staging.budget, free - staging.pendingBytes - staging.kept);
}

async function freeSpace({ volume, staging }: Agent) {
  await volume.sync();
  const { total, free } = await volume.dataSpace();
  return { total, free: free - staging.pendingBytes };
}

/** Returns the refusal of `bytes` that exceed the whole device, or null. It examines no file. */
export async function refusalBySize(agent: Agent, ino: number | null, bytes: number) {
  const need = { ino, bytes, stopsWriters: false };
  const prospect = prospectOf(agent, need, onlyFree(await agent.volume.dataSpace(), null));
  return prospect.kind === "too large"
    ? new NoRoomError(bytes, prospect.most, need, prospect)
    : null;
}

/**
 * Releases files until the budget covers `bytes`, and returns null. If too little is free or can be
 * released at present, returns the most bytes that would have fitted.
 */
async function makeRoom(agent: Agent, bytes: number, isHeld: boolean): Promise<number | null> {
  const { staging, clock } = agent, { refusal } = staging, from = clock.monotonic();
  const fitted = isHeld ? refusal.mostHeld : refusal.most;
  if (bytes > fitted && from < refusal.until) return fitted;
  let { total, free } = await freeSpace(agent);
  const wanted = writersRoom(agent.policy.release.above, total), lack = bytes + wanted - free;
  const available = lack <= 0 ? free : free + await releasableBytes(agent, lack + spareOf(total));
  // If the file is too large ever to leave writers their full share, base their share on the space
  // that remains after staging. Such a file must still be readable.
  const shared = bytes > total - wanted ? available - bytes : available;
  const reserve = lack <= 0 ? 0 : (await readSpaceState(agent)).forecast?.reserve ?? 0;
  staging.readersRoom = readersRoom(agent, total);
  const most = available - Math.max(0, keptOf(shared - reserve, wanted));
  const mostHeld = Math.min(most, available - staging.readersRoom);
  const fitting = isHeld ? mostHeld : most, kept = available - fitting;
  if (bytes > fitting) {
    // Cache the refusal for a while, because finding that a file does not fit reads the whole
    // queue.
    const until = clock.monotonic() + restAfter(clock.monotonic() - from, SHARE.estimate);
    if (staging.all.size === 0) staging.refusal = { most, mostHeld, until };
    return fitting;
  }
  if (bytes + kept > free) {
    await releaseSoon(agent, bytes + kept + spareOf(total) - free);
    ({ free } = await freeSpace(agent));
  }
  // Set less space aside for writers if less is free than expected, since they may have used some
  // of it meanwhile.
  staging.kept = Math.min(kept, Math.max(free - bytes, free / 2));
  staging.budget = free - staging.kept;
  staging.lookedAt = clock.monotonic();
  return bytes <= staging.budget ? null : staging.budget;
}

/**
 * Returns the least free or releasable space with which `makeRoom` finds room for `bytes`. It
 * leaves out what the keeper has added to the reserve for a while.
 */
async function spaceNeeded(agent: Agent, bytes: number, isHeld: boolean, reserve: number) {
  const { total } = await agent.volume.dataSpace(), { above } = agent.policy.release;
  const wanted = writersRoom(above, total),
    lasting = Math.min(reserve, stagingReserve(above, total));
  const forWriters = bytes > total - wanted ? 0 : Math.min(wanted, Math.max(0, bytes - lasting));
  return Math.min(total, bytes + Math.max(forWriters, isHeld ? readersRoom(agent, total) : 0));
}

/**
 * Returns the refusal of `bytes`, of which only `most` fit, and asks the keeper to help if it can.
 */
async function refuse(
  agent: Agent,
  ino: number | null,
  bytes: number,
  most: number,
  isHeld: boolean,
) {
  const state = await readSpaceState(agent), reserve = state.forecast?.reserve ?? 0;
  const need = {
    ino,
    bytes: await spaceNeeded(agent, bytes, isHeld, reserve),
    stopsWriters: false,
  };
  const prospect = await outlookFor(agent, need);
  // Record the shortage even though the caller may fall back to a smaller part of the file.
  // Otherwise writers would never leave enough space for a larger part.
  if (prospect.kind === "coming") {
    agent.staging.refusedAt = agent.clock.monotonic();
    // Stop the writers only if they are so fast that they take whatever is freed.
    if (freshReports(agent, state).length > 0) noteLack(agent, bytes);
  }
  return new NoRoomError(bytes, most, need, prospect);
}

/** Returns the most space that becomes free or releasable when these claims end. */
async function spaceOfClaims({ volume }: Agent, claims: readonly SpaceClaim[]): Promise<number> {
  const files = await describeReadable(volume, claims.flatMap(({ ino }) => ino ?? []));
  return files.reduce((sum, { onlineBlocks }) => sum + onlineBlocks * SM_SIZE, 0) +
    claims.reduce((sum, { bytes }) => sum + bytes, 0);
}

/**
 * Returns the most new space that staging the file can need. Staging reuses the blocks that
 * `fallocate` has reserved.
 */
async function bytesWithoutBlocks({ volume }: Agent, ino: number): Promise<number> {
  const [info] = await volume.measure([ino]);
  if (info instanceof FsError || info.allocation.unwritten === 0) return Infinity;
  const { written, unwritten } = info.allocation;
  return Math.max(0, Math.ceil(info.size / SM_SIZE) * SM_SIZE - written - unwritten);
}

/**
 * Reserves `bytes` on the data device for staging. If the bytes lack only the space of other files
 * that this process is staging, it waits for those files, and then calls `bytesNow` for the current
 * need. Throws `NoRoomError` if the bytes do not fit. `ino` is null for a run of files.
 */
export async function roomFor(
  agent: Agent,
  ino: number | null,
  bytes: number,
  bytesNow: () => Promise<number>,
  isHeld = false,
): Promise<Room> {
  const { staging } = agent;
  const takesReadersRoom = () =>
    bytes > Math.max(0, staging.budget + staging.kept - staging.readersRoom);
  const fitting = () => isHeld && takesReadersRoom() ? null : spareRoomFor(agent, ino, bytes);
  const makeRoomFor = () => {
    staging.making = ino;
    return makeRoom(agent, bytes, isHeld).finally(() => staging.making = null);
  };
  const inTurn = async (): Promise<Room | { most: number; others: SpaceClaim[] }> => {
    const ready = fitting();
    if (ready !== null) return ready;
    const others = [...staging.all].map((claim) => ({ ...claim }));
    const tooLarge = await refusalBySize(agent, ino, bytes);
    const most = tooLarge ? 0 : await makeRoomFor();
    if (most === null) return claim(agent, ino, bytes);
    // Retry without the blocks that `fallocate` has already reserved for the file. This is only a
    // fallback, since a large piece without a table needs the full space for its scratch file.
    const unreserved = ino === null ? bytes : await bytesWithoutBlocks(agent, ino);
    if (unreserved < bytes) {
      bytes = unreserved;
      return await inTurn();
    }
    if (tooLarge) throw tooLarge;
    return { most, others };
  };
  for (;; bytes = await bytesNow()) {
    await lookAgain(agent);
    const found = fitting() ?? await staging.turns.run(inTurn);
    if (!("others" in found)) return found;
    // The turn is over, so counting the supply holds up no other file.
    const { most, others } = found;
    if (others.length === 0 || bytes > most + await spaceOfClaims(agent, others)) {
      throw await refuse(agent, ino, bytes, most, isHeld);
    }
    await Promise.race(others.map(({ ended }) => ended));
  }
}

/**
 * Returns the bytes that requests could stage and hold now, counting no further than `enough`.
 * Releases nothing.
 */
export async function roomToHold(agent: Agent, enough: number): Promise<number> {
  const { total, free } = await agent.volume.dataSpace();
  const kept = Math.max(readersRoom(agent, total), writersRoom(agent.policy.release.above, total));
  const spare = Math.max(0, free - kept);
  return spare >= enough ? spare : free - kept + await releasableBytes(agent, enough + kept - free);
}

/**
 * Reserves space that is known to be free, without releasing anything. Returns null if there is too
 * little.
 */
export const spareRoomFor = (agent: Agent, ino: number | null, bytes: number): Room | null =>
  bytes <= Math.max(0, agent.staging.budget) ? claim(agent, ino, bytes) : null;

/**
 * Releases files after staging got ENOSPC, because writers or other nodes used the space that was
 * reserved for it.
 */
export async function makeRoomAgain(agent: Agent, bytes: number): Promise<void> {
  const { total, free } = await agent.volume.dataSpace();
  await releaseSoon(agent, bytes + spareOf(total) - free);
}
