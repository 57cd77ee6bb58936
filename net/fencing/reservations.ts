/**
 * Fencing by SCSI persistent reservations (cluster §32.5). The disks are reserved so that only
 * registered paths write. A mount registers its rid as the key of all its host's paths, and is
 * fenced by preempting that key.
 *
 * Invariants:
 * - A mount whose rid carries the mark registers before its first write. It adds a path later only
 *   while it writes nothing, and goes on only if an earlier path still has the key. So once its key
 *   was missing from a reserved disk, it cannot write there. Of any other mount
 *   a missing key proves nothing: it may be writing under a key that an earlier mount left on its host.
 * - The reservation ends with the last key, and a fenced host may wake up at any time. So the last
 *   mount to leave keeps its paths registered with IDLE_KEY. Mounting and fencing remove that key.
 */

import { EBUSY, EIO, ENOLINK, EOPNOTSUPP } from "../../format/errno.ts";
import { ridText } from "../../format/mount_name.ts";
import { DeviceError, FsError } from "../../fs/io/errors.ts";
import {
  type DiskPath,
  type SharedDisk,
  WRITE_EXCLUSIVE_ALL_REGISTRANTS,
} from "../../fs/io/shared_disk.ts";

const MARK = 0x5c51fen, MARK_MASK = 0xffffffn;
/** Holds the reservation while nothing is mounted. It is no mount's rid. */
export const IDLE_KEY = MARK;
/** How long a silent path keeps a command from being tried on the next one. */
const PATH_PATIENCE_MS = 3_000;

/** Whether this is the rid, and so the key, of a mount with `fence=scsi`. */
export const isRegistering = (rid: bigint): boolean =>
  (rid & MARK_MASK) === MARK && rid !== IDLE_KEY;

export const withMark = (random: bigint): bigint => random & ~MARK_MASK | MARK;

/** Whether a command has failed because the mount that sent it was fenced itself. */
export const isSelfFenced = (e: unknown): boolean => e instanceof FsError && e.errno === ENOLINK;

/** Runs `work` on one path after the other until it succeeds; else throws the gravest failure. */
export async function onAnyPath<T>(
  disk: SharedDisk,
  work: (path: DiskPath) => Promise<T>,
): Promise<T> {
  const attempts: Promise<T>[] = [];
  const succeeded = Promise.withResolvers<T>();
  let isDone = false;
  for (const path of disk.paths()) {
    const attempt = work(path);
    attempts.push(attempt);
    const ended = attempt.then((result) => {
      isDone = true;
      succeeded.resolve(result);
    });
    await settledOrSilent(Promise.race([ended, succeeded.promise]));
    if (isDone) break;
  }
  return await Promise.any(attempts).catch(({ errors }: AggregateError) =>
    Promise.reject(errors.find(isSelfFenced) ?? errors[0])
  );
}

async function settledOrSilent(work: Promise<unknown>): Promise<void> {
  const silent = Promise.withResolvers<void>();
  const timer = setTimeout(silent.resolve, PATH_PATIENCE_MS);
  await Promise.race([Promise.allSettled([work]), silent.promise]);
  clearTimeout(timer);
}

export interface DiskState {
  /** The keys of mounts, each once. */
  readonly mounts: readonly bigint[];
  /** Whether it has any key of ours. */
  readonly isOurs: boolean;
  /** What shows that another program uses its reservations; null when nothing does. */
  readonly foreign: string | null;
}

export function stateOf(disk: SharedDisk): Promise<DiskState> {
  return onAnyPath(disk, async (path) => {
    const keys = [...new Set(await path.readKeys())], type = await path.readReservation();
    const other = keys.find((key) => key !== IDLE_KEY && !isRegistering(key));
    const isOurType = type === null || type === WRITE_EXCLUSIVE_ALL_REGISTRANTS;
    return {
      mounts: keys.filter(isRegistering),
      isOurs: keys.some((key) => key === IDLE_KEY || isRegistering(key)),
      foreign: other !== undefined
        ? `the key ${ridText(other)}`
        : isOurType
        ? null
        : `a reservation of type ${type}`,
    };
  });
}

