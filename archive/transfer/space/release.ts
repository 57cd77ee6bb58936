/**
 * Releases files: frees the space of the files in which obstacle.ts finds no obstacle. Commands
 * call `releaseBatch`, the agent calls `releaseForSpace`, and the staging of a large file calls
 * `releaseAround`. Normally each file's inode is read once and changed once, and a batch takes one
 * commit.
 *
 * Invariants:
 * - A file is released only after the most thorough check (the `Evidence` level `data` in
 *   obstacle.ts), and only in the version that was checked.
 * - An unforced release spares a file that was opened for writing after its check. The volume
 *   checks this as it releases. The exception is `releaseAround`, which can release parts of a
 *   partly offline file for the file's own reader.
 * - An unforced release spares a file on which a stage request has put a hold since the inode was
 *   read. The volume checks this too, because the request may find the file online and finish
 *   before the release happens.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { EAGAIN, EBUSY, EEXIST, ENOENT, ENOSPC, ESTALE } from "../../../format/errno.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import type { Range, Volume } from "../../../fs/live/volume.ts";
import { type Agent, renewedAgent } from "../../agent.ts";
import { timeText } from "../../base/policy/times.ts";
import {
  type Outcome,
  outcome,
  survey,
  type SurveyedFile,
  type TellOutcome,
  unreadableOutcome,
} from "../../stored/copies/survey.ts";
import { endOf } from "../../stored/pack/sparse_map.ts";
import { REPAIR_ADVICE } from "../../stored/state/damage.ts";
import { changeOne, describeOne } from "../../stored/state/inodes.ts";
import { HELD_NAMES, heldEntries } from "../../stored/state/pins.ts";
import { FOREVER, HELD, RELEASABLE } from "../../stored/state/queues.ts";
import { knownHolds } from "../../stored/state/requests.ts";
import { ElsewhereTarget } from "../../base/elsewhere.ts";
import { blocksOf, without } from "../read/compare.ts";
import {
  canBeWritten,
  headOf,
  type Obstacle,
  type Purpose,
  ReleaseCheck,
  spaceOf,
} from "./obstacle.ts";
import { STAGED } from "./rereads.ts";

/** A group of files ends once this much of their data must be read from their copies. */
export const GROUP_BYTES = 1 << 30;

/** Returns what a command reports about a file that has this obstacle. */
function outcomeOf(check: ReleaseCheck, file: SurveyedFile, obstacle: Obstacle): Outcome {
  const { zone, targets } = check.agent;
  switch (obstacle.kind) {
    case "nothing to free":
      return outcome(file, "already");
    case "rule has no copies":
      return outcome(file, "excluded", "no rule asks for a copy");
    case "rule keeps it":
      return outcome(file, "excluded", "its rule has release = false (see --force)");
    case "agent needs it":
      return outcome(file, "excluded", "the agent needs it in order to stage");
    case "agent files unknown": {
      const { errno, message } = obstacle.error;
      return outcome(file, errno === EAGAIN ? "later" : "failed", message);
    }
    case "damaged":
      return outcome(file, "excluded", `it is damaged: ${REPAIR_ADVICE}`);
    case "pinned":
    case "held": {
      const { until, isHold, id } = obstacle.pin;
      const end = until < FOREVER ? ` until ${timeText(until, zone)}` : "";
      const wish = isHold ? `request ${id} holds it` : `it is pinned${end}`;
      return outcome(file, "excluded", `${wish} (see --force)`);
    }
    case "open for writing":
      return {
        ...outcome(file, "excluded", "it is open for writing (see --force)"),
        isOpenForWriting: true,
      };
    case "being written":
    case "being staged":
      return outcome(file, "later", `it is ${obstacle.kind}`);
    case "being moved":
      return outcome(file, "later", "its directory is being moved");
    case "rule in doubt":
      return outcome(
        file,
        check.purpose === "automatic" ? "excluded" : "failed",
        obstacle.flaw.message,
      );
    case "pins unreadable":
      if (obstacle.error.errno === EAGAIN) return outcome(file, "later", obstacle.error.message);
      return outcome(file, "failed", `its pins cannot be read: ${obstacle.error.message}`);
    case "records unreadable":
      return outcome(file, "failed", `its copies cannot be checked: ${obstacle.error.message}`);
    case "unreachable": {
      // A command would wait in vain if only another host has the target's drives. For the agent
      // that is no failure, since the agent on that host releases the file.
      const isElsewhere = targets.get(obstacle.targets[0]) instanceof ElsewhereTarget;
      const fails = isElsewhere && check.purpose !== "automatic";
      return outcome(file, fails ? "failed" : "later", obstacle.reason);
    }
    case "lacks copy":
      return outcome(file, "later", obstacle.reason);
  }
}

