/**
 * Collects the status of the whole archive, or of single files, from the volume and the targets.
 * verdict.ts reduces the archive's status to a verdict. Nothing is written.
 */

import type { Flaw } from "../../base/policy/flaws.ts";
import { ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Position, Volume } from "../../../fs/live/volume.ts";
import {
  importEvidence,
  type ImportStatus,
  importStatuses,
  targetTraits,
} from "../../transfer/import/status.ts";
import { newestPointTime } from "../../stored/points/point.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { type AgentStatus, hasMuteAgent, runningAgents } from "../../stored/state/roster.ts";
import type { Piece } from "../../stored/pack/manifest.ts";
import type { Health } from "../../stored/copies/health.ts";
import { arePinsApplied } from "../../transfer/stage/pinned.ts";
import { type LockStatus, lockStatus } from "../../upkeep/reclaim/locks.ts";
import type { Archive } from "../../stored/state/home.ts";
import { Imports } from "../../stored/state/imports.ts";
import { LastStored, type TargetState } from "../../stored/state/last_stored.ts";
import { leavesUploads } from "../../stored/state/left_uploads.ts";
import { REPLACED } from "../../stored/state/name_notes.ts";
import { requireOwnedByListing } from "../../stored/state/ownership.ts";
import { awaitsItsImport, originOf } from "../../stored/state/origin.ts";
import { recordOf } from "../../stored/state/pack_records.ts";
import { hasPins } from "../../stored/state/pins.ts";
import { waitingInRequests } from "../requests/records.ts";
import { holdLookup } from "../../stored/state/requests.ts";
import { CHANGED, FOREVER, INCOMPLETE, TO_COPY, TO_STAGE } from "../../stored/state/queues.ts";
import { lastRehearsals, type RehearsalStatus } from "../../stored/state/rehearsals.ts";
import { stampForStaging } from "../../stored/state/stamp.ts";
import { StoreFence, targetsInUse } from "../../stored/state/store_fence.ts";
import { requireKeys } from "../../stored/state/used_keys.ts";
import type { Target } from "../../base/target.ts";
import { ElsewhereTarget } from "../../base/elsewhere.ts";
import { doubtAboutPoints } from "../../stored/points/restorable.ts";
import { checkPresence } from "../../stored/copies/presence.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { changedSince, lastLook } from "../../transfer/copy/ages.ts";
import { copyCursor } from "../../stored/state/copy_cursor.ts";
import { replacementsUpTo } from "../../transfer/copy/names.ts";
import { visitReassigned } from "../../transfer/copy/reassigned.ts";
import { type CopyFailure, failureOf } from "../../stored/copies/retries.ts";
import {
  MAX_COUNTED,
  MAX_NAMED,
  nameOf,
  survey,
  type SurveyedFile,
  surveyTrees,
} from "../../stored/copies/survey.ts";
import { longestPins, type ShownPin } from "../requests/pins.ts";
import { type OfflineStatus, packStatus } from "./pack_status.ts";
import { unrecordedSince } from "./unrecorded.ts";
import { areWaitersIgnored, type UnservedHost, unservedHosts } from "./unserved.ts";
import { heldWriters, type WriterStatus } from "./writers.ts";
import { isGood, type Safety, safetyOf, stateOn } from "../../stored/copies/safety.ts";
import { type RulesStatus, rulesStatus } from "../../transfer/copy/changed_rules.ts";

interface TargetStatus {
  name: string;
  problem: string | null;
  /** Set if the target can be used only from another host, and names that host. */
  host?: string;
  state?: TargetState;
  /** Set if the keys of a bucket may not list unfinished uploads. */
  leavesUploads?: true;
}

