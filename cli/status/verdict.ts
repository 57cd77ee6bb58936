/**
 * Judges the facts that gather.ts has collected, and builds the status that `scoutfs status --json`
 * prints.
 *
 * Invariant: the status is "ok" only if the leader's server has started, this host's mount is
 * connected to it, every member is mounted, the leader has no concern about any node, no damage is
 * known, and strangers cannot join unless that was chosen. `leader.answers` and `unwatched` show
 * what could not be checked.
 */

import { ipv4Text } from "../../format/block.ts";
import { QUORUM_EVENT_BEGIN, QUORUM_EVENT_FENCE } from "../../format/constants.ts";
import { ridText } from "../../format/mount_name.ts";
import { formatAddr } from "../../fs/sys/sockets.ts";
import type { Census } from "../../net/census.ts";
import type { KeyRefusal } from "../../net/keys/keyring.ts";
import { mayRun, previousLeaders, type SlotRecord } from "../../net/quorum/blocks.ts";
import { votesNeeded } from "../../net/quorum/election.ts";
import { OTHER_MOUNTS, type Report, type Trouble } from "../../net/quorum/report.ts";
import { damageProblems, type KnownDamage, lostWritesProblem } from "./damage.ts";
import { printable } from "../../format/text.ts";
import { type Ipv4Addr } from "../../fs/io/env.ts";
import { type FailedCheck } from "../mount/fence_checks.ts";
import { lapsesOf, lapseText } from "./lapses.ts";
import { concernText, isCritical, type ShownConcern, shownConcern } from "./concerns.ts";
import { type FenceMethod, NO_METHOD, otherHosts, SET_A_METHOD, waysOf } from "./fence_method.ts";

/** A leader counts as silent after this time. It normally sends ten heartbeats a second. */
const SILENT_SECS = 2;
/**
 * Merging has a backlog if it is `BACKLOG_ROUNDS` rounds behind, and at least `LEAST_BACKLOG` log
 * trees are waiting. A round finalizes one log tree of each mount.
 */
const BACKLOG_ROUNDS = 8, LEAST_BACKLOG = 64;
/** The metadata device is almost full below this share of free space, as in ScoutfsSpaceLow. */
const LOW_SHARE = 0.1;

export interface LocalMount {
  readonly name: string;
  readonly fsid: string;
  readonly rid: string;
  readonly mountpoint: string;
  readonly phase: "joining" | "mounted" | "leaving" | "dead";
  /**
   * The term of the server that the mount is connected to. It is 0 if the mount is not connected,
   * and null if the mount's version does not record the term.
   */
  readonly serverTerm: number | null;
  /**
   * The term of the last server that sent HEALTH. That term's leader is known to answer queries.
   */
  readonly watchedTerm?: number | undefined;
}

export interface Facts {
  readonly mount: LocalMount;
  readonly census: Census;
  readonly report: Report | null;
  readonly leaderSilentSecs: number | null;
  /** Fingerprints of this mount's keys. */
  readonly keys?: readonly string[];
  /** Set if hosts without a key can join, although the administrator has not chosen that. */
  readonly whyAnybodyJoins?: string | null;
  /** Set if the volume's archive is not served on this host, or if that is unknown. */
  readonly whyUnserved?: string | null;
  readonly keyRefusals?: readonly KeyRefusal[];
  readonly damage?: KnownDamage | null;
  /** Why the record of damage could not be read. */
  readonly whyNoDamage?: string;
  /** The members that answer the leader, but do not answer this member's datagrams. */
  readonly unheard?: readonly Ipv4Addr[];
  /** The leader answers by UDP, but this host could not make a new connection to it. */
  readonly isLeaderClosed?: boolean;
  /** Whether the mount is still serving without a mount point, as after `umount -l`. */
  readonly isDetached?: boolean;
  /** The mount point of another filesystem that hides this mount. */
  readonly coveredBy?: string | null;
  readonly fenceMethod?: FenceMethod | null;
  readonly failedFenceChecks?: readonly FailedCheck[];
  /** Warnings about this host's own disks and address. */
  readonly hostProblems?: readonly string[];
}