/** Returns the file as if its rule kept none of its first bytes online. */
const withoutHead = (file: SurveyedFile): SurveyedFile => (
  { ...file, rule: file.rule && { ...file.rule, keepOnline: 0 } }
);

/** Releases the files that a command has named, and reports each. Returns the bytes freed. */
export function releaseBatch(
  agent: Agent,
  named: readonly SurveyedFile[],
  tell: TellOutcome,
  { dryRun = false, force = false } = {},
): Promise<number> {
  const files = force ? named.map(withoutHead) : named;
  const check = new ReleaseCheck(agent, files, force ? "forced" : "requested");
  return checkAndRelease(check, files, tell, { enough: Infinity, dryRun });
}

/**
 * Releases files of the check's batch in the order given, until `enough` bytes are freed. Logs the
 * failures, and returns the bytes freed.
 */
export function releaseForSpace(
  check: ReleaseCheck,
  files: readonly SurveyedFile[],
  enough: number,
): Promise<number> {
  const log: TellOutcome = (outcome) => {
    if (outcome.result === "failed") check.agent.monitor.logFailure("release", outcome);
  };
  return checkAndRelease(check, files, log, { enough, dryRun: false });
}

/**
 * Works through `files` in groups. Reading their copies can take hours, so each group's space is
 * freed before the next group is read, and all files are examined anew after each reading.
 */
async function checkAndRelease(
  check: ReleaseCheck,
  files: readonly SurveyedFile[],
  tell: TellOutcome,
  { enough, dryRun }: { enough: number; dryRun: boolean },
): Promise<number> {
  let freed = 0, rest = files.toReversed();
  while (rest.length > 0 && freed < enough) {
    let { group, unread } = await takeGroup(check, rest, tell, enough - freed);
    if (!dryRun && unread.length > 0) {
      await (await check.rereads()).read(unread);
      const agent = renewedAgent(check.agent), { purpose } = check;
      group = await surveyAgain(agent, group, purpose, tell);
      rest = await surveyAgain(agent, rest, purpose, tell);
      check = new ReleaseCheck(agent, [...group, ...rest], purpose, check.readResults);
    }
    freed += await releaseGroup(check, group, tell, dryRun);
  }
  return freed;
}

/** Returns the files as they are now, in the same order. Reports those that cannot be read. */
async function surveyAgain(
  agent: Agent,
  before: readonly SurveyedFile[],
  purpose: Purpose,
  tell: TellOutcome,
): Promise<SurveyedFile[]> {
  const { files, unreadable } = await survey(agent, before.map(({ info }) => info));
  for (const inode of unreadable) tell(unreadableOutcome(inode));
  const now = new Map(files.map((file) => [file.info.ino, file]));
  const found = before.flatMap(({ info }) => now.get(info.ino) ?? []);
  return purpose === "forced" ? found.map(withoutHead) : found;
}

/**
 * Takes files from the end of `rest`, and reports those with an obstacle that shows without reading
 * a copy. Returns the others, and those among them whose copies must be read first.
 */
