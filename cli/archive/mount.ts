/** `scoutfs archive mount`: the process that serves the past as a folder. It needs no volume. */

import { resolve } from "node:path";
import { Monitor } from "../../archive/base/monitor.ts";
import { type PastOptions, PastTree } from "../../archive/past/past_tree.ts";
import { type Config, parseConfig } from "../../archive/policy/config.ts";
import { limitsStaging } from "../../archive/policy/policy.ts";
import { parseDuration } from "../../archive/policy/units.ts";
import { isWithin } from "../../archive/restore/paths.ts";
import { Allowances } from "../../archive/stage/allowances.ts";
import { EINVAL } from "../../format/errno.ts";
import { checkMountable, kernelMount, removeDeadMount } from "../../fs/fuse/mount.ts";
import { serveReadOnly } from "../../fs/fuse/read_only.ts";
import { FsError } from "../../fs/io/errors.ts";
import { returnLargeBuffers } from "../../fs/sys/allocator.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { daemonLog } from "../daemon/log.ts";
import { onRequestToEnd } from "../daemon/signals.ts";
import { UsageError } from "../terminal/command.ts";
import { configBytes, openTargets, uidOf } from "./env.ts";
import { counted } from "./progress.ts";
import { visitsTo } from "./visits.ts";
import { ConfigWatch } from "./config_watch.ts";
import { OpenTargets } from "./open_targets.ts";

const NO_USER = -1;

interface MountOptions extends Omit<PastOptions, "refreshMs" | "allowances"> {
  readonly refresh: string;
}

/** The process would wait for its own answers, or hide the volume. */
function requireApart({ mount, spool, index, targets }: Config, real: string): void {
  const places = new Map([["the volume", mount], ["the spool", spool], ["the index", index]]);
  for (const [name, target] of targets) {
    if ("directory" in target) places.set(`target ${name}`, target.directory);
    if ("drives" in target) places.set(`the records of target ${name}`, target.records);
    if (target.encrypt) places.set(`the key of target ${name}`, target.encrypt);
  }
  for (const [what, path] of places) {
    // The volume may hang, and is not looked at.
    if (real === "/" || isWithin(path === mount ? path : realPath(path), real)) {
      throw new FsError(EINVAL, `mount point ${real}: it would cover ${what}`);
    }
  }
}

/** The rules serve only `stage_per_day`, and this host need not know their users. */
function configOfPast(path: string, bytes: Uint8Array, monitor: Monitor): Config {
  const config = parseConfig(path, bytes, () => NO_USER);
  if (!limitsStaging(config.policy)) return config;
  return parseConfig(path, bytes, (name) => {
    const uid = uidOf(name);
    if (uid === null) monitor.log(`warning: user '${name}' is unknown here: no rule matches by it`);
    return uid ?? NO_USER;
  });
}

export async function mountPast(configPath: string, directory: string, options: MountOptions) {
  const refreshMs = parseDuration(options.refresh);
  if (refreshMs === null) {
    throw new UsageError(`--refresh: '${options.refresh}' is no duration, such as 30s or 5m`);
  }
  returnLargeBuffers();
  const monitor = new Monitor(daemonLog()), bytes = configBytes(configPath);
  const config = configOfPast(configPath, bytes, monitor);
  await removeDeadMount(directory);
  checkMountable(directory);
  const real = realPath(directory);
  requireApart(config, real);
  const env = openTargets(config, monitor);
  const visit = visitsTo(config.mount, () => tree.archiveId);
  const allowances = new Allowances({ ...env, visit });
  const tree: PastTree = await PastTree.open(env, { ...options, refreshMs, allowances });

  const mount = kernelMount({
    mountpoint: directory,
    // Not the volume's path, which umount(8) and findmnt(8) would then take for this mount.
    source: "scoutfs-past",
    subtype: "scoutfs-past",
    blockDevice: false,
    readOnly: true,
    // An old program keeps its set-id bit in the past, long after it was replaced for a flaw.
    options: ["nosuid", "nodev"],
  });
  mount.tune();
  const end = Promise.withResolvers<string>();
  serveReadOnly(mount.fd, tree, { log: monitor.log, onEnd: end.resolve });
  onRequestToEnd(async () => {
    const why = await mount.unmount(true);
    end.resolve(why === null ? "unmounted" : `cannot unmount ${directory}: ${why}`);
  });
  monitor.log(`serving ${counted(tree.pointCount, "restore point")} at ${mount.mountpoint}`);
  const open = new OpenTargets(env), watch = new ConfigWatch(resolve(configPath), bytes, monitor);
  const following = watch.run(env.clock, async (bytes) => {
    const next = configOfPast(configPath, bytes, monitor);
    if (next.mount !== config.mount) {
      throw new FsError(EINVAL, `mount: it stays ${config.mount} until the past is mounted again`);
    }
    requireApart(next, real);
    await open.replace(next, (configured) => tree.reconfigure({ ...env, ...configured }));
  });
  const why = await Promise.race([end.promise, following]);
  monitor.log(why === "unmounted" ? why : `error: ${why}`);
  await allowances.flush();
  // A target that hangs must not keep the process.
  Deno.exit(why === "unmounted" ? 0 : 1);
}
