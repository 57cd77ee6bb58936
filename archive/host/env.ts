/**
 * Builds the `ArchiveEnv` of a real host from the configuration file. The daemons and the commands
 * use this file to open the volume, the targets and the spool.
 */

import type { ArchiveEnv } from "../base/env.ts";
import type { Monitor } from "../base/monitor.ts";
import { AgentProgress } from "../base/progress.ts";
import { isAmongHosts } from "../transfer/nodes/member.ts";
import {
  type Config,
  IN_THE_VOLUME,
  parseConfig,
  type TargetSettings,
  type UserLookup,
} from "../base/policy/config.ts";
import { sourceOpener } from "../stored/sources/readers.ts";
import { errnoOfCall } from "../stored/targets/disk_file.ts";
import { ElsewhereTarget } from "../base/elsewhere.ts";
import { inThreads } from "../stored/targets/hashing/hashers.ts";
import { startLauncher } from "../stored/targets/launcher.ts";
import { openTarget } from "../stored/targets/open.ts";
import { DirectorySpool } from "../stored/targets/spool.ts";
import type { Target } from "../base/target.ts";
import { EINVAL, ENOENT, strerror } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { type MountedVolume, openMountedVolume } from "../../fs/live/mounted_volume.ts";
import { returnLargeBuffers } from "../../fs/sys/allocator.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import { runtimeDir } from "../../fs/sys/host_dirs.ts";
import { localOffset } from "../../fs/sys/time_zone.ts";
import { runtimePath } from "../../fs/sys/paths.ts";
import { AgentFiles, warnIfOffline, warnOfOfflineKeys } from "./agent_files.ts";
import type { CommandContext } from "./context.ts";
import { placeOf } from "./places.ts";
import { uidOf } from "./users.ts";
import { systemWallClock } from "./wall_clock.ts";

export interface HostEnv extends ArchiveEnv, AsyncDisposable {
  readonly config: Config;
  readonly volume: MountedVolume;
  /** Begins to find out which targets are silent, before anything needs them. */
  probeTargets(): void;
}

function unreadableConfig(path: string, e: unknown): FsError {
  const errno = errnoOfCall(e);
  const hint = "; `scoutfs archive init --mount PATH --directory PATH` writes one, and " +
    "`scoutfs archive recover-config` prints one that is lost";
  return new FsError(errno, `${path}: ${strerror(errno)}${errno === ENOENT ? hint : ""}`);
}

export function configBytes(path: string): Uint8Array {
  try {
    return Deno.readFileSync(runtimePath(path));
  } catch (e) {
    throw unreadableConfig(path, e);
  }
}

/** Like `configBytes`, but lets a daemon go on serving. It may have to stage this very file. */
export const configBytesInBackground = (path: string): Promise<Uint8Array> =>
  Deno.readFile(runtimePath(path)).catch((e) => Promise.reject(unreadableConfig(path, e)));

export const readConfig = (path: string, users: UserLookup = uidOf): Config =>
  parseConfig(path, configBytes(path), users);

/**
 * Throws if the spool, the index, a target or a key is on the volume's `device`. `parseConfig` only
 * compares paths, and so misses symbolic links and bind mounts. The volume has just answered, so a
 * path that hangs must be on another filesystem. Returns whether all paths have answered.
 */
export async function requireOutside({ spool, index, targets }: Config, device: number) {
  const places = new Map([["spool", spool]]);
  if (index !== spool) places.set("index", index);
  for (const [name, t] of targets) if ("directory" in t) places.set(`target ${name}`, t.directory);
  for (const [name, t] of targets) if ("drives" in t) places.set(`target ${name}`, t.records);
  for (const [name, t] of targets) {
    if (t.encrypt) places.set(`the key of target ${name}`, t.encrypt);
  }
  const checks = places.entries().map(async ([what, path]) => {
    const place = await placeOf(path);
    if (place?.device === device) {
      throw new FsError(EINVAL, `${what}: ${path} ${IN_THE_VOLUME}`);
    }
    return place !== null;
  });
  return (await Promise.all(checks)).every(Boolean);
}

/**
 * Replaces a tape target with an `ElsewhereTarget`, if `keeper` names another host. Throws for a
 * tape target if `keeper` names several hosts. Only the keeper's host uses the tapes. The real
 * target has not opened a device yet, since it does that only on first use.
 */
export function asSeenFromHere(target: Target, { policy: { keepers } }: Config): Target {
  if (target.media === undefined || keepers === null) return target;
  if (keepers.length > 1) {
    throw new FsError(EINVAL, `keeper: name only the host that has the tapes of ${target.name}`);
  }
  return isAmongHosts(Deno.hostname(), keepers)
    ? target
    : new ElsewhereTarget(target.name, keepers[0], target.locations?.bind(target));
}

/**
 * Opens the environment for a configuration, or for the path of its file. The mount stays busy
 * until the result is disposed of.
 */
export async function openEnv(
  from: Config | string,
  monitor: Monitor,
  { signal = new AbortController().signal, blocking = false } = {},
): Promise<HostEnv> {
  returnLargeBuffers();
  if (typeof from === "string") await warnIfOffline(from, monitor);
  const config = typeof from === "string" ? readConfig(from) : from;
  await using opening = new AsyncDisposableStack();
  const volume = opening.use(await openMountedVolume(config.mount, { blocking }));
  const { device } = await volume.mount.stat(), haveAnswered = await requireOutside(config, device);
  await warnOfOfflineKeys(config, device, monitor);
  const env = openTargets(config, monitor, signal, volume.fsid, opening.move());
  // Count the time that a path has already hung towards its target's timeout.
  if (!haveAnswered) env.probeTargets();
  const agentFiles = new AgentFiles(config.mount, device);
  return { ...env, volume, inodesAmong: (paths) => agentFiles.inodesAmong(paths) };
}

const runsPrograms = (target: TargetSettings): boolean =>
  "drives" in target || "s3" in target && target.credentials_command !== undefined;

/**
 * Opens an environment without the volume. `owner` separates the locks of different volumes that
 * share one spool.
 */
export function openTargets(
  config: Config,
  monitor: Monitor,
  signal = new AbortController().signal,
  owner = "no-volume",
  opened = new AsyncDisposableStack(),
): Omit<HostEnv, "volume"> {
  if (config.targets.values().some(runsPrograms)) startLauncher();
  const clock = systemWallClock(signal),
    spool = new DirectorySpool(
      config.spool,
      owner,
      clock,
      config.index,
      (line) => monitor.log(line),
    );
  const around = { spool, clock, random: new SystemRandom(), monitor };
  const forTargets = {
    ...around,
    runtimeDir: runtimeDir(),
    directories: [...config.targets.values()].filter((t) => "directory" in t).length,
    probes: new Set<() => void>(),
  };
  return {
    config,
    policy: config.policy,
    targets: new Map(
      config.targets.entries().map((
        [name, t],
      ) => [name, asSeenFromHere(opened.use(openTarget(name, t, forTargets)), config)]),
    ),
    ...around,
    openSource: sourceOpener(around, opened),
    probeTargets: () => forTargets.probes.forEach((probe) => probe()),
    hashers: inThreads,
    progress: new AgentProgress(),
    zone: localOffset,
    signal,
    [Symbol.asyncDispose]: () => opened.disposeAsync(),
  };
}

export const envOf = ({ options, monitor }: CommandContext): Promise<HostEnv> =>
  openEnv(options.config, monitor);