async function takeGroup(
  check: ReleaseCheck,
  rest: SurveyedFile[],
  tell: TellOutcome,
  enough: number,
) {
  const group: SurveyedFile[] = [], unread: SurveyedFile[] = [], rereads = await check.rereads();
  for (let bytes = 0, toRead = 0; rest.length > 0 && bytes < enough && toRead < GROUP_BYTES;) {
    const file = rest.pop()!, obstacle = await check.obstacleTo(file, "targets");
    if (obstacle !== null) {
      tell(outcomeOf(check, file, obstacle));
      continue;
    }
    group.push(file);
    bytes += spaceOf(file);
    if ((await rereads.unreadPieces(file)).length === 0) continue;
    unread.push(file);
    toRead += spaceOf(file);
  }
  return { group, unread };
}

async function releaseGroup(
  check: ReleaseCheck,
  files: readonly SurveyedFile[],
  tell: TellOutcome,
  dryRun: boolean,
): Promise<number> {
  const { agent } = check, chosen: SurveyedFile[] = [];
  let bytes = 0;
  for (const file of files) {
    const obstacle = dryRun ? null : await check.obstacleTo(file, "data");
    if (obstacle !== null) tell(outcomeOf(check, file, obstacle));
    else bytes += spaceOf(chosen[chosen.length] = file);
  }
  const failures = dryRun || chosen.length === 0 ? [] : await release(check, chosen);
  chosen.forEach((file, i) => {
    const failure = failures[i];
    if (!failure) {
      agent.monitor.done.released.files++;
      return tell(outcome(file, "done"));
    }
    bytes -= spaceOf(file);
    if (failure.errno === ESTALE) tell(outcome(file, "later", "it is being changed"));
    else if (failure.errno === EBUSY) tell(outcomeOf(check, file, { kind: "open for writing" }));
    else if (failure.errno === EEXIST) tell(outcome(file, "later", "it has just been requested"));
    else if (failure.errno !== ENOENT) tell(outcome(file, "failed", failure.message));
  });
  countFreed(agent, bytes);
  return bytes;
}

function countFreed({ monitor, progress }: Agent, bytes: number): void {
  monitor.done.released.bytes += bytes;
  progress.releasedBytes += bytes;
}

/**
 * Releases the files, and returns each file's error or null. A stamp is committed no later than its
 * file's release, because both changes are under the file's lock.
 */
async function release(
  check: ReleaseCheck,
  files: readonly SurveyedFile[],
): Promise<(FsError | null)[]> {
  const { volume } = check.agent, isUnforced = check.purpose !== "forced";
  const pinsOfFiles = await Promise.all(files.map((file) => check.pinsOver(file)));
  const failures = await volume.change(files.map((file, i) => {
    const { ino, dataVersion, size } = file.info, remove = RELEASABLE.entriesOf(file.info);
    const guards = isUnforced && { sparesWriters: true, unlessAdded: knownHolds(file.info) };
    if (headOf(file).length > 0) {
      const range = without([blocksOf({ offset: 0, bytes: size })], [headOf(file)]).at(0);
      // Also ask to free the blocks past the end of the file. The volume does that unasked only if
      // no online block is left.
      const freeBehindEnd = volume.canFreeBehindEnd;
      return {
        ino,
        ...guards,
        ...range && { release: dataVersion, range },
        freeBehindEnd,
        remove,
      };
    }
    if (file.info.xattrs.has(STAGED)) remove.push(STAGED);
    // Record that the file needs no staging for its current pins. Otherwise the keeper would stage
    // a pinned file again at once.
    const pins = pinsOfFiles[i], isUnpinned = !(pins instanceof FsError) && pins.length === 0;
    const ids = pins instanceof FsError ? [] : pins.flatMap(({ id, isHold }) => isHold ? [] : id);
    // If no pin covers the file any more, remove its record of earlier pins, so that the file is
    // staged if it comes under such a pin again.
    if (isUnpinned && HELD.has(file.info)) remove.push(...HELD_NAMES);
    const set = ids.length > 0 ? heldEntries(ids) : [];
    return { ino, ...guards, release: dataVersion, set, remove };
  }));
  await volume.sync();
  if (!failures.some((e) => e?.errno === ENOSPC)) return failures;
  // After ENOSPC, check which files were released all the same. On a full metadata device the
  // release itself works, and only removing the queue entry fails.
  const infos = await volume.describe(files.map(({ info }) => info.ino));
  return infos.map((info, i) =>
    info instanceof FsError || spaceOf({ ...files[i], info }) > 0 ? failures[i] : null
  );
}