export interface Joining {
  /** True only if that mount can certainly never write again. */
  readonly knownDead: (rid: bigint) => boolean;
  /** The mounts that the volume takes to be running. */
  readonly mounted: readonly bigint[];
}

/**
 * Registers mount `rid` on all paths that work, and reserves the disks. Reserving comes last, so that a
 * disk which lacks a command is left as it was found. Returns the names of those paths.
 */
export async function register(
  disks: readonly SharedDisk[],
  rid: bigint,
  { knownDead, mounted }: Joining,
): Promise<string[]> {
  const found: DiskState[] = [], registered: SharedDisk[] = [];
  for (const disk of disks) {
    const state = await stateOf(disk);
    if (state.foreign !== null) {
      throw new DeviceError(disk.name, `has ${state.foreign} of another program`, EBUSY);
    }
    found.push(state);
  }
  if (found.some(({ mounts }) => mounts.length === 0)) {
    const other = mounted.find((other) => !isRegistering(other) && !knownDead(other));
    if (other !== undefined) {
      throw new FsError(
        EBUSY,
        `mount ${ridText(other)} does not register, and a reservation would cut it off: unmount ` +
          "it first, or, if it is certainly dead, mount with -o assume_fenced",
      );
    }
  }
  try {
    for (const [i, disk] of disks.entries()) {
      const paths = await registerWorkingPaths(disk, rid);
      const unknown = found[i].mounts.find((key) => !mounted.includes(key) && !knownDead(key));
      // Under such a key this mount could write after it was fenced, when that path is back.
      if (paths.length < disk.paths().length && unknown !== undefined) {
        const why = `has a path that is down, which may have the key ${ridText(unknown)}`;
        throw new DeviceError(disk.name, `${why} of a mount that the volume does not know`, EBUSY);
      }
      registered.push({ name: disk.name, paths: () => paths });
      // IDLE_KEY also where it is absent: that shows now whether the disk knows the command.
      for (const stale of [IDLE_KEY, ...found[i].mounts.filter(knownDead)]) {
        await removeKey(registered[i], rid, stale);
      }
    }
    for (const disk of registered) {
      await onAnyPath(disk, async (path) => {
        await path.reserve(rid);
        await requireReservation(path, rid);
      });
    }
    return registered.flatMap((disk) => disk.paths().map(({ name }) => name));
  } catch (e) {
    // The first failure is the one to report. A key that stays is replaced by the next mount here.
    await Promise.allSettled(disks.map((disk) => unregister(disk, rid)));
    throw e;
  }
}

/** Removes a stale key, if the disk has it. */
function removeKey(disk: SharedDisk, own: bigint, stale: bigint): Promise<void> {
  return onAnyPath(disk, async (path) => {
    // Twice, since a mount that leaves may register the idle key between our two commands.
    for (let tries = 0; tries < 2; tries++) {
      if (await path.preempt(own, stale) || !(await path.readKeys()).includes(stale)) return;
    }
    const why = `does not let this host remove the stale key ${ridText(stale)}`;
    throw new DeviceError(path.name, `${why}: mount on another host first`, EBUSY);
  });
}

/** A silent path gets no REGISTER, which could arrive after the mount was fenced. */
async function registerWorkingPaths(disk: SharedDisk, key: bigint): Promise<DiskPath[]> {
  const paths = disk.paths(), answering = new Set<DiskPath>();
  const asked = paths.map((path) => path.readKeys().then(() => answering.add(path)));
  await settledOrSilent(Promise.allSettled(asked));
  const working = paths.filter((path) => answering.has(path));
  if (working.length === 0) throw new DeviceError(disk.name, "no path answers");
  for (const path of working) await path.register(key);
  return working;
}

/** Whether a path has the key of mount `rid`; on a disk that is reserved, asking changes nothing. */
export const hasKey = (path: DiskPath, rid: bigint): Promise<boolean> => path.reserve(rid);

