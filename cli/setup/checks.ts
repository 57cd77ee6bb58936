/** The checks of `scoutfs setup`. They run on this host alone, and change nothing. */

import { ipv4Text } from "../../format/block.ts";
import { ridText } from "../../format/mount_name.ts";
import { type MountOptions, parseMountOptions } from "../../fs/engine/options.ts";
import type { Ipv4Addr } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import { isLoopback } from "../../fs/io/networks.ts";
import { closeFd } from "../../fs/sys/libc.ts";
import { exists, realPath } from "../../fs/sys/paths.ts";
import { formatAddr, listenSocket } from "../../fs/sys/sockets.ts";
import { isIntact } from "../../fs/volume/key_record.ts";
import type { FenceCommand } from "../../net/fencing/command.ts";
import { type ClusterKey, fingerprintOf } from "../../net/keys/keyring.ts";
import { checkFencing, checkOf, whyNotRunnable } from "../fenced/check.ts";
import { daemonRuns, NO_DAEMON } from "../fenced/daemon_process.ts";
import { fenceFilesOf, hostTableOf, sharedSwitch } from "../fenced/host_table.ts";
import { unprovenMounts } from "../fenced/was_here.ts";
import { checkCanBind } from "../mount/guard.ts";
import { readKeys } from "../mount/key_file.ts";
import { withNetwork } from "../mount/network.ts";
import { checkFenceOutside } from "../mount/paths.ts";
import { keysIn } from "../mount/volume_key.ts";
import { statusByChild } from "../status/child.ts";
import { type Found, reportsOf } from "../status/gather.ts";
import { NO_METHOD, otherHosts } from "../status/fence_method.ts";
import { whyNotMounted } from "../status/not_mounted.ts";
import {
  type Cluster,
  clusterOn,
  CONFIG_DIR,
  type Definition,
  runningMount,
} from "./definitions.ts";
import { AGENT_UNIT, agentRuns, agentUnitOf, howToStart } from "./agent.ts";
import { archiveHealth, isArchived } from "./archive.ts";
import { exposedPasswords, unstableNames } from "./file_risks.ts";
import { ask, isEnabled } from "./systemd.ts";

const CONNECT_MS = 5_000;

export interface Finding {
  /** An error that `examine` finds keeps `setup` from changing anything. */
  readonly level: "ok" | "warning" | "error";
  readonly text: string;
}

const ok = (text: string): Finding => ({ level: "ok", text });
const warning = (text: string): Finding => ({ level: "warning", text });
const error = (text: string): Finding => ({ level: "error", text });

/**
 * Checks a volume's devices, cluster key, ports and fencing. Configuration files are read from
 * `dir` instead of CONFIG_DIR. An FsError, which would also stop a mount, becomes the last finding.
 */
export async function examine(
  volume: Definition,
  dir = CONFIG_DIR,
  force = false,
): Promise<Finding[]> {
  const found: Finding[] = [];
  try {
    const options = parseMountOptions(volume.options),
      cluster = clusterOn(volume, options.fence === "scsi");
    found.push(ok(`both devices belong to the volume ${ridText(cluster.fsid)}`));
    checkFenceOutside(options.fenceRun, volume.mountpoint);
    found.push(...unstableNames([volume.meta, volume.data]).map(warning));
    const keys = options.clusterKey === ""
      ? keysIn(cluster.keyRecord, cluster.fsid)
      : await readKeys(options.clusterKey.replace(CONFIG_DIR, dir), cluster.fsid);
    const own = options.serverAddr ??
      cluster.slots.find(({ slot }) => slot === options.quorumSlotNr)?.addr;
    const isSingleHost = own !== undefined && isLoopback(own.addr) &&
      cluster.slots.length + cluster.openSlots === 1;
    if (!keys.includes(null)) {
      found.push(ok(`the cluster key has the fingerprint ${fingerprintOf(keys[0])}`));
    } else if (!isSingleHost) {
      const isChosen = isIntact(cluster.keyRecord) && cluster.keyRecord.secret === null;
      found.push((isChosen ? ok : warning)("hosts without a cluster key can join"));
    }
    const running = runningMount(volume);
    if (running === undefined) {
      if (own !== undefined) found.push(ownPort(own, cluster));
      found.push(...await leaderPort(own, cluster, keys, force));
    } else {
      // The running mount holds its port, and its status covers the leader. Only check that the
      // address is still usable for the next mount.
      if (own !== undefined) {
        checkCanBind({ ...own, port: 0 });
        const slot = slotFinding(own, cluster);
        if (slot?.level === "error") found.push(slot);
      }
      found.push(...unusedSettings(running, options, cluster));
    }
    if (own !== undefined && options.fence !== "scsi") {
      found.push(...unproven(volume, own, cluster));
    }
    if (own !== undefined) {
      found.push(...await fencing(options, ipv4Text(own.addr), cluster, dir, force));
    }
    found.push(...exposedPasswords(options.fenceRun, dir).map(error));
    if (!isSingleHost) found.push(clockFinding());
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
    found.push(error(e.message));
  }
  return found.map(({ level, text }) => ({ level, text: text.replaceAll(dir, CONFIG_DIR) }));
}

