/**
 * `scoutfs archive mount`: the process that shows the restore points as read-only folders. It works
 * without the volume.
 */

import { Monitor } from "../../archive/base/monitor.ts";
import { type PastOptions, PastTree } from "../../archive/transfer/past/past_tree.ts";
import { parseDuration } from "../../archive/base/policy/units.ts";
import { Allowances } from "../../archive/transfer/read/allowances.ts";
import { checkMountable, kernelMount, removeDeadMount } from "../../fs/fuse/mount.ts";
import { serveReadOnly } from "../../fs/fuse/read_only.ts";
import { returnLargeBuffers } from "../../fs/sys/allocator.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { daemonLog } from "../daemon/log.ts";
import { onRequestToEnd } from "../daemon/signals.ts";
import { UsageError } from "../terminal/command.ts";
import { configBytes, openTargets } from "../../archive/host/env.ts";
import { counted } from "./progress.ts";
import { visitsTo } from "../../archive/host/daemons/visits.ts";
import {
  configOfPast,
  followConfig,
  requireApart,
  requireAsPrivate,
} from "../../archive/host/daemons/past_config.ts";

interface MountOptions extends Omit<PastOptions, "refreshMs" | "allowances"> {
  readonly refresh: string;
}

export async function mountPast(configPath: string, directory: string, options: MountOptions) {
  const refreshMs = parseDuration(options.refresh);
  if (refreshMs === null) {
    throw new UsageError(`--refresh: '${options.refresh}' is no duration, such as 30s or 5m`);
  }
  returnLargeBuffers();
  const monitor = new Monitor(daemonLog()), bytes = configBytes(configPath);
  const config = await configOfPast(configPath, bytes, monitor);
  await removeDeadMount(directory);
  checkMountable(directory);
  const real = realPath(directory);
  await requireApart(config, real);
  await requireAsPrivate(config, real);
  const env = openTargets(config, monitor);
  const visit = visitsTo(config.mount, () => tree.archiveId);
  const allowances = new Allowances({ ...env, visit });
  const tree: PastTree = await PastTree.open(env, { ...options, refreshMs, allowances });

  const mount = kernelMount({
    mountpoint: directory,
    // Do not use the volume's path as the source. Given that path, umount(8) and findmnt(8) could
    // then pick this mount instead of the volume.
    source: "scoutfs-past",
    subtype: "scoutfs-past",
    blockDevice: false,
    readOnly: true,
    // Ignore set-id bits, because a restore point can hold an old set-id program that was since
    // replaced because of a security flaw.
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
  const following = followConfig({ path: configPath, bytes }, env, tree, real);
  const why = await Promise.race([end.promise, following]);
  monitor.log(why === "unmounted" ? why : `error: ${why}`);
  await allowances.flush();
  // Exit explicitly, so that a hanging target cannot keep the process alive.
  Deno.exit(why === "unmounted" ? 0 : 1);
}