/**
 * After `added` was sent a REGISTER: whether the key stands on another path too. A preemption takes it
 * from all paths at once, so false means that the mount was fenced before. Throws while that is unknown.
 */
export function keptKey(disk: SharedDisk, added: DiskPath, rid: bigint): Promise<boolean> {
  return onAnyPath(disk, async (path) => {
    const isOnPath = await hasKey(path, rid);
    if (isOnPath && path.name !== added.name) return true;
    const count = (await path.readKeys()).filter((key) => key === rid).length;
    if (count !== 1) return count > 1;
    if (path.name === added.name) return !isOnPath;
    throw new DeviceError(added.name, "does not say whether it has taken the key");
  });
}

/** Returns the keys of a disk that is reserved and has the key `own`; throws for any other. */
async function requireReservation(path: DiskPath, own: bigint): Promise<bigint[]> {
  const keys = await path.readKeys();
  if (!keys.includes(own)) {
    throw new DeviceError(path.name, `does not have this mount's own key ${ridText(own)}`, ENOLINK);
  }
  if (await path.readReservation() !== WRITE_EXCLUSIVE_ALL_REGISTRANTS) {
    throw new DeviceError(path.name, "is not reserved, so hosts without a key can write to it");
  }
  return keys;
}

/** Takes the key of a mount that writes nothing any more off a disk, which stays reserved. */
export async function unregister(disk: SharedDisk, rid: bigint): Promise<void> {
  const onAllPaths = (from: bigint, to: bigint) =>
    settledOrSilent(Promise.allSettled(disk.paths().map((path) => path.changeKey(from, to))));
  // Each changes its key before it looks, so of two that leave together one sees that it is last.
  await onAllPaths(rid, IDLE_KEY);
  const isNeeded = await onAnyPath(disk, async (path) => {
    // For the paths that are down.
    if ((await path.readKeys()).includes(rid)) await path.preempt(IDLE_KEY, rid);
    const keys = await path.readKeys();
    if (keys.includes(rid)) throw new DeviceError(path.name, "keeps the key of this mount");
    return !keys.some(isRegistering) && await path.readReservation() !== null;
  });
  if (!isNeeded) await onAllPaths(IDLE_KEY, 0n);
}

/**
 * Resolves only when the disks themselves show that mount `victim` cannot write to any of them.
 * They are taken in order, so of two mounts that fence each other the first disk picks one.
 */
export async function preempt(
  disks: readonly SharedDisk[],
  own: bigint,
  victim: bigint,
): Promise<void> {
  if (!isRegistering(victim)) {
    throw new FsError(EOPNOTSUPP, `mount ${ridText(victim)} was not mounted with fence=scsi`);
  }
  // A server asks this when its own mount is slow to recover. It would lose all paths but one.
  if (victim === own) throw new FsError(EBUSY, "a mount does not preempt its own key");
  // A path that the victim's host got after mounting may still have the idle key.
  const unwanted = [victim, IDLE_KEY];
  for (const disk of disks) {
    await onAnyPath(disk, async (path) => {
      const before = await path.readKeys();
      for (const key of unwanted) if (before.includes(key)) await path.preempt(own, key);
      const left = (await requireReservation(path, own)).find((key) => unwanted.includes(key));
      if (left === undefined) return;
      throw new DeviceError(path.name, `still has the key ${ridText(left)}`, EIO);
    });
  }
}

/**
 * Lets a command such as fsck write to a reserved disk, and removes the keys of `dead` mounts. The
 * caller has the device exclusively, so no mount runs on this host.
 */
export async function admitHost(disk: SharedDisk, dead: readonly bigint[]): Promise<void> {
  for (const path of disk.paths()) await path.register(IDLE_KEY);
  for (const rid of dead) await removeKey(disk, IDLE_KEY, rid);
}

/** Removes all keys and the reservation. */
export function clearDisk(disk: SharedDisk): Promise<void> {
  return onAnyPath(disk, async (path) => {
    await path.register(IDLE_KEY);
    if (!await path.clear(IDLE_KEY)) {
      throw new DeviceError(path.name, "CLEAR: reservation conflict");
    }
  });
}