/**
 * Warns if the running mount uses settings other than the configured ones. The other checks examine
 * only the configuration.
 */
function unusedSettings(
  { fsid, fencing, clusterKey }: Found,
  options: MountOptions,
  cluster: Cluster,
): Finding[] {
  const { run, args } = fencing?.command ?? { run: "", args: options.fenceRunArgs };
  const isSameFile = (a: string, b: string) => a === b || realPath(a) === realPath(b);
  const fencesAlike = fencing === undefined ||
    (fencing.disks !== null) === (options.fence === "scsi") &&
      isSameFile(run, options.fenceRun) && args.join(" ") === options.fenceRunArgs.join(" ");
  return [
    ...fsid === ridText(cluster.fsid) ? [] : ["volume"],
    ...clusterKey === undefined || isSameFile(clusterKey, options.clusterKey) ? [] : ["key file"],
    ...fencesAlike ? [] : ["way of fencing"],
  ].map((what) =>
    warning(`the running mount has another ${what} than these settings, until it is restarted`)
  );
}

/**
 * Reports a mount that has this host's address, does not run here, and is not proven to have ended.
 * Because of that mount, this host would be fenced or could not mount.
 */
function unproven({ meta }: Definition, own: Ipv4Addr, cluster: Cluster): Finding[] {
  return unprovenMounts(cluster, cluster.fsid, (addr) => addr === own.addr).slice(0, 1).map((rid) =>
    error(
      `mount ${ridText(rid)} has this host's address, and may still run on another machine: if ` +
        `it ran on this host and has crashed, run \`scoutfs fenced --was-here ${meta}\``,
    )
  );
}

function ownPort(own: Ipv4Addr, cluster: Cluster): Finding {
  checkCanBind(own);
  closeFd(listenSocket(own));
  return slotFinding(own, cluster) ?? ok(`this host can listen at ${formatAddr(own)}`);
}

/**
 * Reports a problem with the address's quorum slot. Returns null if it has a slot or can claim one.
 */
function slotFinding(own: Ipv4Addr, { slots, openSlots }: Cluster): Finding | null {
  const at = formatAddr(own), members = slots.map(({ addr }) => formatAddr(addr));
  if (members.includes(at)) return null;
  if (openSlots > 0) {
    // Debian resolves a host's own name to 127.0.1.1, and a claimed slot would keep that address.
    return isLoopback(own.addr) && slots.length + openSlots > 1
      ? error(`${ipv4Text(own.addr)} is a loopback address, which no other host can reach`)
      : null;
  }
  const text = `the volume's quorum slots are for ${members.join(", ")}, and none for ${at}`;
  const isMistaken = slots.some(({ addr: { addr } }) => addr === own.addr || isLoopback(addr));
  return isMistaken ? error(text) : warning(`${text}: this host mounts as a client`);
}

async function leaderPort(
  own: Ipv4Addr | undefined,
  { leader, fsid, slots, openSlots }: Cluster,
  keys: readonly ClusterKey[],
  force: boolean,
): Promise<Finding[]> {
  if (leader === null || leader.addr.addr === own?.addr) return [];
  const name = `the leader at ${formatAddr(leader.addr)}`;
  const others = slots.filter(({ addr }) => addr.addr !== own?.addr);
  const source = openSlots > 0 || others.length < slots.length ? own?.addr ?? null : null;
  const answers = async (members: readonly { slot: number; addr: Ipv4Addr }[]) =>
    (await reportsOf({ fsid: ridText(fsid) }, members, keys, source)).some((report) =>
      report !== null
    );
  if (!await answers([leader])) {
    const silence = `${name} does not answer by UDP`;
    const rest = others.filter(({ slot }) => slot !== leader.slot);
    if (!await answers(rest)) {
      const text = `${silence}: it has another key or is down, or its port is closed`;
      // One of two members can replace a dead leader alone, and has no third member to ask.
      if (rest.length > 0) return [error(text)];
      return [force ? warning(text) : error(`${text}; add --force if it is down`)];
    }
    // The key is right, since another member answers. Allow --force, because the members may need
    // this host's vote to replace a dead leader.
    const text = `${silence}, though another member does`;
    return [force ? warning(text) : error(`${text}: open its port, or add --force if it is down`)];
  }
  // The UDP answer shows that the leader runs this program. A server of the reference would fence
  // us for the TCP probe (cluster H1).
  await withNetwork(keys, async (network) => {
    (await network.connectTcp(leader.addr, CONNECT_MS, { keepaliveMs: CONNECT_MS })).close();
  }, source);
  return [ok(`${name} accepts this host by UDP and TCP`)];
}

