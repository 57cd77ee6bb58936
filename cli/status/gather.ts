/**
 * Collects the facts for `scoutfs status` from this host's records, the metadata device and the
 * leader. verdict.ts judges these facts. `scoutfs setup` and `scoutfs fenced` use them too.
 */

import { QUORUM_EVENT_BEGIN } from "../../format/constants.ts";
import { ENOENT } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { parseIpv4 } from "../../fs/io/networks.ts";
import { WrappedDevice } from "../../fs/io/wrapped_device.ts";
import { type ModuleMount, moduleMountAt, moduleMounts } from "../../fs/live/module_mounts.ts";
import { allRecords, type MountRecord, recordAt } from "../../fs/live/mount_records.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import { openDevice } from "../../fs/sys/device.ts";
import { runtimeDir } from "../../fs/sys/host_dirs.ts";
import { isRunning, readFile } from "../../fs/sys/host_record.ts";
import { coverOf, isMountOf, mountTable } from "../../fs/sys/mount_table.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { ipv4Text } from "../../format/block.ts";
import { hasAddress, sourceFor } from "../../fs/sys/sockets.ts";
import { type Census, takeCensus } from "../../net/census.ts";
import { canConnect } from "../../net/health/responder.ts";
import { type ClusterKey, fingerprintOf, NO_KEYS } from "../../net/keys/keyring.ts";
import type { Leader } from "../../net/quorum/leader.ts";
import { askLeader, type Report } from "../../net/quorum/report.ts";
import { controlDir } from "../mount/control_tree.ts";
import { recentRefusals } from "../mount/key_refusals.ts";
import { withNetwork } from "../mount/network.ts";
import { type NodeRecord, nodeRecords } from "../mount/node_record.ts";
import { keysOfMount } from "../mount/volume_key.ts";
import { type KnownDamage, knownDamage } from "./damage.ts";
import type { Facts, LocalMount } from "./verdict.ts";
import { ridText } from "../../format/mount_name.ts";
import { type Ipv4Addr } from "../../fs/io/env.ts";
import { failedFenceChecks } from "../mount/fence_checks.ts";
import { fenceMethodOf } from "./fence_method.ts";
import { localDiskProblems } from "./local_disks.ts";
import { whyAnybodyJoins } from "./anybody_joins.ts";

/**
 * A mount on this host. The fields from the node record are optional, because mounts of older
 * versions and of the kernel module have no such record.
 */
export type Found =
  & LocalMount
  & Pick<NodeRecord, "meta">
  & Partial<Pick<NodeRecord, "clusterKey" | "keyDevices" | "ownSlot" | "fencing" | "keyRefusals">>
  & Partial<Pick<MountRecord, "pid" | "device" | "source">>
  & Partial<Pick<ModuleMount, "controlDir" | "data">>;

/**
 * Returns whether the process runs as root or as our user, and in our network namespace. We do not
 * trust another user's answers and cannot reach another namespace, so there a missing answer would
 * mean nothing.
 */
function canAsk(pid: number): boolean {
  const [, uid] = /^Uid:\s+(\d+)/m.exec(readFile(`/proc/${pid}/status`) ?? "") ?? [];
  try {
    return [0, Deno.uid()].includes(Number(uid)) &&
      Deno.readLinkSync(`/proc/${pid}/ns/net`) === Deno.readLinkSync("/proc/self/ns/net");
  } catch {
    return false; // The process has ended, or we may not inspect it.
  }
}

export function mountsOfHost(): Found[] {
  const all = new Map<string, Found>();
  for (const node of nodeRecords(runtimeDir())) {
    const watchedTerm = canAsk(node.pid) ? node.watchedTerm : undefined;
    all.set(node.name, { ...node, watchedTerm, phase: isRunning(node.pid) ? "joining" : "dead" });
  }
  for (const record of allRecords(runtimeDir())) {
    const isServing = (record.phase ?? "serving") === "serving";
    const phase = !isRunning(record.pid) ? "dead" : isServing ? "mounted" : "leaving";
    all.set(record.name, { serverTerm: null, ...all.get(record.name), ...record, phase });
  }
  for (const mount of moduleMounts()) {
    all.set(mount.name, { ...mount, phase: "mounted", serverTerm: null });
  }
  return [...all.values()].sort((a, b) => a.mountpoint < b.mountpoint ? -1 : 1);
}