/** Times are milliseconds since 1970. */
export interface ArchiveStatus extends Health {
  readonly archive: string;
  /** When the status was read. */
  readonly time: number;
  /** The settings from which verdict.ts derives its limits for ages and for `space`. */
  readonly settings: { settleMs: number; catalogEveryMs: number; releaseAbove: number };
  readonly agents: AgentStatus[];
  /** True if a running agent cannot write its state to the volume. `agents` may then be wrong. */
  readonly hasMuteAgent: boolean;
  /** True if no agent runs on the host that asked for the status. */
  readonly lacksOwnAgent: boolean;
  /** The size and the free space of the data device, in bytes. */
  readonly space: { total: number; free: number };
  /** The size and the free space of the metadata device, in bytes, without its reserve. */
  readonly metaSpace: { total: number; free: number };
  readonly offline: OfflineStatus;
  readonly targets: TargetStatus[];
  /** The state of the object locks on each target that has `lock_for`. */
  readonly locks: LockStatus[];
  /** The last rehearsal of each target that has had one. */
  readonly rehearsals: RehearsalStatus[];
  /**
   * The files that lack a copy. Every uncopied change was made at or after the time `oldest`. With
   * `isPartial`, there may be more files than were counted.
   */
  readonly backlog: { files: number; bytes: number; oldest: number | null; isPartial: boolean };
  readonly failures: (CopyFailure & { path: string })[];
  /** Files that programs on this node wait for. */
  readonly waiters: string[];
  /** True if programs on this node wait for offline data, and no agent has noticed them. */
  readonly areWaitersIgnored: boolean;
  /** The nodes with unserved waiting programs. Omits this node if `areWaitersIgnored` is set. */
  readonly unserved: UnservedHost[];
  /** The hosts on which writes are waiting for space, or were waiting a moment ago. */
  readonly writers: WriterStatus[];
  readonly stageRequests: number;
  readonly incompletePacks: number;
  /**
   * The number of packs that are on all their targets, but have not been read back since a restore.
   */
  readonly unreadPacks: number;
  /** The number of inodes that could not be read while this status was collected. */
  readonly unreadableInodes: number;
  readonly rules: RulesStatus;
  /** The settings of this host's configuration that cannot be followed. */
  readonly flaws: readonly Flaw[];
  readonly arePinsApplied: boolean;
  readonly newestPoint: number | null;
  /**
   * The volume has changes that were made after this time and are in no restore point. Null if it
   * has none, or if an agent runs.
   */
  readonly unrecordedSince: number | null;
  readonly imports: ImportStatus[];
}

export interface FileStatus {
  readonly ino: number;
  readonly path: string;
  readonly size: number;
  readonly data: "online" | "offline" | "partly offline";
  /** The numbers of the rules that apply to the file, counted from 1. */
  readonly rules: readonly number[];
  readonly safety: Safety["level"];
  readonly copies: Safety["copies"];
  /**
   * The checksum of the whole file. Null if the file has no copy, or has holes or several pieces.
   */
  readonly sha256: string | null;
  readonly pieces: readonly Piece[];
  readonly failure: CopyFailure | null;
  /** The name of the import source, if the file was imported and still depends on that source. */
  readonly source?: string;
  /** The longest-lasting pin that covers the file. */
  readonly pin?: ShownPin;
  /** The ids of the stage requests that keep the file online. */
  readonly requests?: readonly string[];
}

/** Calls `use` for each file in an index or queue. Returns true if it stopped at `MAX_COUNTED`. */
export async function visit(
  archive: Archive,
  index: AsyncIterable<Position[]>,
  use: (file: SurveyedFile) => unknown,
): Promise<boolean> {
  let seen = 0;
  for await (const entries of index) {
    for (const file of (await survey(archive, entries)).files) await use(file);
    if ((seen += entries.length) >= MAX_COUNTED) return true;
  }
  return false;
}

export async function uncopied(
  archive: Archive,
): Promise<Pick<ArchiveStatus, "backlog" | "failures">> {
  const { volume } = archive, copies = await Copies.of(archive), counted = new Set<number>();
  const failures: ArchiveStatus["failures"] = [], look = await lastLook(archive);
  let bytes = 0, oldest: number | null = null;
  const count = async (file: SurveyedFile, notBefore = -Infinity) => {
    const { info } = file, failure = failureOf(info);
    if (counted.has(info.ino) || awaitsItsImport(info) || !await copies.needsPacking(file)) return;
    counted.add(info.ino);
    bytes += info.size;
    oldest = Math.min(oldest ?? Infinity, Math.max(notBefore, changedSince(info, look)));
    if (failure && failures.length < MAX_NAMED) failures.push({ path: nameOf(file), ...failure });
  };
  const cursor = await copyCursor(archive);
  const stops = [
    await visit(archive, TO_COPY.walk(volume, FOREVER), count),
    await visit(archive, volume.walk("committed_data_seq", cursor, FOREVER), count),
    await visit(archive, CHANGED.walk(volume, FOREVER), count),
  ];
  // Also count the files that have replaced other files. If the backlog was already too long to
  // count, restrict this search too, because it would have too many names to look up.
  for await (
    const replacements of replacementsUpTo(archive, stops.includes(true) ? REPLACED : FOREVER)
  ) {
    for (const { file, since } of replacements) {
      await count(file);
      oldest = Math.min(oldest ?? since, since);
    }
  }
  // Also count the files that now match other rules, and date their need for a copy from the last
  // restore point. Such a file may be old, but has needed its copy only since that point.
  const pointTime = await newestPointTime(archive) ?? -Infinity;
  stops.push(await visitReassigned(archive, (file) => count(file, pointTime)));
  if (stops.includes(true)) oldest = Math.min(oldest ?? Infinity, look.at);
  return {
    backlog: { files: counted.size, bytes, oldest, isPartial: stops.includes(true) },
    failures,
  };
}

