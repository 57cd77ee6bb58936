/**
 * The keeper's background verification. Reads the copies that have not been read for
 * `verify.every`, pausing so as not to exceed the rate of their lane (verify_pace.ts). It only
 * records which copies are bad, and the agent's repair job (repair.ts) replaces them.
 *
 * The tallies of the records (state/tally.ts) serve as the queue. Only one batch of records, or the
 * records of one cartridge, are in memory at a time.
 */

import { FsError } from "../../../fs/io/errors.ts";
import { type Problem, problem } from "../../base/job_result.ts";
import type { Monitor } from "../../base/monitor.ts";
import type { Agent } from "../../agent.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { verifyCopy } from "../../stored/copies/copy_checks.ts";
import { newestPointTime } from "../../stored/points/point.ts";
import { isOutdated } from "../../base/env.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import { SKEW_MS } from "../../stored/state/clock.ts";
import { type Copy, type PackRecord, recordOf, storedAt } from "../../stored/state/pack_records.ts";
import { oldestFirst, talliedGroups } from "../../stored/state/tally.ts";
import type { Term } from "../../stored/state/term.ts";
import { tapesOf } from "../../base/media.ts";
import { unlessJustFailed } from "./failed_passes.ts";
import { followChanges, retally } from "./following.ts";
import {
  describedInTurn,
  type GroupSum,
  type Medium,
  Tallier,
  Tallies,
} from "../../stored/copies/media.ts";
import { type Lane, laneOf } from "../../stored/copies/verify_pace.ts";
import { repairCatalog } from "./repair_catalog.ts";
import { reconcileAll } from "./reconcile.ts";

/**
 * A bad copy is read again after at most this time, because the fault may have been in the path to
 * it, and not in the copy.
 */
const BAD_AGAIN_MS = 7 * DAY_MS;
/** Long pauses are split into sleeps of this length, so that the keeper can stop promptly. */
const LONGEST_SLEEP_MS = 1000;
const LOOK_AROUND_MS = 3_600_000;
const CATALOG = "verifying the catalog";
const NO_GOOD_COPY = "packs without a good copy";

const isOlder = (at: number, ms: number, now: number) => at <= now - ms || at > now + SKEW_MS;

/** Returns the interval between two reads of a copy in this state. */
const pauseOf = ({ policy: { verify: { everyMs } } }: Agent, state: Copy["state"]): number =>
  Math.min(everyMs, state === "bad" ? BAD_AGAIN_MS : everyMs);

/** Brings the tallies up to date, and returns a reader for them. */
async function currentTallies(agent: Agent, isWanted?: (record: PackRecord) => boolean) {
  await agent.volume.sync();
  await followChanges(agent, { isThorough: true });
  return new Tallies(await Tallier.of(agent), isWanted);
}

const isDue = (agent: Agent, { state, at }: Pick<Copy, "state" | "at">, now: number): boolean =>
  at <= now - pauseOf(agent, state) || at > agent.clock.now() + SKEW_MS;

/**
 * Yields the records of the packs whose copies in these tally groups were due for verification at
 * `now`. Within each group, the copy that has gone unread for longest comes first.
 */
async function* dueIn(agent: Agent, groups: readonly GroupSum[], now: number) {
  const { volume, clock } = agent;
  for (const { number, state, targetId } of groups) {
    // The second range finds copies whose last read is dated in the future, by a clock that was
    // ahead.
    for (
      const [from, to] of [[0, now - pauseOf(agent, state)], [clock.now() + SKEW_MS, Infinity]]
    ) {
      for await (const info of describedInTurn(volume, oldestFirst(volume, number, from, to))) {
        const record = recordOf(info), copy = record?.copies.get(targetId);
        if (copy?.state === state && isDue(agent, copy, now)) yield record!;
      }
    }
  }
}

/**
 * Returns the records of the packs on one cartridge, in the order in which their copies were
 * written. `groups` are that cartridge's tally groups. `only` selects either all packs, or those
 * that are due for verification.
 */
