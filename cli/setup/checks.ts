/** What `scoutfs setup` can examine from one host, without changing anything. */

import { basename, dirname } from "node:path";
import { ipv4Text } from "../../format/block.ts";
import { ridText } from "../../format/mount_name.ts";
import { type MountOptions, parseMountOptions } from "../../fs/engine/options.ts";
import type { Ipv4Addr } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import { parseIpv4 } from "../../fs/io/networks.ts";
import { closeFd } from "../../fs/sys/libc.ts";
import { exists } from "../../fs/sys/paths.ts";
import { formatAddr, listenSocket, udpSocket } from "../../fs/sys/sockets.ts";
import { type ClusterKey, fingerprintOf } from "../../net/keys/keyring.ts";
import { checkFencing, checkOf, whyNotRunnable } from "../fenced/check.ts";
import { daemonRuns, NO_DAEMON } from "../fenced/daemon_process.ts";
import { readKeys } from "../mount/key_file.ts";
import { withNetwork } from "../mount/network.ts";
import { statusByChild } from "../status/child.ts";
import { reportsOf } from "../status/gather.ts";
import {
  type Cluster,
  clusterOn,
  CONFIG_DIR,
  type Definition,
  runningMount,
  textOf,
} from "./definitions.ts";
import { FENCE_FILES, FENCE_HOME } from "./plan.ts";
import { ask, isEnabled } from "./systemd.ts";

const CONNECT_MS = 5_000;

export interface Finding {
  /** An error keeps `setup` from changing anything. */
  readonly level: "ok" | "warning" | "error";
  readonly text: string;
}

const ok = (text: string): Finding => ({ level: "ok", text });
const warning = (text: string): Finding => ({ level: "warning", text });
const error = (text: string): Finding => ({ level: "error", text });

/** Devices, key, ports and fencing. `dir` stands for CONFIG_DIR. What a mount would refuse ends the list. */
export async function examine(volume: Definition, dir = CONFIG_DIR): Promise<Finding[]> {
  const found: Finding[] = [];
  try {
    const options = parseMountOptions(volume.options),
      cluster = clusterOn(volume, options.fence === "scsi");
    found.push(ok(`both devices belong to the volume ${ridText(cluster.fsid)}`));
    const keys = await readKeys(options.clusterKey.replace(CONFIG_DIR, dir), cluster.fsid);
    found.push(
      keys.includes(null)
        ? warning("hosts without a cluster key can join")
        : ok(`the cluster key has the fingerprint ${fingerprintOf(keys[0])}`),
    );
    const own = options.serverAddr ??
      cluster.slots.find(({ slot }) => slot === options.quorumSlotNr)?.addr;
    // Of a running mount, its status says more.
    if (runningMount(volume) === undefined) {
      if (own !== undefined) found.push(ownPort(own, cluster));
      found.push(...await leaderPort(own, cluster, keys));
    }
    if (own !== undefined) found.push(...await fencing(options, ipv4Text(own.addr), cluster, dir));
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
    found.push(error(e.message));
  }
  return found.map(({ level, text }) => ({ level, text: text.replaceAll(dir, CONFIG_DIR) }));
}

function ownPort(own: Ipv4Addr, { slots, openSlots }: Cluster): Finding {
  const at = formatAddr(own), members = slots.map(({ addr }) => formatAddr(addr));
  for (const open of [udpSocket, listenSocket]) closeFd(open(own));
  if (openSlots > 0 || members.includes(at)) return ok(`this host can listen at ${at}`);
  const text = `the volume's quorum slots are for ${members.join(", ")}, and none for ${at}`;
  const isMistaken = slots.some(({ addr: { addr } }) => addr === own.addr || addr >>> 24 === 127);
  return isMistaken ? error(text) : warning(`${text}: this host mounts as a client`);
}

