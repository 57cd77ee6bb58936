/**
 * From the facts about a cluster to its status: what `scoutfs status --json` prints.
 *
 * Invariant: "ok" needs a leader whose server has started, this host's mount connected to it, and
 * every member mounted, no concern of the leader about any node, and no known damage. What could not be
 * learnt is said, in `leader.answers` and `unwatched`.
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
import { concernText, isCritical, type ShownConcern, shownConcern } from "./concerns.ts";

/** A leader sends ten heartbeats a second. */
const SILENT_SECS = 2;
/** A round of merging finalizes one log tree of each mount; so many rounds behind is a backlog. */
const BACKLOG_ROUNDS = 8, LEAST_BACKLOG = 64;
/** Of the metadata device, as in the alert ScoutfsSpaceLow. */
const LOW_SHARE = 0.1;

export interface LocalMount {
  readonly name: string;
  readonly fsid: string;
  readonly rid: string;
  readonly mountpoint: string;
  readonly phase: "joining" | "mounted" | "leaving" | "dead";
  /** Of the server that it is connected to; 0: there is none; null: its version does not say. */
  readonly serverTerm: number | null;
  /** The leader of this term is known to be of a version that answers. */
  readonly watchedTerm?: number | undefined;
}

export interface Facts {
  readonly mount: LocalMount;
  readonly census: Census;
  readonly report: Report | null;
  readonly leaderSilentSecs: number | null;
  /** Fingerprints of the keys in this mount's file. */
  readonly keys?: readonly string[];
  readonly keyRefusals?: readonly KeyRefusal[];
  readonly damage?: KnownDamage | null;
  /** Why the record of damage could not be read. */
  readonly whyNoDamage?: string;
  /** Members that answer the leader, but not the datagrams of this one. */
  readonly unheard?: readonly Ipv4Addr[];
  /** The leader answers by UDP, but this host could not make a new connection to it. */
  readonly isLeaderClosed?: boolean;
  /** It has no mount point any more, as after `umount -l`, but still serves. */
  readonly isDetached?: boolean;
  readonly failedFenceChecks?: readonly FailedCheck[];
  /** Warnings about this host's own disks. */
  readonly hostProblems?: readonly string[];
}

/** By their exit status, as monitoring plugins have it. */
export const HEALTHS = ["ok", "warning", "critical"] as const;

export interface Node {
  readonly role: "leader" | "member" | "client";
  readonly slot: number | null;
  readonly address: string;
  readonly rid: string | null;
  readonly state: "mounted" | "joining" | "not mounted" | Trouble;
  /** The fingerprint of the key by which it is connected to the leader; null: that is not known. */
  readonly key: string | null;
}

export interface Status {
  readonly mountpoint: string;
  readonly fsid: string;
  readonly rid: string;
  readonly health: typeof HEALTHS[number];
  /** The gravest first. */
  readonly problems: readonly string[];
  readonly leader:
    | { slot: number; address: string; rid: string; term: number; answers: boolean }
    | null;
  readonly quorum: { slots: number; mounted: number; needed: number; open_slots: number };
  readonly members: readonly Node[];
  readonly clients: readonly Node[];
  readonly fencing: readonly { rid: string; address: string; state: Trouble; why?: string }[];
  readonly concerns: readonly ShownConcern[];
  /** How many nodes are of a kind that cannot show its health; null: the leader does not say. */
  readonly unwatched: number | null;
  readonly merge: { finalized_log_trees: number; running: boolean };
  /** Fingerprints of this mount's keys. It sends with the first. */
  readonly keys: readonly string[];
  /** Null: it is not known. */
  readonly damage: KnownDamage | null;
}

/** Of a mount whose metadata device does not answer: nothing is known of its cluster. */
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

/** Nothing is known to be wrong, but the first probes after a mount or an election are still to come. */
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
  const unusable = criticalProblems(facts, findings), refusals = keyProblems(facts, findings);
  const damage = findings.damage === null ? [] : damageProblems(findings.damage);
  // A cause stands before what follows from it.
  const critical = [...unusable.length > 0 ? refusals : [], ...unusable, ...damage];
  const warnings = [...unusable.length > 0 ? [] : refusals, ...warningsOf(facts, findings)];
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
  // A member whose slot has a later mount does not work any more, even if nobody vouches for that.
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

/** Servers of other versions leave the record of failed fencing as it is, so it can be out of date. */
function isStillMissed({ mount, census, report }: Facts, rid: bigint): boolean {
  const remembered = [...census.mounts, ...previousLeaders(census.slots, Infinity, 0n)];
  if (census.ended.has(rid) || !remembered.some((other) => other.rid === rid)) return false;
  if (report === null) return mount.serverTerm === 0 || mount.serverTerm === mount.watchedTerm;
  const trouble = report.troubled.find((t) => t.rid === ridText(rid))?.trouble;
  return trouble === undefined ? !["up", "busy"].includes(report.server) : trouble !== "fenced";
}

/** Without a report the device still shows the former leaders that a new one has to fence. */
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

/** What keeps this host from using the volume. */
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

/** Only of the cluster's own hosts: what strangers send is no trouble of the cluster's. */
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

/** What would go wrong at the next election or failure. */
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
    ...failedFenceChecks.map(({ address, why }) =>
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
  return warnings;
}