/**
 * Releases all of the file except the sorted ranges `kept`. Throws ESTALE if the file has changed,
 * and EEXIST if a stage request has put a new hold on it. With `sparesWriters`, throws EBUSY if the
 * file is open for writing.
 */
async function releaseExcept(
  volume: Volume,
  { info }: SurveyedFile,
  kept: readonly Range[],
  sparesWriters: boolean,
) {
  await using open = await volume.open(info.ino);
  if (await open.version() !== info.dataVersion) throw new FsError(ESTALE, "it was changed");
  const guards = { sparesWriters, unlessAdded: knownHolds(info) };
  for (const range of without([blocksOf({ offset: 0, bytes: info.size })], kept)) {
    await changeOne(volume, { ino: info.ino, ...guards, release: info.dataVersion, range });
  }
}

/** Whether `fallocate` may have reserved blocks in the file's holes or past the file's end. */
async function hasReservation(
  { volume }: Agent,
  { info: { ino } }: SurveyedFile,
): Promise<boolean> {
  const [now] = await volume.measure([ino]);
  if (now instanceof FsError) return true;
  const hasHoles = (now.onlineBlocks + now.offlineBlocks) * SM_SIZE < now.size;
  return now.allocation.behindEnd > 0 || (hasHoles && now.allocation.unwritten > 0);
}

export const isOpenForWriting = async (agent: Agent, file: SurveyedFile): Promise<boolean> =>
  (await agent.volume.openForWriting([file.info.ino])).size > 0;

const KEEPS_ONLINE: readonly (Obstacle["kind"] | undefined)[] = [
  "rule has no copies",
  "rule keeps it",
  "rule in doubt",
  "agent needs it",
  "agent files unknown",
  "pinned",
  "held",
  "pins unreadable",
  "open for writing",
];

/** Whether the file's rule, a pin or a writer forbids releasing parts of the file. */
export async function isKeptOnline(agent: Agent, file: SurveyedFile): Promise<boolean> {
  const check = new ReleaseCheck(agent, [file], "for its reader");
  return KEEPS_ONLINE.includes((await check.obstacleTo(file, "inode"))?.kind);
}

/**
 * Releases a file that is being read, except for the range `kept`. Does nothing unless the file
 * qualifies for an automatic release. Returns whether any space was freed.
 */
export async function releaseAround(
  agent: Agent,
  file: SurveyedFile,
  kept: Range,
): Promise<boolean> {
  const { volume } = agent, { info } = file;
  const check = new ReleaseCheck(agent, [file], "for its reader");
  if (await check.obstacleTo(file, "data") !== null) return false;
  const head = headOf(file), offset = Math.max(kept.offset, head.length);
  const rest = offset < endOf(kept) ? [{ offset, length: endOf(kept) - offset }] : [];
  const sparesWriters = canBeWritten(file) || await hasReservation(agent, file);
  await releaseExcept(volume, file, [head, ...rest], sparesWriters)
    .catch(nullFor(EBUSY, EEXIST));
  await volume.sync();
  const freed = info.onlineBlocks - (await describeOne(volume, info.ino)).onlineBlocks;
  countFreed(agent, Math.max(0, freed) * SM_SIZE);
  return freed > 0;
}