async function leaderPort(
  own: Ipv4Addr | undefined,
  { leader, fsid }: Cluster,
  keys: readonly ClusterKey[],
): Promise<Finding[]> {
  if (leader === null || leader.addr.addr === own?.addr) return [];
  const name = `the leader at ${formatAddr(leader.addr)}`;
  const [report] = await reportsOf({ fsid: ridText(fsid) }, [leader], keys);
  if (report === null) {
    return [
      error(`${name} does not answer by UDP: it has another key or is down, or its port is closed`),
    ];
  }
  // Only now is it known to be no server of the reference, which would fence us for this (cluster H1).
  await withNetwork(keys, async (network) => {
    (await network.connectTcp(leader.addr, CONNECT_MS, { keepaliveMs: CONNECT_MS })).close();
  });
  return [ok(`${name} accepts this host by UDP and TCP`)];
}

async function fencing(
  options: MountOptions,
  own: string,
  cluster: Cluster,
  dir: string,
): Promise<Finding[]> {
  const { fenceRun: run, fenceRunArgs: args } = options;
  if (run === "") return [fencingWithoutCommand(options, cluster)];
  const files = dirname(run) === FENCE_HOME ? FENCE_FILES.get(basename(run)) ?? [] : [];
  const missing = files.find((file) => !exists(`${dir}/${file}`)), why = whyNotRunnable(run);
  if (why !== null) return [error(why)];
  if (missing !== undefined) return [error(`${run} needs ${dir}/${missing}`)];
  const known = [own, ...cluster.slots.map(({ addr }) => ipv4Text(addr.addr))];
  const listed = files.length === 0
    ? known
    : textOf(`${dir}/${files[0]}`)!.split("\n").map((line) => line.trim().split(/\s/)[0]).filter((
      ip,
    ) => parseIpv4(ip) !== null);
  const unlisted = known.find((ip) => !listed.includes(ip)),
    others = listed.filter((ip) => ip !== own);
  if (unlisted !== undefined) return [error(`${dir}/${files[0]} has no line for ${unlisted}`)];
  if (checkOf(run) === undefined || others.length === 0) {
    return [ok(`${run} is executable; only fenced --test shows whether it works`)];
  }
  Deno.env.set("SCOUTFS_FENCE_DIR", dir);
  const failures: string[] = [];
  for (const ip of others) {
    const why = await checkFencing({ run, args }, ridText(0n), ip);
    if (why !== null) failures.push(`fencing ${ip} would fail: ${why}`);
  }
  if (failures.length === 0) return [ok(`fencing passes its check for ${others.join(", ")}`)];
  // One host may be off for now. If all fail, the settings are wrong.
  return failures.map(failures.length === others.length ? error : warning);
}

function fencingWithoutCommand(
  { fence }: MountOptions,
  { slots, openSlots, mounts }: Cluster,
): Finding {
  if (fence === "scsi") {
    return ok("both devices are whole SCSI disks; mounting tries their reservations");
  }
  if (isEnabled("scoutfs-fenced")) {
    return daemonRuns()
      ? ok("scoutfs-fenced is enabled and runs; fenced --check examines its command")
      : error(NO_DAEMON);
  }
  return slots.length + openSlots > 1 || mounts.length > 1
    ? error("this member has no way to fence another host")
    : ok("a single host needs no fencing");
}

/** Hosts whose clocks each follow a time server agree, and no other host need be asked. */
export const clockFinding = (): Finding =>
  ask("timedatectl", "show", "--value", "-p", "NTPSynchronized").said === "yes"
    ? ok("the clock is synchronized")
    : warning(
      "the clock is not known to be synchronized, so the hosts' times of files may disagree",
    );

export function unitFinding({ unit, options }: Definition): Finding {
  if (unit !== null) {
    return isEnabled(unit) ? ok(`${unit} is enabled`) : warning(`${unit} is not enabled`);
  }
  const manual = options.split(",").find((word) =>
    word === "noauto" || word === "x-systemd.automount"
  );
  return manual
    ? warning(`with ${manual}, the volume is not mounted at boot`)
    : ok("fstab mounts the volume at boot");
}

export async function statusFinding(volume: Definition): Promise<Finding> {
  const mount = runningMount(volume);
  if (mount === undefined) return error(`${volume.mountpoint} is not mounted`);
  const { health, problems } = await statusByChild(mount);
  if (health === "ok") return ok(`${volume.mountpoint} is mounted, and all is well`);
  return (health === "warning" ? warning : error)(problems.join("; "));
}