async function fencing(
  options: MountOptions,
  own: string,
  cluster: Cluster,
  dir: string,
  force: boolean,
): Promise<Finding[]> {
  const { fenceRun: run, fenceRunArgs: args } = options;
  if (run === "") return [fencingWithoutCommand(options, cluster)];
  const missing = fenceFilesOf(run).find((file) => !exists(`${dir}/${file}`)),
    why = whyNotRunnable(run);
  if (why !== null) return [error(why)];
  if (missing !== undefined) return [error(`${run} needs ${dir}/${missing}`)];
  const members = [own, ...cluster.slots.map(({ addr }) => ipv4Text(addr.addr))];
  const mounted = cluster.mounts.filter(({ rid }) => !cluster.ended.has(rid)).map(({ addr }) =>
    ipv4Text(addr)
  );
  const known = new Set([...members, ...mounted]), table = hostTableOf(run, dir);
  const shared = members.map((ip) => sharedSwitch(table, members, ip)).find((why) => why !== null);
  if (shared !== undefined) return [error(shared)];
  const unlisted = table === null ? [] : [...known].filter((ip) => !table.switches.has(ip))
    .map((ip) => (members.includes(ip) ? error : warning)(`${table.path} has no line for ${ip}`));
  if (unlisted.some(({ level }) => level === "error")) return unlisted;
  const others = [...table?.switches.keys() ?? known].filter((ip) => ip !== own);
  return [...unlisted, ...await fenceChecks({ run, args }, others, dir, force)];
}

async function fenceChecks(
  { run, args }: FenceCommand,
  others: readonly string[],
  dir: string,
  force: boolean,
): Promise<Finding[]> {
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
  // A single failure may be a host that is switched off. If all hosts fail, the settings are wrong,
  // unless there is only one other host.
  if (others.length > 1) return failures.map(failures.length === others.length ? error : warning);
  return [
    force
      ? warning(failures[0])
      : error(`${failures[0]}; if that host is off, run setup with --force`),
  ];
}

function fencingWithoutCommand(
  { fence }: MountOptions,
  cluster: Cluster,
): Finding {
  const { slots, openSlots } = cluster;
  if (fence === "scsi") {
    return ok("both devices are whole SCSI disks; mounting tries their reservations");
  }
  const hasOtherHosts = slots.length + openSlots > 1 ||
    otherHosts(cluster, slots[0]?.addr.addr ?? 0).length > 0;
  if (!hasOtherHosts) return ok("a single host needs no fencing");
  if (!isEnabled("scoutfs-fenced")) return error(`${NO_METHOD}: give setup the option --fence`);
  return daemonRuns()
    ? ok("scoutfs-fenced is enabled and runs; fenced --check examines its command")
    : error(NO_DAEMON);
}

/**
 * Checks that the clock follows a time server. If every host passes this check, the hosts' clocks
 * need not be compared.
 */
const clockFinding = (): Finding =>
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
  if (mount === undefined) {
    return error([`${volume.mountpoint} is not mounted`, ...whyNotMounted(volume)].join("; "));
  }
  const { health, problems } = await statusByChild(mount);
  if (health === "ok") return ok(`${volume.mountpoint} is mounted, and all is well`);
  return (health === "warning" ? warning : error)(problems.join("; "));
}

/**
 * Checks the archive of a mounted volume, if it has one. An agent that was just started has not
 * done its work yet, so with `isJustSetUp` only an archive or a target that cannot be opened is
 * reported. An archive for which this host has no configuration shows in `statusFinding`.
 */
export async function archiveFindings(
  { mountpoint }: Definition,
  isJustSetUp: boolean,
): Promise<Finding[]> {
  if (!isArchived(mountpoint)) {
    const unit = agentUnitOf(mountpoint);
    return unit === undefined || await agentRuns(mountpoint)
      ? []
      : [warning(`the archive: no agent runs on this host: ${howToStart(unit)}`)];
  }
  const { health, problems, targets = [] } = archiveHealth(),
    text = `the archive: ${problems.join("; ")}`;
  if (health === "unknown") return [error(text)];
  if (isJustSetUp) {
    const failing = targets.flatMap(({ problem }) => problem || []);
    return failing.length === 0 ? [] : [warning(`the archive: ${failing.join("; ")}`)];
  }
  return [
    ...isEnabled(AGENT_UNIT) ? [] : [warning(`${AGENT_UNIT} is not enabled`)],
    health === "ok" ? ok("the archive is well") : (health === "warning" ? warning : error)(text),
  ];
}
