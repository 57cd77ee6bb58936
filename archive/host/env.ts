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
  withFlaws,
} from "../base/policy/config.ts";
import { findFlaw, type Flaw } from "../base/policy/flaws.ts";
import { sourceOpener } from "../stored/sources/readers.ts";
import { errnoOfCall, reasonOfCall } from "../stored/targets/disk_file.ts";
import { ElsewhereTarget } from "../base/elsewhere.ts";
import { inThreads } from "../stored/targets/hashing/hashers.ts";
import { startLauncher } from "../stored/targets/launcher.ts";
import { openTarget } from "../stored/targets/open.ts";
import { DirectorySpool } from "../stored/targets/spool.ts";
import type { Target } from "../base/target.ts";
import { EINVAL, ENOENT } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { type MountedVolume, openMountedVolume } from "../../fs/live/mounted_volume.ts";
import { returnLargeBuffers } from "../../fs/sys/allocator.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import { runtimeDir } from "../../fs/sys/host_dirs.ts";
import { localOffset } from "../../fs/sys/time_zone.ts";
import { loadSmallFile, readSmallFile } from "../../fs/sys/small_file.ts";
import { AgentFiles, warnIfOffline, warnOfOfflineKeys } from "./agent_files.ts";
import type { CommandContext } from "./context.ts";
import { placeOf, whyUnwritable } from "./places.ts";
import { blockingUsers } from "./users.ts";
import { systemClock } from "./clock.ts";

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
  return new FsError(errno, `${path}: ${reasonOfCall(e)}${errno === ENOENT ? hint : ""}`);
}

export function configBytes(path: string): Uint8Array {
  try {
    return readSmallFile(path);
  } catch (e) {
    throw unreadableConfig(path, e);
  }
}

/** Like `configBytes`, but lets a daemon go on serving. It may have to stage this very file. */
export const configBytesInBackground = (path: string): Promise<Uint8Array> =>
  loadSmallFile(path).catch((e) => Promise.reject(unreadableConfig(path, e)));

export const readConfig = (path: string, users: UserLookup = blockingUsers()): Config =>
  parseConfig(path, configBytes(path), users);

/**
 * Adds a flaw for the spool, the index, and each target or key that is on the volume's `device`.
 * `parseConfig` only compares paths, and so misses symbolic links and bind mounts. The volume has
 * just answered, so a path that hangs must be on another filesystem.
 */
export async function withPlacesChecked(config: Config, device: number) {
  const { spool, index, targets } = config;
  const places: [what: string, path: string, kind: Flaw["kind"], name?: string][] = [
    ["spool", spool, "spool"],
  ];
  if (index !== spool) places.push(["index", index, "index"]);
  for (const [name, t] of targets) {
    if ("directory" in t) places.push([`target ${name}`, t.directory, "target", name]);
    if ("drives" in t) places.push([`target ${name}`, t.records, "target", name]);
    if (t.encrypt) places.push([`the key of target ${name}`, t.encrypt, "target", name]);
  }
  const found = await Promise.all(places.map(([, path]) => placeOf(path)));
  const flaws = places.filter((_, i) => found[i]?.device === device).map((
    [what, path, kind, name],
  ): Flaw => ({ kind, ...name && { name }, message: `${what}: ${path} ${IN_THE_VOLUME}` }));
  // Work goes on without an index, only more slowly, so no failing job would name this setting.
  const why = index !== spool && found[1] !== null ? await whyUnwritable(index) : null;
  if (why !== null) flaws.push({ kind: "index", message: `index: ${index}: ${why}` });
  return { config: withFlaws(config, flaws), haveAnswered: !found.includes(null) };
}

/** Returns the directories that the spool must not use, each with the reason. */
export function barredDirectories(config: Config): Map<string, string> {
  return new Map((["spool", "index"] as const).flatMap((kind) => {
    const flaw = findFlaw(config.policy, kind);
    return flaw === undefined ? [] : [[config[kind], flaw.message] as const];
  }));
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
  const parsed = typeof from === "string" ? readConfig(from) : from;
  await using opening = new AsyncDisposableStack();
  const volume = opening.use(await openMountedVolume(parsed.mount, { blocking }));
  const { device } = await volume.mount.stat();
  const { config, haveAnswered } = await withPlacesChecked(parsed, device);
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
  const clock = systemClock(signal),
    spool = new DirectorySpool(
      config.spool,
      owner,
      clock,
      config.index,
      (line) => monitor.log(line),
      barredDirectories(config),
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