/** The mounts of this host, or the one at `mountpoint`; ENOENT when there is none. */
export function localMounts(mountpoint: string | undefined): Found[] {
  let found = mountsOfHost();
  if (mountpoint !== undefined) {
    const path = realPath(mountpoint.replace(/(?<=.)\/+$/, ""));
    const name = (recordAt(runtimeDir(), path) ?? moduleMountAt(path))?.name;
    const serving = found.find((mount) => mount.name === name);
    found = serving === undefined ? found.filter((m) => m.mountpoint === path) : [serving];
  }
  if (found.length > 0) return found;
  throw new FsError(
    ENOENT,
    mountpoint === undefined
      ? "no ScoutFS volume is mounted on this host"
      : `${mountpoint}: no ScoutFS volume is mounted there`,
  );
}

function lostAddress({ rid }: Found, { slots }: Census): string[] {
  const own = slots.find(({ events }) => ridText(events[QUORUM_EVENT_BEGIN].rid) === rid)?.addr
    .addr;
  if (own === undefined || hasAddress(own)) return [];
  return [
    `this host has lost its address ${ipv4Text(own)}: check its cable and its network settings`,
  ];
}

/**
 * Collects the facts about a mount's cluster. Calls `onRead` after each read of the metadata device
 * and each query of other nodes. Throws FsError if the device cannot be read.
 */
export async function gather(mount: Found, onRead: () => void): Promise<Facts> {
  const { leader, mounts, slots } = censusOf(mount, onRead), source = sourceOf(mount, slots);
  const keys = await keysOfMount(mount);
  const report = leader === null ? null : (await reportsOf(mount, [leader], keys, source))[0];
  onRead();
  const unheard = await unheardMembers(mount, mounts, report, keys, source);
  onRead();
  // Probe the port only if the server reports health. Such a server runs this program, and does not
  // fence a host for a probe (cluster H1).
  const isLeaderClosed = report?.health !== undefined && !await acceptsTcp(leader!.addr, source);
  // Read the device again, because the queries above may have waited long for an answer.
  const census = censusOf(mount, onRead);
  const dir = mount.controlDir ?? controlDir(runtimeDir(), mount.name);
  return {
    mount,
    census,
    report: census.leader?.term === leader?.term ? report ?? publishedReport(dir) : null,
    leaderSilentSecs: census.leader === null ? null : silenceOf(dir, census.leader.slot),
    unheard,
    isLeaderClosed: isLeaderClosed && census.leader?.term === leader?.term,
    isDetached: isDetached(mount),
    coveredBy: coveredBy(mount),
    fenceMethod: fenceMethodOf(mount.fencing, mount.controlDir !== undefined),
    failedFenceChecks: failedFenceChecks(mount.fsid),
    hostProblems: [
      ...lostAddress(mount, census),
      ...mount.controlDir === undefined ? localDiskProblems() : [],
    ],
    keys: keys.map(fingerprintOf),
    whyAnybodyJoins: whyAnybodyJoins(mount, census, keys),
    keyRefusals: recentRefusals(mount.keyRefusals),
  };
}

/**
 * Returns whether a mount is still serving but has no mount point. The mount table of its process
 * is checked too, because our own mount namespace may never have had the mount.
 */
export function isDetached(
  { phase, pid, device, source }: Pick<Found, "phase" | "pid" | "device" | "source">,
  tableOf = mountTable,
): boolean {
  if (phase !== "mounted" || device === undefined || source === undefined) return false;
  try {
    return ![...tableOf("self"), ...tableOf(pid)].some((m) => isMountOf(m, { device, source }));
  } catch {
    return false; // The process has just ended, or we may not inspect it.
  }
}

/** Returns the path of another filesystem that hides the volume's mount point, or null. */
export function coveredBy(
  { mountpoint, device, source }: Pick<Found, "mountpoint" | "device" | "source">,
  table = mountTable(),
): string | null {
  if (device === undefined || source === undefined) return null;
  const own = table.findLast((m) => m.target === mountpoint && isMountOf(m, { device, source }));
  const cover = own === undefined ? undefined : coverOf(own, table);
  return cover === undefined || isMountOf(cover, { device, source }) ? null : cover.target;
}

/**
 * Reads the record of damage. Returns null for a mount that is still joining. Throws FsError if a
 * device cannot be read.
 */