/**
 * Collects the status of the whole archive. `host` is this host's name, which distinguishes this
 * host's agent from the agents of other nodes. Without `withImports`, the status lists no import,
 * which saves the requests that prove that a source can go.
 */
export async function archiveStatus(
  archive: Archive,
  host?: string,
  { withImports = true } = {},
): Promise<ArchiveStatus> {
  const unreadable = new Set<number>();
  const volume = notingUnreadable(archive.volume, unreadable);
  const status = await readStatus({ ...archive, volume }, host, withImports);
  return { ...status, unreadableInodes: unreadable.size };
}

/**
 * Wraps the volume to collect the inodes that cannot be read. Each part of the status skips such
 * inodes, and this wrapper lets the status count them all in one place.
 */
function notingUnreadable(volume: Volume, unreadable: Set<number>): Volume {
  const describe: Volume["describe"] = async (inos, xattr) => {
    const all = await volume.describe(inos, xattr);
    all.forEach((one, i) =>
      one instanceof FsError && one.errno !== ENOENT && unreadable.add(inos[i])
    );
    return all;
  };
  return new Proxy(volume, {
    get(_, key: keyof Volume) {
      const member = key === "describe" ? describe : volume[key];
      return typeof member === "function" ? member.bind(volume) : member;
    },
  });
}

/** Throws if the target cannot do what this host's configuration asks of it. */
async function stateOf(
  archive: Archive,
  target: Target,
): Promise<Pick<TargetStatus, "state" | "leavesUploads">> {
  const id = await requireOwnedByListing(archive, target), { name } = target;
  if (targetsInUse(archive.policy).includes(name)) {
    await new StoreFence(archive, name, id).requireOpen();
  }
  await requireKeys(archive, target, id);
  const state = await new LastStored(archive, target, id).state();
  return { state, ...await leavesUploads(archive, id) && { leavesUploads: true } };
}

