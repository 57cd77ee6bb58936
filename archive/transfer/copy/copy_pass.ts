/**
 * One copy pass. It copies the files in the queue of retries, then the changed files in the
 * data_seq index from the cursor on, and then imported files. Each queue gets one turn (turn.ts), so
 * that what users write never waits for weeks behind it.
 *
 * Invariant: the cursor passes only files that are stamped, queued, changed again or excluded.
 */

import type { InodeInfo, Position } from "../../../fs/live/volume.ts";
import { loadedAhead } from "../../base/ahead.ts";
import { isOutdated } from "../../base/env.ts";
import { isTargetFailure } from "../../base/errors.ts";
import { type JobResult, type Problem, problem } from "../../base/job_result.ts";
import type { Agent } from "../../agent.ts";
import { Dispatcher, type Due } from "../nodes/dispatcher.ts";
import type { Member } from "../nodes/member.ts";
import { askForCommits, awaitCommits } from "../../stored/state/barrier.ts";
import type { Archive } from "../../stored/state/home.ts";
import { changeAll, millisecondsOf } from "../../stored/state/inodes.ts";
import { awaitsItsImport } from "../../stored/state/origin.ts";
import { FOREVER, isBefore, TO_COPY } from "../../stored/state/queues.ts";
import { lastLook, noteChanges, oldestNote } from "./ages.ts";
import { copyChanging } from "./changing.ts";
import { Copier, type Interruptions } from "./copier.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { CopyCursor, copyCursor, rulesAppliedUpTo } from "../../stored/state/copy_cursor.ts";
import { copyImported } from "./imported.ts";
import { notePlaces } from "./moves.ts";
import { requeueMoved } from "./requeue.ts";
import { isSpaceAwaitedAnywhere, QueueTurn } from "./turn.ts";
import { failureOf, MAX_PAUSE_MS, uncopiedSince } from "../../stored/copies/retries.ts";
import {
  nameOf,
  noteRulesUsedFor,
  type Outcome,
  survey,
  type SurveyedFile,
} from "../../stored/copies/survey.ts";
import { InodeSet } from "../../stored/catalog/inode_set.ts";
import type { Pressure } from "../space/pressure.ts";

/**
 * Waits until the indexes contain all changes that any node has made up to now. If a node does not
 * commit in time, gives up and raises an alert. The command then does what it can, and fails.
 */
export async function catchUp(archive: Archive): Promise<void> {
  if (await awaitCommits(archive)) return;
  const line =
    "another node does not commit, so the latest changes are left out: run `scoutfs status`";
  archive.monitor.raise("commits", line);
}

export interface PassOptions {
  readonly settleMs: number;
  /** True if all failed files are retried now, even those whose next try is not due yet. */
  readonly retriesAll: boolean;
  /** Set when the keeper runs the pass and shares the work with the other agents. */
  readonly member?: Member;
  /**
   * The shortage of space on the data device. While `isHigh` is true, files are copied without
   * waiting for them to settle. While `isUrgent` is true, the pass also copies the files that are
   * written during the pass.
   */
  readonly pressure?: Pick<Pressure, "isHigh" | "isUrgent" | "hasWriters" | "lacksStagingRoom">;
}

export interface PassResult extends JobResult {
  /** Whether files remain that were changed within the last `settleMs`. */
  readonly hasUnsettled: boolean;
}

/** `run --once` has no `pressure`, and asks the volume. The keeper's copying waits for its lock. */
const interruptionsOf = (agent: Agent, { pressure }: PassOptions, team?: CopyTeam) => ({
  isCalledOff: team?.isCalledOff,
  isSpaceAwaited: () =>
    pressure ? pressure.hasWriters || pressure.lacksStagingRoom : isSpaceAwaitedAnywhere(agent),
} satisfies Interruptions);

export async function copyPass(agent: Agent, options: PassOptions): Promise<PassResult> {
  using _lock = await agent.spool.lock(`copy-${agent.id}`);
  const stamped = agent.progress.stampedFiles;
  for (;;) {
    const team = options.member && new CopyTeam(agent, options.member);
    const hasQueued = await copyPassed(agent, options, team);
    const { oldest, ...changed } = await copyChanged(agent, options, team);
    if (isOutdated(agent)) return { ...changed, progress: "more" };
    if (team?.isCalledOff()) continue;
    const imported = await copyImported(agent, logFailure(agent), {
      yieldsWhenFull: team !== undefined,
      isSpaceAwaited: interruptionsOf(agent, options).isSpaceAwaited,
    });
    const hasCopied = agent.progress.stampedFiles > stamped;
    const hasMore = imported.progress === "more" || hasCopied && hasQueued && team !== undefined;
    return {
      progress: hasMore ? "more" : hasCopied ? "some" : imported.progress,
      problems: [...changed.problems, ...imported.problems, ...await failingFiles(agent, oldest)],
      hasUnsettled: changed.hasUnsettled,
    };
  }
}