/** The levels of health. Each index is the exit status, as monitoring plugins define it. */
export const HEALTHS = ["ok", "warning", "critical"] as const;

export interface Node {
  readonly role: "leader" | "member" | "client";
  readonly slot: number | null;
  readonly address: string;
  readonly rid: string | null;
  readonly state: "mounted" | "joining" | "not mounted" | Trouble;
  /**
   * The fingerprint of the key with which the node is connected to the leader, or null if unknown.
   */
  readonly key: string | null;
}

export interface Status {
  readonly mountpoint: string;
  readonly fsid: string;
  readonly rid: string;
  readonly health: typeof HEALTHS[number];
  /** The problems, with the most serious first. */
  readonly problems: readonly string[];
  readonly leader:
    | { slot: number; address: string; rid: string; term: number; answers: boolean }
    | null;
  readonly quorum: { slots: number; mounted: number; needed: number; open_slots: number };
  readonly members: readonly Node[];
  readonly clients: readonly Node[];
  /** How this mount would fence another one if it led, or null if that is unknown. */
  readonly fence_method: FenceMethod | null;
  /** The mounts whose fencing is under way, has just succeeded, or has failed. */
  readonly fencing: readonly { rid: string; address: string; state: Trouble; why?: string }[];
  readonly concerns: readonly ShownConcern[];
  /**
   * The number of nodes whose version cannot report its health. Null if the leader does not say.
   */
  readonly unwatched: number | null;
  readonly merge: { finalized_log_trees: number; running: boolean };
  /** The fingerprints of this mount's keys. The mount sends with the first key. */
  readonly keys: readonly string[];
  /** The volume's record of damage, or null if it was not read. */
  readonly damage: KnownDamage | null;
}

/**
 * The status of a mount whose metadata device hangs or fails, so that nothing is known of its
 * cluster.
 */
export interface BlindStatus extends Omit<Status, "quorum" | "merge"> {
  readonly quorum: null;
  readonly merge: null;
}

export function blindStatus({ mountpoint, fsid, rid }: LocalMount, problem: string): BlindStatus {
  const unknown = {
    leader: null,
    quorum: null,
    members: [],
    clients: [],
    fence_method: null,
    fencing: [],
    concerns: [],
    unwatched: null,
    merge: null,
    keys: [],
    damage: null,
  };
  return { mountpoint, fsid, rid, ...unknown, health: "critical", problems: [problem] };
}

type Findings = Omit<Status, "health" | "problems">;

/**
 * Returns whether all is well so far, but some nodes have not yet probed the members' ports. That
 * is the case shortly after a mount or an election.
 */
export const awaitsProbes = (facts: Facts): boolean =>
  (facts.report?.health?.untried ?? 0) > 0 && knownStatus(facts).health === "ok";

export function statusOf(facts: Facts): Status {
  const status = knownStatus(facts);
  if (!awaitsProbes(facts)) return status;
  const problem = "not every node has shown yet that it can connect to the members";
  return { ...status, health: "warning", problems: [problem] };
}

function knownStatus(facts: Facts): Status {
  const findings = findingsOf(facts);
  const lapses = lapsesOf(facts.report, findings.members, findings.concerns);
  const ofLeader = lapses.filter(({ role }) => role === "leader").map(lapseText);
  // While the leader cannot write, all nodes wait for it. Naming them would hide the cause.
  const blamed = ofLeader.length > 0 ? { ...findings, concerns: [] } : findings;
  const unusable = [...ofLeader, ...criticalProblems(facts, blamed)];
  const refusals = keyProblems(facts, findings);
  const damage = findings.damage === null ? [] : damageProblems(findings.damage);
  // If the volume is unusable, list key refusals first, because they may be the cause.
  const critical = [...unusable.length > 0 ? refusals : [], ...unusable, ...damage];
  const warnings = [
    ...unusable.length > 0 ? [] : refusals,
    ...lapses.filter(({ role }) => role !== "leader").map(lapseText),
    ...warningsOf(facts, blamed),
  ];
  const health = critical.length > 0 ? "critical" : warnings.length > 0 ? "warning" : "ok";
  return { ...findings, health, problems: [...critical, ...warnings] };
}

