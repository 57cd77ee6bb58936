/**
 * Reads, checks and reloads the configuration of `archive mount`, which shows the restore points as
 * folders.
 *
 * Invariant: the checks of paths and targets are asynchronous and have deadlines, since the mount
 * must keep serving during a reload. So is the lookup of the users that rules name.
 */

import { resolve } from "node:path";
import { packsOn } from "../../stored/copies/listing.ts";
import { unreadable } from "../../base/first_readable.ts";
import type { Monitor } from "../../base/monitor.ts";
import type { Target } from "../../base/target.ts";
import type { PastTree } from "../../transfer/past/past_tree.ts";
import { type Config, parseConfig } from "../../base/policy/config.ts";
import { limitsStaging } from "../../base/policy/policy.ts";
import { isWithin } from "../../transfer/history/paths.ts";
import { exposureOf, rightsText } from "../../stored/state/exposure.ts";
import { findSources } from "../../stored/state/sources.ts";
import { ConfigWatch } from "./config_watch.ts";
import type { HostEnv } from "../env.ts";
import { lineAbove, lineAboveVolume } from "../lines.ts";
import { realPathsOf } from "../places.ts";
import { startLauncher } from "../../stored/targets/launcher.ts";
import { withUsers } from "../users.ts";
import { OpenTargets } from "../open_targets.ts";
import { EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";

const NO_USER = -1;

/**
 * Parses the configuration. This mount uses the rules only for `stage_per_day`, so without that
 * setting its host need not know the users.
 */
export async function configOfPast(path: string, bytes: Uint8Array, monitor: Monitor) {
  // A later configuration may need lookups, when the targets are open.
  startLauncher();
  const config = parseConfig(path, bytes, () => NO_USER);
  if (!limitsStaging(config.policy)) return config;
  const resolved = await withUsers((users) => parseConfig(path, bytes, users));
  for (const { message } of resolved.policy.flaws ?? []) monitor.log(`warning: ${message}`);
  return resolved;
}

/**
 * Throws if a mount at `point`, a real path, would cover the volume, the spool, the index or a
 * target's files. The mount would then hide the volume, or this process would wait for its own
 * answers.
 */
export async function requireApart({ mount, spool, index, targets }: Config, point: string) {
  const places = new Map([["the spool", spool], ["the index", index]]);
  for (const [name, target] of targets) {
    if ("directory" in target) places.set(`target ${name}`, target.directory);
    if ("drives" in target) places.set(`the records of target ${name}`, target.records);
    if (target.encrypt) places.set(`the key of target ${name}`, target.encrypt);
  }
  // Do not resolve the volume's path, because the volume may hang.
  for (const [what, real] of [["the volume", mount], ...await realPathsOf(places)]) {
    if (point === "/" || isWithin(real, point)) {
      throw new FsError(EINVAL, `mount point ${point}: it would cover ${what}`);
    }
  }
}

/** Throws if users who cannot reach the volume could reach a mount at `point`, a real path. */
export async function requireAsPrivate({ mount }: Config, point: string): Promise<void> {
  // Both lines end with a directory that is open to all, so only passing the others counts.
  const top = { mode: 0o755, uid: 0, gid: 0, acl: "" };
  const barrier = exposureOf(
    [...await lineAboveVolume(mount), top],
    [...await lineAbove(point), top],
  );
  if (barrier === null) return;
  const why = `a directory above ${mount} keeps users out (${rightsText(barrier)})`;
  throw new FsError(EINVAL, `mount point ${point}: ${why}: choose one below a directory like that`);
}

async function hasPacks(target: Target): Promise<boolean> {
  for await (const _ of packsOn(target)) return true;
  return false;
}

/**
 * Throws if a target that the new configuration omits still has packs. The omission may be a
 * mistake, such as a truncated configuration file. Reading data that only this target holds would
 * then fail with EIO.
 */
async function requireDrained(leftOut: Iterable<Target>): Promise<void> {
  for (const target of leftOut) {
    // If a target does not answer, allow the configuration to omit it. Such a target serves no
    // reader anyway, and its failure may be the reason for the change.
    if (!await hasPacks(target).catch((e) => unreadable(e) && false)) continue;
    const advice = "drain it first, or send SIGHUP to do without them";
    throw new FsError(EINVAL, `target ${target.name} is left out, and has packs: ${advice}`);
  }
}

/**
 * Watches the configuration file, and reconfigures `tree` when the file changes. `bytes` are the
 * contents from which `env` was built. Only a bug ends the watch.
 */
export function followConfig(
  { path, bytes }: { path: string; bytes: Uint8Array },
  env: Omit<HostEnv, "volume">,
  tree: PastTree,
  point: string,
): Promise<never> {
  const open = new OpenTargets(env), { monitor, config: { mount } } = env;
  return new ConfigWatch(resolve(path), bytes, monitor).run(env.clock, async (bytes, isAsked) => {
    const config = await configOfPast(path, bytes, monitor);
    if (config.mount !== mount) {
      throw new FsError(EINVAL, `mount: it stays ${mount} until the past is mounted again`);
    }
    await requireApart(config, point);
    const leftOut = open.inForce.targets.values().filter(({ name }) => !config.targets.has(name));
    if (!isAsked) await requireDrained(leftOut);
    await open.replace(config, async (configured, changed) => {
      const next = { ...env, ...configured };
      for (const { name } of changed) await findSources(next, name);
      await tree.reconfigure(next);
    });
  });
}
