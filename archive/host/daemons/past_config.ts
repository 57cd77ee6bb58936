/**
 * The configuration of the mount of the past, and what a changed one must be to come into force.
 *
 * Invariant: no check stops the event loop or waits without end, since the mount goes on serving.
 */

import { basename, dirname, join, resolve } from "node:path";
import { packsOn } from "../../stored/copies/listing.ts";
import { unreadable } from "../../base/first_readable.ts";
import type { Monitor } from "../../base/monitor.ts";
import type { Target } from "../../base/target.ts";
import type { PastTree } from "../../transfer/past/past_tree.ts";
import { type Config, parseConfig } from "../../base/policy/config.ts";
import { limitsStaging } from "../../base/policy/policy.ts";
import { isWithin } from "../../transfer/history/paths.ts";
import { findSources } from "../../stored/state/sources.ts";
import { ConfigWatch } from "./config_watch.ts";
import { type HostEnv, uidOf } from "../env.ts";
import { OpenTargets } from "../open_targets.ts";
import { EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";

const NO_USER = -1;
/** A place that is silent for so long is not below the mount point, and tells of no packs. */
const DEADLINE_MS = 3000;

function orAfterDeadline<T>(answer: Promise<T>, otherwise: T): Promise<T> {
  const late = Promise.withResolvers<T>();
  const timer = setTimeout(() => late.resolve(otherwise), DEADLINE_MS);
  return Promise.race([answer, late.promise]).finally(() => clearTimeout(timer));
}

/** The rules serve only `stage_per_day`, and this host need not know their users. */
export function configOfPast(path: string, bytes: Uint8Array, monitor: Monitor): Config {
  const config = parseConfig(path, bytes, () => NO_USER);
  if (!limitsStaging(config.policy)) return config;
  return parseConfig(path, bytes, (name) => {
    const uid = uidOf(name);
    if (uid === null) monitor.log(`warning: user '${name}' is unknown here: no rule matches by it`);
    return uid ?? NO_USER;
  });
}

/** The process would wait for its own answers, or hide the volume. `point`: the real path of its mount. */
export async function requireApart({ mount, spool, index, targets }: Config, point: string) {
  const places = new Map([["the volume", mount], ["the spool", spool], ["the index", index]]);
  for (const [name, target] of targets) {
    if ("directory" in target) places.set(`target ${name}`, target.directory);
    if ("drives" in target) places.set(`the records of target ${name}`, target.records);
    if (target.encrypt) places.set(`the key of target ${name}`, target.encrypt);
  }
  const realOf = (path: string): Promise<string> =>
    Deno.realPath(path).catch(async () => join(await realOf(dirname(path)), basename(path)));
  for (const [what, path] of places) {
    // The volume may hang, and is not looked at.
    const real = path === mount ? path : await orAfterDeadline(realOf(path), path);
    if (point === "/" || isWithin(real, point)) {
      throw new FsError(EINVAL, `mount point ${point}: it would cover ${what}`);
    }
  }
}

async function hasPacks(target: Target): Promise<boolean> {
  for await (const _ of packsOn(target)) return true;
  return false;
}

/** A file that was cut off may lack a target, and readers of what only that has would get EIO. */
async function requireDrained(leftOut: Iterable<Target>): Promise<void> {
  for (const target of leftOut) {
    // One that does not answer serves no reader, and may be why the file was changed.
    const isInUse = hasPacks(target).catch((e) => unreadable(e) && false);
    if (!await orAfterDeadline(isInUse, false)) continue;
    const advice = "drain it first, or send SIGHUP to do without them";
    throw new FsError(EINVAL, `target ${target.name} is left out, and has packs: ${advice}`);
  }
}

/** Has the tree follow the file, of which `env` has the `bytes`. It ends only by a defect. */
export function followConfig(
  { path, bytes }: { path: string; bytes: Uint8Array },
  env: Omit<HostEnv, "volume">,
  tree: PastTree,
  point: string,
): Promise<never> {
  const open = new OpenTargets(env), { monitor, config: { mount } } = env;
  return new ConfigWatch(resolve(path), bytes, monitor).run(env.clock, async (bytes, isAsked) => {
    const config = configOfPast(path, bytes, monitor);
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