function findingsOf(facts: Facts): Findings {
  const { mount, census, report } = facts, { leader, slots } = census;
  const troubled = troubledOf(facts), mounted = new Set(census.mounts.map((m) => ridText(m.rid)));
  const runningIn = (record: SlotRecord): string | null => {
    const { rid } = record.events[QUORUM_EVENT_BEGIN];
    return mayRun(record) && !census.ended.has(rid) ? ridText(rid) : null;
  };
  // A member's mount counts as disconnected once it no longer runs in a slot, for example because a
  // later mount has taken the slot. This holds even if it is not listed as ended.
  const replaced = census.mounts.filter(({ isMember }) => isMember).map(({ rid }) => ridText(rid))
    .filter((rid) => !slots.some((record) => runningIn(record) === rid));
  const stateOf = (rid: string): Node["state"] =>
    troubled.find((t) => t.rid === rid)?.trouble ??
      (rid === mount.rid && mount.phase === "dead" || replaced.includes(rid)
        ? "disconnected"
        : mounted.has(rid)
        ? "mounted"
        : "joining");
  const keyOf = (rid: string | null): string | null => {
    const isConnected = rid !== null && ["mounted", "recovering"].includes(stateOf(rid));
    return isConnected ? report?.keys?.[rid] ?? report?.keys?.[OTHER_MOUNTS] ?? null : null;
  };
  const members = slots.map((record): Node => {
    const { slot, addr } = record, rid = runningIn(record);
    const role = leader !== null && rid === ridText(leader.rid) ? "leader" : "member";
    const state = rid === null ? "not mounted" : stateOf(rid);
    return { role, slot, address: formatAddr(addr), rid, state, key: keyOf(rid) };
  });
  const clients = census.mounts.filter(({ rid }) => !census.ended.has(rid)).map((
    { rid, addr },
  ) => ({ rid: ridText(rid), addr }))
    .filter(({ rid }) => !members.some((member) => member.rid === rid))
    .sort((a, b) => a.addr - b.addr)
    .map(({ rid, addr }): Node => ({
      role: "client",
      slot: null,
      address: ipv4Text(addr),
      rid,
      state: stateOf(rid),
      key: keyOf(rid),
    }));
  return {
    mountpoint: mount.mountpoint,
    fsid: mount.fsid,
    rid: mount.rid,
    leader: leader && {
      slot: leader.slot,
      address: formatAddr(leader.addr),
      rid: ridText(leader.rid),
      term: leader.term,
      answers: report !== null,
    },
    quorum: {
      slots: slots.length,
      mounted: members.filter(({ state }) => ["mounted", "joining", "recovering"].includes(state))
        .length,
      needed: votesNeeded(Math.max(1, slots.length)),
      open_slots: census.openSlots,
    },
    members,
    clients,
    fence_method: facts.fenceMethod ?? null,
    fencing: troubled.filter(({ trouble }) => trouble.startsWith("fenc"))
      .map(({ rid, addr, trouble, ...why }) => ({
        rid,
        address: ipv4Text(addr),
        state: trouble,
        ...why,
      })),
    concerns: report?.health?.concerns.map(shownConcern) ?? [],
    unwatched: report?.health?.unwatched ?? null,
    merge: { finalized_log_trees: census.finalizedLogTrees, running: census.isMerging },
    keys: facts.keys ?? [],
    damage: facts.damage ?? null,
  };
}

function troubledOf(facts: Facts): (Report["troubled"][number] & { why?: string })[] {
  const failed = facts.census.fenceFailures.filter(({ rid }) => isStillMissed(facts, rid))
    .map(({ rid, addr, why }) => ({
      rid: ridText(rid),
      addr,
      trouble: "fencing failed" as const,
      why: printable(why),
    }));
  return [
    ...failed,
    ...reportedTroubles(facts).filter((t) => !failed.some(({ rid }) => rid === t.rid)),
  ];
}