export function damageOf({ meta, data, fsid }: Found): KnownDamage | null {
  if (data === undefined) return null;
  const metaDev = openDevice(meta, { write: false });
  try {
    const dataDev = openDevice(data, { write: false });
    try {
      return knownDamage(metaDev, dataDev, BigInt(`0x${fsid}`));
    } finally {
      dataDev.close();
    }
  } finally {
    metaDev.close();
  }
}

export function censusOf({ meta, fsid, ownSlot }: Found, onRead: () => void): Census {
  const device = new class extends WrappedDevice {
    override read(buf: Uint8Array, off: number): void {
      super.read(buf, off);
      onRead();
    }
  }(openDevice(meta, { write: false }));
  try {
    return takeCensus(device, BigInt(`0x${fsid}`), new SystemRandom(), ownSlot);
  } finally {
    device.close();
  }
}

/**
 * Returns the source address for queries, or null to let the routing table choose. A member's host
 * uses its slot's address, because a firewall may admit only those addresses.
 */
export function sourceOf(
  { rid, phase, watchedTerm }: Found,
  slots: Census["slots"],
): number | null {
  // `watchedTerm` is set only if the mount's address is in our network namespace (`canAsk`).
  if (phase === "dead" || watchedTerm === undefined) return null;
  return slots.find(({ events }) => ridText(events[QUORUM_EVENT_BEGIN].rid) === rid)?.addr.addr ??
    null;
}

/** Asks these members for their reports in parallel. A member that does not answer gives null. */
export function reportsOf(
  { fsid }: Pick<Found, "fsid">,
  members: readonly Pick<Leader, "slot" | "addr">[],
  keys: readonly ClusterKey[],
  source: number | null,
): Promise<(Report | null)[]> {
  return withNetwork(keys, (network) =>
    Promise.all(members.map(async (member) => {
      try {
        return await askLeader(
          network,
          source ?? sourceFor(member.addr),
          BigInt(`0x${fsid}`),
          member,
        );
      } catch (e) {
        if (e instanceof FsError) return null; // No route leads there.
        throw e;
      }
    })));
}

/**
 * Tests a new TCP connection. An existing connection proves nothing, because it survives a change
 * of the firewall's rules.
 */
const acceptsTcp = (to: Ipv4Addr, source: number | null): Promise<boolean> =>
  withNetwork(NO_KEYS, (_, plain) => canConnect(plain, to), source);

/**
 * Returns the standby members that do not answer this member by UDP. Members that do not lead
 * exchange no messages until an election, so a blocked port would otherwise go unnoticed.
 */
async function unheardMembers(
  mount: Found,
  mounts: Census["mounts"],
  report: Report | null,
  keys: readonly ClusterKey[],
  source: number | null,
): Promise<Ipv4Addr[]> {
  const others = (report?.health?.standbys ?? []).map(({ slot, ...addr }) => ({ slot, addr }));
  const isMember = mounts.some(({ rid, isMember }) => isMember && ridText(rid) === mount.rid);
  if (!isMember || others.length === 0) return [];
  const answers = await reportsOf(mount, others, keys, source);
  return others.filter((_, i) => answers[i] === null).map(({ addr }) => addr);
}

/**
 * Builds a report from the fence requests that a leader on this host publishes as files
 * (interfaces §4.5). It is used if the leader does not answer our query.
 */
function publishedReport(dir: string): Report | null {
  if (readFile(`${dir}/quorum/is_leader`) !== "1") return null;
  const troubled = [...Deno.readDirSync(`${dir}/fence`)].flatMap(({ name }) => {
    const addr = parseIpv4(readFile(`${dir}/fence/${name}/ipv4_addr`) ?? "");
    return addr === null || name.startsWith(".")
      ? []
      : [{ rid: name, addr, trouble: "fencing" as const }];
  });
  return troubled.length === 0 ? null : { server: "up", troubled };
}

/**
 * Returns the seconds since this host's member last heard from `slot`. Returns null if this mount
 * is not a member, or has never heard from that slot.
 */
function silenceOf(dir: string, slot: number): number | null {
  const heard = new RegExp(`^last_recv from ${slot} term [1-9].* secs_since (\\S+)$`, "m")
    .exec(readFile(`${dir}/quorum/status`) ?? "");
  return heard === null ? null : Number(heard[1]);
}