/**
 * Decides when the keeper abandons its pass and starts over: when the configuration changes, or
 * when the keeper began alone and another agent joins to help. Waiting for the current batch to end
 * could take days.
 */
class CopyTeam {
  readonly #wasAlone: boolean;
  #hasGrown = false;

  constructor(private readonly agent: Agent, readonly member: Member) {
    this.#wasAlone = !member.hasMovers;
  }

  readonly isCalledOff = (): boolean =>
    (this.#hasGrown ||= this.#wasAlone && this.member.hasMovers) || isOutdated(this.agent);
}

export const logFailure = ({ monitor }: Archive) => (outcome: Outcome): void => {
  if (outcome.result === "failed") monitor.logFailure("copy", outcome);
};

type IndexWalk = AsyncIterable<Position[]>;

/**
 * Wraps `walk` so that the agents first copy each batch as shared jobs, before the pass receives
 * the batch. Without a `team`, returns `walk` unchanged.
 */
function shared(
  agent: Agent,
  walk: IndexWalk,
  settleMs: number,
  team: CopyTeam | undefined,
): IndexWalk {
  const dueOf = async (entries: Position[]): Promise<Due> => {
    const committedSeq = await agent.volume.committedSeq();
    const needy = await needyOf(agent, (await survey(agent, entries)).files, committedSeq);
    const files = await settledOf(agent, needy.files, settleMs, committedSeq);
    const isLast = files.length < needy.files.length;
    return { files: await forOwnTargets(agent, files), committedSeq, isLast };
  };
  return team === undefined ? walk : new Dispatcher(agent, team.member).ahead(walk, dueOf);
}

/**
 * Leaves out the files whose rule names a target that another volume owns, so that they are not
 * given to other agents. If the catalog is on tape, those agents cannot detect that this volume is
 * a snapshot. Only the keeper can.
 */
async function forOwnTargets(
  { destinations }: Agent,
  files: SurveyedFile[],
): Promise<SurveyedFile[]> {
  const foreign = new Set<string>(), namesOf = ({ rule }: SurveyedFile) => rule?.copies ?? [];
  for (const name of new Set(files.flatMap(namesOf))) {
    if (isTargetFailure(await destinations.reach(name), "foreign")) foreign.add(name);
  }
  return files.filter((file) => !namesOf(file).some((name) => foreign.has(name)));
}

async function needyOf(agent: Agent, all: readonly SurveyedFile[], committedSeq: number) {
  const copies = await Copies.of(agent), files: SurveyedFile[] = [];
  for (const file of all) {
    if (file.info.dataSeq > committedSeq || awaitsItsImport(file.info)) continue;
    if (await copies.needsPacking(file)) files.push(file);
  }
  return { files, copies };
}

export const copyQueued = (agent: Agent, until: number): Promise<void> =>
  copyFromQueue(agent, until, () => true);

/**
 * Copies the queued files that have a stamp, have failed before, or that the copy passes have
 * already reached. Other queued files are left to `copyChanged`, which waits for them to settle.
 * Returns true if its turn has ended before the queue has.
 */
async function copyPassed(agent: Agent, options: PassOptions, team?: CopyTeam): Promise<boolean> {
  const until = options.retriesAll ? FOREVER : agent.clock.now();
  const appliedUpTo = await rulesAppliedUpTo(agent);
  const isDue = ({ info, stamp }: SurveyedFile) =>
    stamp !== null || failureOf(info) !== null ||
    isBefore({ seq: info.dataSeq, ino: info.ino }, appliedUpTo);
  const { isSpaceAwaited } = interruptionsOf(agent, options);
  const turn = new QueueTurn(agent, isSpaceAwaited, team !== undefined);
  const isCalledOff = () => team?.isCalledOff() || turn.check();
  await copyFromQueue(agent, until, isDue, team, { isCalledOff, isSpaceAwaited });
  return turn.isOver;
}

async function copyFromQueue(
  agent: Agent,
  until: number,
  isDue: (file: SurveyedFile) => boolean,
  team?: CopyTeam,
  interruptions?: Interruptions,
) {
  await requeueMoved(agent);
  const failed = new Set<number>(), log = logFailure(agent);
  await using copier = new Copier(agent, (outcome) => {
    // Remember the failed files, in order to skip them. A failed file is queued again with a later
    // time, so this walk would reach it a second time.
    if (outcome.reason !== null && until === FOREVER) failed.add(outcome.ino);
    log(outcome);
  }, interruptions);
  const walk = until === 0 || until === FOREVER
    ? TO_COPY.walk(agent.volume, until)
    : TO_COPY.due(agent.volume, until, MAX_PAUSE_MS);
  for await (const entries of shared(agent, walk, 0, team)) {
    const committedSeq = await agent.volume.committedSeq();
    const { files } = await survey(agent, entries.filter(({ ino }) => !failed.has(ino)));
    await copier.add(files.filter(isDue), await Copies.of(agent), committedSeq);
    if (copier.packs.areAllBlocked || await interruptions?.isCalledOff?.()) break;
  }
  await copier.packs.finish();
}

const oldestOf = (files: readonly SurveyedFile[]): number | null =>
  files.length === 0 ? null : Math.min(...files.map(({ info }) => uncopiedSince(info)));

const behind = (entries: readonly Position[]): Position => (
  { seq: entries.at(-1)!.seq, ino: entries.at(-1)!.ino + 1 }
);

/**
 * The longest time for which a pass keeps picking up newly written files. It then moves on, so that
 * retries and imports get their turn.
 */
const MOST_FOLLOWING_MS = 60_000;
/**
 * The time limit of `noteChanges` while writers wait for space, as a fraction of the time that the
 * pass took.
 */
const LOOK_SHARE = 1 / 4,
  /** `noteChanges` may always run for this long, however short the pass was. */
  LEAST_LOOK_MS = 1000;

/**
 * Yields the surveyed batches of the data_seq index, starting at `from`. Under urgent pressure it
 * continues with the files written meanwhile, so that the targets are not idle between two passes.
 */
async function* changedFrom(
  agent: Agent,
  from: Position,
  pressure: PassOptions["pressure"],
  wrapWalk: (walk: IndexWalk) => IndexWalk,
) {
  const { volume, clock } = agent, began = clock.monotonic();
  for (let hasMore = true; hasMore;) {
    if (pressure?.isHigh) await askForCommits(agent);
    hasMore = false;
    const committedSeq = await volume.committedSeq();
    const walk = wrapWalk(volume.walk("data_seq", from, committedSeq));
    for await (const [entries, found] of loadedAhead(walk, (entries) => survey(agent, entries))) {
      yield { entries, committedSeq, ...found };
      from = behind(entries);
      hasMore = pressure?.isUrgent === true && clock.monotonic() - began < MOST_FOLLOWING_MS;
    }
  }
}

async function copyChanged(agent: Agent, options: PassOptions, team?: CopyTeam) {
  const { volume, monitor, clock } = agent, { pressure } = options, began = clock.monotonic();
  const settleMs = pressure?.isHigh ? 0 : options.settleMs;
  await using cursor = new CopyCursor(agent, await copyCursor(agent));
  // The files that were given to the copier. If the walk lists one of them again, that file is
  // queued for the next pass, because its first copy may still be in an open pack.
  const taken = new InodeSet(), log = logFailure(agent);
  await using copier = new Copier(agent, (outcome) => {
    if (outcome.result === "later") taken.delete(outcome.ino);
    log(outcome);
  }, interruptionsOf(agent, options, team));
  const { packs } = copier, noted = await oldestNote(agent);
  if (team !== undefined) packs.deviceBytes = (await volume.dataSpace()).total;
  packs.isBesideLooks = team === undefined;
  let unsettled: SurveyedFile[] = [], oldest: number | null = null, trouble: string | null = null;
  async function* announced(walk: IndexWalk) {
    for await (const entries of shared(agent, walk, settleMs, team)) {
      await cursor.lookUpTo(behind(entries));
      yield entries;
    }
  }
  const batches = changedFrom(agent, cursor.saved, pressure, announced);
  for await (const { entries, committedSeq, files, above, unreadable: [broken] } of batches) {
    await notePlaces(agent, above);
    const { files: needy, copies } = await needyOf(agent, files, committedSeq);
    // Record which rules decided that the other files need no copy, since the cursor moves past
    // these files.
    await noteRulesUsedFor(agent, [...new Set(files).difference(new Set(needy))]);
    if (needy.length > 0 && (oldest === null || !cursor.isHeld)) {
      oldest = oldestOf(needy);
      monitor.since.oldestUncopied = Math.min(oldest!, noted ?? Infinity);
    }
    // Report an unreadable inode. It cannot be queued for a retry, so the code below holds the
    // cursor, and the next pass tries the inode again.
    if (broken) trouble ??= `cannot copy inode ${broken.ino}: ${broken.error.message}`;
    const settled = await settledOf(agent, needy, settleMs, committedSeq);
    packs.position = entries[0];
    const again = settled.filter(({ info }) => taken.has(info.ino));
    await changeAll(volume, again.map(({ info: { ino } }) => ({ ino, set: [TO_COPY.entry(0)] })));
    const fresh = settled.filter(({ info }) => !taken.has(info.ino));
    for (const { info } of fresh) taken.add(info.ino);
    await copier.add(fresh, copies, committedSeq);
    // Stop without advancing the cursor, because this batch may be incomplete.
    if (team?.isCalledOff()) break;
    unsettled = needy.slice(settled.length);
    packs.position = entries.find(({ ino }) => ino === unsettled[0]?.info.ino) ?? behind(entries);
    await cursor.moveTo(broken ? null : packs.stampedUpTo);
    if (unsettled.length > 0 || packs.areAllBlocked) break;
  }
  await packs.finish();
  await cursor.moveTo(packs.stampedUpTo);
  if (!cursor.isHeld) oldest = oldestOf(unsettled);
  await copyChanging(agent, logFailure(agent));
  // Limit the time for `noteChanges` while writers wait for space. If a program on another node
  // keeps writing, that call can run for minutes, during which nothing is copied or freed.
  const copiedAt = clock.monotonic(),
    mostMs = Math.max(LEAST_LOOK_MS, LOOK_SHARE * (copiedAt - began));
  const mayCopy = () => pressure?.hasWriters === true && !packs.areAllBlocked;
  // Call `noteChanges` less often while space is short. The next pass follows at once, and copies
  // the files that `noteChanges` would queue.
  const sinceLookMs = pressure?.isHigh && !cursor.isHeld
    ? clock.now() - (await lastLook(agent)).at
    : Infinity;
  if (Math.abs(sinceLookMs) >= Math.min(MOST_FOLLOWING_MS, agent.policy.copyWithinMs / 10)) {
    await noteChanges(agent, () => mayCopy() && clock.monotonic() - copiedAt > mostMs);
  }
  const times = [oldest, await oldestNote(agent)].filter((time) => time !== null);
  monitor.since.oldestUncopied = oldest = times.length > 0 ? Math.min(...times) : null;
  const problems = trouble === null ? [] : [problem("reading inodes", "file", trouble)];
  return { hasUnsettled: unsettled.length > 0, oldest, problems };
}

/**
 * Returns the files before the first one that was changed within the last `settleMs`. The test uses
 * ctime, which chmod or a jump of the clock can keep recent. To limit how long such a file delays
 * the others, `copy.mark` stores a time and a sequence number. Once that time is `settleMs` ago,
 * all files up to that number count as settled.
 */
async function settledOf(archive: Archive, files: SurveyedFile[], settleMs: number, seq: number) {
  if (settleMs === 0 || files.length === 0) return files;
  const now = archive.clock.now(), mark = await archive.home.get("copy.mark");
  const isMarked = (info: InodeInfo) => mark !== null && info.dataSeq <= mark.seq;
  const first = files.findIndex(({ info }) =>
    now - millisecondsOf(info.ctime) < settleMs &&
    !(isMarked(info) && Math.abs(now - mark!.at) >= settleMs)
  );
  if (first < 0) return files;
  if (!isMarked(files[first].info)) await archive.home.set("copy.mark", { at: now, seq });
  return files.slice(0, first);
}

/**
 * Reports a problem if queued files have failed to be copied. `oldest` is the time of the earliest
 * uncopied change among the other files.
 */
async function failingFiles(archive: Archive, oldest: number | null): Promise<Problem[]> {
  const { monitor, volume } = archive;
  for await (const entries of TO_COPY.walk(volume, FOREVER, { seq: 1, ino: 0 })) {
    const failing = (await survey(archive, entries)).files.filter(({ info }) => failureOf(info));
    if (failing.length === 0) break;
    const times = failing.map(({ info }) => failureOf(info)!.since);
    monitor.since.oldestUncopied = Math.min(oldest ?? Infinity, ...times);
    const line = `files cannot be copied, such as ${
      nameOf(failing[0])
    }: see \`scoutfs archive status\``;
    return [problem("copying files", "file", line)];
  }
  return [];
}