/**
 * Returns whether a mount in the record of failed fencing still needs to be fenced. The record can
 * be stale, because servers of other versions do not update it.
 */
function isStillMissed({ mount, census, report }: Facts, rid: bigint): boolean {
  const remembered = [...census.mounts, ...previousLeaders(census.slots, Infinity, 0n)];
  if (census.ended.has(rid) || !remembered.some((other) => other.rid === rid)) return false;
  if (report === null) return mount.serverTerm === 0 || mount.serverTerm === mount.watchedTerm;
  const trouble = report.troubled.find((t) => t.rid === ridText(rid))?.trouble;
  return trouble === undefined ? !["up", "busy"].includes(report.server) : trouble !== "fenced";
}

/**
 * Returns the troubled mounts from the leader's report. Without a report, it returns the former
 * leaders that, according to the device, the new leader has to fence.
 */
function reportedTroubles({ census: { leader, slots, ended }, report }: Facts): Report["troubled"] {
  if (report !== null || leader === null) return report?.troubled ?? [];
  return previousLeaders(slots, leader.term, leader.rid).filter(({ rid }) => !ended.has(rid)).map((
    { slot, rid },
  ) => ({
    rid: ridText(rid),
    addr: slots.find((s) => s.slot === slot)!.addr.addr,
    trouble: "fencing",
  }));
}

/** Returns the problems that keep this host from using the volume. */
function criticalProblems(facts: Facts, { quorum, fencing, concerns }: Findings): string[] {
  const { mount, census: { leader } } = facts;
  const problems = fencing.filter(({ state }) => state === "fencing failed")
    .map(({ address, why }) =>
      `the mount at ${address} could not be fenced${
        why === undefined ? "" : ` (${why})`
      }: repair ` +
      `that, or switch the host off and run \`scoutfs fenced --is-off ${address}\``
    );
  problems.push(...concerns.filter((c) => isCritical(c, mount.rid)).map(concernText));
  if (mount.phase === "dead") problems.push("the process of this mount has ended");
  if (typeof facts.coveredBy === "string") {
    problems.push(
      `another filesystem was mounted over the volume, at ${printable(facts.coveredBy)}: ` +
        "unmount both, and mount the volume last",
    );
  }
  const ofLeader = leader === null
    ? `there is no leader: ${quorum.mounted} of ${quorum.slots} members are mounted, ` +
      `an election takes ${quorum.needed}`
    : leaderProblem(facts, leader);
  if (ofLeader !== null) problems.push(ofLeader);
  if (mount.phase === "joining") problems.push("this mount waits for the cluster");
  else if (mount.phase === "mounted" && mount.serverTerm === 0) {
    problems.push("this mount is not connected to a server");
  }
  return problems;
}

/**
 * Describes the key refusals between this mount and the cluster's own hosts. Refusals of outside
 * hosts are not a problem of the cluster.
 */
function keyProblems({ keyRefusals = [] }: Facts, { members, clients, keys }: Findings): string[] {
  const hosts = new Set([...members, ...clients].map(({ address }) => address.split(":")[0]));
  return keyRefusals.filter(({ addr }) => hosts.has(ipv4Text(addr))).map(({ addr, why }) =>
    why === null
      ? `the leader at ${ipv4Text(addr)} refuses the cluster key ${keys[0]} of this mount`
      : `this mount refuses the node at ${ipv4Text(addr)}: ${why}`
  );
}

function leaderProblem(facts: Facts, leader: NonNullable<Census["leader"]>): string | null {
  const { mount, census, report, leaderSilentSecs } = facts;
  const { events } = census.slots.find(({ slot }) => slot === leader.slot)!;
  const name = `the leader at ${formatAddr(leader.addr)}`;
  if (report !== null) {
    return ["up", "busy"].includes(report.server)
      ? null
      : `the server of ${name} is ${report.server}`;
  }
  const isGone = events[QUORUM_EVENT_BEGIN].rid !== leader.rid || census.ended.has(leader.rid);
  if (isGone) return `${name} is gone`;
  if (events[QUORUM_EVENT_FENCE].term < leader.term) return `${name} has not started its server`;
  const isSilent = ridText(leader.rid) === mount.rid
    ? mount.watchedTerm === leader.term
    : (leaderSilentSecs ?? 0) >= SILENT_SECS;
  return isSilent || mount.serverTerm === 0 ? `${name} does not answer` : null;
}