async function readStatus(
  archive: Archive,
  host: string | undefined,
  withImports: boolean,
): Promise<Omit<ArchiveStatus, "unreadableInodes">> {
  const { volume, policy } = archive;
  await volume.sync();
  const imports = withImports ? await importEvidence(archive) : [];
  const targets: ArchiveStatus["targets"] = await Promise.all(
    archive.targets.entries().map(async ([name, target]) => {
      if (target instanceof ElsewhereTarget) return { name, problem: null, host: target.host };
      const state = await stateOf(archive, target).catch(rethrowIfFatal);
      return state instanceof FsError
        ? { name, problem: state.message }
        : { name, problem: null, ...state };
    }),
  );
  let stageRequests = (await waitingInRequests(archive)).files,
    incompletePacks = 0,
    unreadPacks = 0;
  await visit(archive, TO_STAGE.walk(volume, FOREVER), () => stageRequests++);
  const copies = await Copies.of(archive);
  await visit(archive, INCOMPLETE.walk(volume, FOREVER), ({ info }) => {
    const record = recordOf(info),
      states = copies.namesOf(record).map((n) => stateOn(copies, n, record));
    if (record === null || !states.every(isGood)) incompletePacks++;
    else if (copies.names.some((name) => copies.isUnread(name, record))) unreadPacks++;
  });
  const { hasLostPack, ...packs } = await packStatus(archive);
  const newestPoint = await newestPointTime(archive);
  const lacking = incompletePacks + packs.endangered.files + packs.offline.withoutCopy;
  const rules = await rulesStatus(archive);
  const hasAllCopies = lacking === 0 && rules.areApplied && rules.held.files === 0 &&
    targets.every(({ problem, state }) => problem === null && state !== "went back");
  // Ask for the targets' locations only if every target answers and no copy is lacking. Resolving
  // the path of a target that does not answer would hang.
  const traits = hasAllCopies ? await targetTraits(archive, imports) : null;
  // The volume's note of its newest point is no proof that the targets still have that point.
  const hasPoints = imports.length > 0 && hasAllCopies && await doubtAboutPoints(archive) === null;
  const safety = {
    hasAllCopies,
    hasLostPack,
    newestPoint: hasPoints ? newestPoint : null,
    targets: traits,
  };
  // Nor are the volume's records of packs. Listing the targets is costly, so it comes last.
  const mayGo = importStatuses(imports, safety).some(({ proof }) => proof !== null);
  const mostPacks = Math.max(0, ...packs.media.map((medium) => medium.packs));
  const presence = mayGo ? await checkPresence(archive, mostPacks) : null;
  for (const target of targets) target.problem ??= presence?.problems.get(target.name) ?? null;
  const [areIgnored, unserved] = await Promise.all([
    areWaitersIgnored(archive, host),
    unservedHosts(archive),
  ]);
  const agents = await runningAgents(archive);
  return {
    archive: archive.id,
    time: archive.clock.now(),
    settings: {
      settleMs: policy.settleMs,
      catalogEveryMs: policy.catalog.everyMs,
      releaseAbove: policy.release.above,
    },
    areWaitersIgnored: areIgnored,
    unserved: unserved.filter((one) => !areIgnored || one.host !== host),
    agents,
    lacksOwnAgent: !agents.some((agent) => agent.host === (host ?? agent.host)),
    hasMuteAgent: await hasMuteAgent(archive),
    space: await volume.dataSpace(),
    metaSpace: await volume.metaSpace(),
    targets,
    locks: await Promise.all(
      archive.targets.values().filter(({ locks }) => locks).map((t) => lockStatus(archive, t)),
    ),
    rehearsals: await lastRehearsals(archive),
    ...await uncopied(archive),
    waiters: (await survey(archive, await volume.waiters())).files.map(nameOf),
    writers: await heldWriters(archive),
    stageRequests,
    incompletePacks,
    unreadPacks,
    rules,
    flaws: policy.flaws ?? [],
    arePinsApplied: await arePinsApplied(archive),
    newestPoint,
    unrecordedSince: agents.length > 0 ? null : await unrecordedSince(archive, newestPoint),
    imports: importStatuses(imports, {
      ...safety,
      hasAllCopies: hasAllCopies && !presence?.problems.size,
      isSample: presence?.isSample,
    }),
    ...packs,
  };
}

export async function statusOf(copies: Copies, file: SurveyedFile): Promise<FileStatus> {
  const { info, rule } = file, stamp = stampForStaging(info), pieces = stamp?.pieces ?? [];
  const { level, copies: states } = await safetyOf(copies, file), origin = originOf(info);
  return {
    ino: info.ino,
    path: nameOf(file),
    size: info.size,
    data: info.offlineBlocks === 0
      ? "online"
      : info.onlineBlocks === 0
      ? "offline"
      : "partly offline",
    rules: rule?.rules ?? [],
    safety: level,
    copies: states,
    sha256: pieces[0]?.length === info.size ? pieces[0].sha256 : null,
    pieces,
    failure: failureOf(info),
    ...origin &&
      { source: (await new Imports(copies.archive).get(origin.import))?.name ?? "unknown" },
  };
}

/** Yields the status of each regular file among the inodes `roots` or below them. */
export async function* fileStatuses(archive: Archive, roots: readonly number[]) {
  for await (const { files, unreadable: [broken] } of surveyTrees(archive, roots)) {
    const copies = await Copies.of(archive);
    const infos = files.map(({ info }) => info);
    const pins = await hasPins(archive) ? await longestPins(archive, infos) : [];
    const holdersOf = await holdLookup(archive, infos);
    for (const [i, file] of files.entries()) {
      const pin = pins.at(i), holders = holdersOf(file.info);
      if (holders instanceof FsError) throw holders;
      const held = holders.length > 0 && { requests: holders.map(({ head }) => head.id) };
      yield { ...await statusOf(copies, file), ...pin && { pin }, ...held };
    }
    if (broken) {
      throw new FsError(broken.error.errno, `inode ${broken.ino}: ${broken.error.message}`);
    }
  }
}