async function onCartridge(agent: Agent, groups: readonly GroupSum[], only: "due" | "all") {
  const { volume, clock } = agent, found = new Map<string, PackRecord>();
  const tallies = new Tallies(await Tallier.of(agent));
  const copyOf = ({ copies }: PackRecord) => copies.get(groups[0].targetId)!;
  for (const { number } of groups) {
    for await (const info of describedInTurn(volume, oldestFirst(volume, number))) {
      const record = await tallies.see(info);
      if (!record || !talliedGroups(info).some((group) => group.number === number)) continue;
      if (only === "all" || isDue(agent, copyOf(record), clock.now())) found.set(record.id, record);
    }
  }
  // Update the tallies of the packs that have moved to another cartridge. These packs are verified
  // later, with that cartridge.
  await retally(agent, [...tallies.outdated]);
  return [...found.values()].sort((a, b) => storedAt(copyOf(a)) - storedAt(copyOf(b)));
}

/**
 * The current problems. A run can take years, so each alert is raised and cleared immediately, not
 * at the end of the run.
 */
class Problems {
  readonly #bySubject = new Map<string, Problem>();

  constructor(private readonly monitor: Monitor) {}

  get all(): Problem[] {
    return [...this.#bySubject.values()];
  }

  add(found: Problem): void {
    this.#bySubject.set(found.subject, found);
    this.monitor.show(found);
  }

  end(subject: string): void {
    this.#bySubject.delete(subject);
    this.monitor.clear(subject);
  }
}

/**
 * Verifies the copies that are due on the targets of one lane. The keeper may call this at any
 * time. The lane `limited` also runs the checks that concern no single target.
 */
export async function verifyDue(
  agent: Agent,
  term?: Term,
  lane: Lane = "limited",
): Promise<Problem[]> {
  const { clock, policy } = agent, problems = new Problems(agent.monitor);
  if (policy.verify.bytesPerSecond === 0) return [];
  if (lane === "self-paced" && !policy.verify.selfPaced?.size) return [];
  const all = await (await currentTallies(agent)).media(), now = clock.now();
  const { media, bytesPerSecond } = laneOf(agent, lane, all);
  const look = async () => void (lane === "limited" && await lookAround(agent, problems));
  const hasDue = ({ state, oldest, newest }: GroupSum) =>
    [oldest, newest].some((at) => isDue(agent, { state, at }, now));
  const oldest = ({ groups }: Medium) => Math.min(...groups.map((group) => group.oldest));
  // Reading all due packs can take years, so run the other checks (`lookAround`) hourly in between.
  let lookedAt = clock.monotonic();
  const betweenPacks = async () => {
    await term?.require();
    if (clock.monotonic() - lookedAt < LOOK_AROUND_MS) return;
    lookedAt = clock.monotonic();
    await look();
  };
  for (const medium of media.sort((a, b) => oldest(a) - oldest(b))) {
    if (isOutdated(agent)) return problems.all;
    const { barcode } = medium, target = agent.targets.get(medium.target)!;
    // Skip bad copies in cold storage. Only their size can be checked, which cannot show that they
    // are good.
    const readable = medium.groups.filter(({ state }) => !target.isCold || state === "verified");
    const due = readable.filter(hasDue).sort((a, b) => a.oldest - b.oldest);
    if (due.length === 0) {
      // Clear any earlier problem: a command may have read or reclaimed the copy that failed here.
      problems.end(subjectOf(medium));
      continue;
    }
    // Skip a cartridge outside the library, because waiting for an operator would stop the copying.
    // `status` shows how long it has gone unread.
    if (barcode !== null && await tapesOf(target)?.isAtHand(barcode) === false) continue;
    // If a verified copy on a cartridge is due, read all the cartridge's packs, so that they next
    // fall due together.
    const isWhole = due.some(({ state }) => state === "verified");
    const records = barcode === null
      ? dueIn(agent, due, now)
      : await onCartridge(agent, readable, isWhole ? "all" : "due");
    await verifyMedium(agent, medium, records, { betweenPacks, bytesPerSecond }, problems);
  }
  await look();
  return problems.all;
}

async function lookAround(agent: Agent, problems: Problems): Promise<void> {
  const { home, clock, policy } = agent, now = clock.now();
  await watchLosses(agent, problems);
  const at = await home.get("verify.catalog");
  if (at !== null && !isOlder(at, policy.verify.everyMs, now)) return;
  if (await newestPointTime(agent) === null) return;
  try {
    if (at !== null) {
      await unlessJustFailed(agent, "verify.failed", async () => {
        for (const name of policy.catalog.targets) await repairCatalog(agent, name);
        await reconcileAll(agent);
      });
    }
    await home.set("verify.catalog", now);
    problems.end(CATALOG);
  } catch (e) {
    problems.add(
      problem(CATALOG, "target", `cannot verify the catalog: ${rethrowIfFatal(e).message}`),
    );
  }
}

const subjectOf = ({ target, barcode }: Medium): string => `verifying ${barcode ?? target}`;

async function verifyMedium(
  agent: Agent,
  medium: Medium,
  due: Iterable<PackRecord> | AsyncIterable<PackRecord>,
  { betweenPacks, bytesPerSecond }: { betweenPacks(): Promise<void>; bytesPerSecond: number },
  problems: Problems,
) {
  const { target, barcode } = medium, { isCold } = agent.targets.get(target)!;
  const subject = subjectOf(medium);
  let owed = 0, failures = 0, bySize = 0;
  for await (const { id, size } of due) {
    // Stop when the configuration changes, except on a cartridge, which would have to be read from
    // its beginning again.
    if (barcode === null && isOutdated(agent)) return;
    await betweenPacks();
    let isRead = !isCold;
    try {
      if (await verifyRecorded(agent, target, id) === "size") {
        isRead = false;
        bySize++;
      }
    } catch (e) {
      problems.add(
        problem(
          subject,
          "target",
          `cannot verify ${barcode ?? target}: ${rethrowIfFatal(e).message}`,
        ),
      );
      failures++;
      // Continue after an unreadable copy, unless it is on a cartridge or the target is
      // unreachable.
      if (barcode !== null || await agent.destinations.reach(target) instanceof FsError) break;
    }
    owed += isRead ? size : 0;
    // Do not pause within a cartridge, because a tape drive must keep streaming.
    if (barcode === null) owed = await rest(agent, 1000 * owed / bytesPerSecond);
  }
  if (bySize > 0 && !isCold) {
    agent.monitor.log(
      `target ${target}: copies that have become cold, checked by size only: ${bySize}`,
    );
  }
  if (failures === 0) problems.end(subject);
  await rest(agent, 1000 * owed / bytesPerSecond);
}

/**
 * Verifies the pack's recorded copy on one target. Returns how it was checked, or the damage found,
 * or null if the record lists no copy there any more.
 */
async function verifyRecorded(agent: Agent, name: string, id: string) {
  const copies = await Copies.of(agent), record = await copies.records.get(id);
  const [location] = copies.locationsOn([name], record);
  return location ? await verifyCopy(copies, record!, location) : null;
}

async function rest(agent: Agent, ms: number): Promise<0> {
  for (; ms > 0; ms -= LONGEST_SLEEP_MS) {
    if (isOutdated(agent)) break;
    await agent.clock.sleep(Math.min(Math.ceil(ms), LONGEST_SLEEP_MS));
  }
  return 0;
}

async function watchLosses(agent: Agent, problems: Problems): Promise<void> {
  // Ignore a pack that held no earlier or deleted versions. All its files are in other packs by
  // now, or have their own alert.
  const isLost = ({ copies, hadHistory }: PackRecord) =>
    hadHistory !== false && copies.size > 0 &&
    !copies.values().some(({ state }) => state === "verified");
  const [lost] = await (await currentTallies(agent, isLost)).kinds();
  if (lost === undefined) return problems.end(NO_GOOD_COPY);
  const line = `pack ${lost.sample.id} has no good copy: run \`scoutfs archive verify\``;
  problems.add(problem(NO_GOOD_COPY, "pack", line));
}