/** Returns the other hosts of the cluster if this mount is a member without any way to fence. */
export function unfenceableHosts({ mount, census, fenceMethod = null }: Facts): string[] {
  const own = census.slots.find(({ events }) =>
    ridText(events[QUORUM_EVENT_BEGIN].rid) === mount.rid
  );
  if (own === undefined || fenceMethod === null || waysOf(fenceMethod).length > 0) return [];
  return otherHosts(census, own.addr.addr).map(ipv4Text);
}

/** Returns warnings about what would go wrong at the next election or failure. */
function risksOf(facts: Facts): string[] {
  const { mount, census: { leader }, report, unheard = [], failedFenceChecks = [] } = facts;
  const isLeaderUnheard = leader !== null && report === null && mount.watchedTerm === leader.term &&
    leaderProblem(facts, leader) === null;
  return [
    ...(isLeaderUnheard ? [leader.addr] : unheard).map((addr) =>
      `the member at ${
        formatAddr(addr)
      } does not answer this host by UDP: it hangs, or its port is closed`
    ),
    ...facts.isLeaderClosed
      ? [
        "this host cannot connect to the leader anew, and would be fenced if it had to: open the leader's TCP port",
      ]
      : [],
    ...unfenceableHosts(facts).length > 0
      ? [`${NO_METHOD}, so a host that fails would block the volume: ${SET_A_METHOD}`]
      : failedFenceChecks.map(({ address, why }) =>
        `fencing ${address} would fail (${
          printable(why)
        }): repair that, and run \`scoutfs fenced --check\``
      ),
    ...facts.hostProblems ?? [],
  ];
}

function warningsOf(facts: Facts, { leader, members, clients, concerns }: Findings): string[] {
  const { mount, census, report, whyNoDamage } = facts;
  const words: Partial<Record<Node["state"], string>> = { fencing: "being fenced" };
  const warnings = [...members, ...clients]
    .filter(({ state }) => state !== "mounted" && state !== "fencing failed")
    .filter(({ rid }) => rid !== mount.rid || mount.phase === "mounted")
    .map(({ slot, address, state }) =>
      `the ${slot === null ? "client" : "member"} at ${address} is ${words[state] ?? state}`
    );
  warnings.push(
    ...concerns.filter((c) => !isCritical(c, mount.rid)).map(concernText),
    ...risksOf(facts),
  );
  if (facts.whyAnybodyJoins) warnings.push(facts.whyAnybodyJoins);
  if (mount.phase === "leaving") warnings.push("this mount is leaving the cluster");
  if (facts.isDetached) {
    warnings.push("the volume is unmounted here, but a program or a container still holds it");
  }
  if (report?.server === "busy") {
    warnings.push(
      `the server at ${leader?.address} was busy for over a second, or cannot read its metadata device`,
    );
  }
  if (census.finalizedLogTrees >= Math.max(LEAST_BACKLOG, BACKLOG_ROUNDS * census.mounts.length)) {
    warnings.push(`${census.finalizedLogTrees} log trees wait to be merged`);
  }
  if (facts.damage?.lost_writes) warnings.push(lostWritesProblem(mount.mountpoint));
  if (whyNoDamage !== undefined) warnings.push(`damage may go unseen: ${whyNoDamage}`);
  const { total, free } = census.meta;
  if (free === 0) warnings.push("the metadata device is full");
  else if (free < LOW_SHARE * total) warnings.push("the metadata device is almost full");
  if (facts.whyUnserved) warnings.push(facts.whyUnserved);
  return warnings;
}
