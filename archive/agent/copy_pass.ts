/**
 * One pass over what is to be copied: the queue of retries, then the data_seq index from the cursor.
 *
 * Invariant: the cursor passes only files that are stamped, queued, changed again or excluded.
 */

import type { InodeInfo, Position } from "../../fs/live/volume.ts";
import { loadedAhead } from "../ahead.ts";
import type { Archive } from "../state/home.ts";
import { describeOne, millisecondsOf } from "../state/inodes.ts";
import { FOREVER, TO_COPY } from "../state/queues.ts";
import { Copier } from "./copier.ts";
import { Copies } from "./copies.ts";
import { copyCursor, Cursor } from "./cursor.ts";
import type { Agent } from "./destinations.ts";
import { notePlaces } from "./moves.ts";
import { requeueMoved } from "./requeue.ts";
import { failureOf, uncopiedSince } from "./retries.ts";
import { nameOf, type Outcome, type Subject, survey } from "./survey.ts";

/** Nodes of the reference commit only by themselves, every ten seconds. */
const CATCH_UP_TRIES = 150;
const CATCH_UP_MS = 200;

/** At the time `at`, all up to `seq` had been written. */
interface Mark {
  readonly at: number;
  readonly seq: number;
}

/** Waits until the indexes have what any node has changed up to now. */
export async function catchUp({ home, volume, clock, monitor }: Archive): Promise<void> {
  // A transaction that begins now is younger than all that are open.
  for (const round of [0, 1]) {
    await home.set("copy.tick", round);
    await volume.sync();
  }
  const { metaSeq } = await describeOne(volume, home.stateIno);
  for (let tries = 0; await volume.committedSeq() < metaSeq; tries++) {
    if (tries === CATCH_UP_TRIES) {
      return monitor.log("warning: another node does not commit: the latest changes are left out");
    }
    // A walk that begins has the other nodes commit.
    if (tries === 0) {
      await Array.fromAsync(volume.walk("meta_seq", { seq: metaSeq, ino: 0 }, FOREVER));
    } else await clock.sleep(CATCH_UP_MS);
  }
}

export interface PassOptions {
  readonly settleMs: number;
  /** Files that failed are tried whether or not their pause is over. */
  readonly retriesAll: boolean;
}

/** Returns whether files are left that have not settled. */
export async function copyPass(agent: Agent, options: PassOptions): Promise<boolean> {
  using _lock = await agent.spool.lock(`copy-${agent.id}`);
  await copyQueued(agent, options.retriesAll ? FOREVER : agent.clock.now());
  const hasUnsettled = await copyChanged(agent, options.settleMs);
  await watchFailures(agent);
  return hasUnsettled;
}

const logFailure = ({ monitor }: Archive) => ({ result, path, reason }: Outcome): void => {
  if (result === "failed") monitor.log(`error: cannot copy ${path}: ${reason}`);
};

export async function copyQueued(agent: Agent, until: number): Promise<void> {
  await requeueMoved(agent);
  const failed = new Set<number>(), log = logFailure(agent);
  await using copier = new Copier(agent, (outcome) => {
    // Those that fail are queued again, ahead of this walk.
    if (outcome.reason !== null && until === FOREVER) failed.add(outcome.ino);
    log(outcome);
  });
  for await (const entries of TO_COPY.walk(agent.volume, until)) {
    const committedSeq = await agent.volume.committedSeq();
    const { files } = await survey(agent, entries.filter(({ ino }) => !failed.has(ino)));
    await copier.add(files, await Copies.of(agent), committedSeq);
    if (copier.packs.areAllBlocked) break;
  }
  await copier.packs.finish();
}

const oldestOf = (files: readonly Subject[]): number | null =>
  files.length === 0 ? null : Math.min(...files.map(({ info }) => uncopiedSince(info)));

const behind = (entries: readonly Position[]): Position => (
  { seq: entries.at(-1)!.seq, ino: entries.at(-1)!.ino + 1 }
);

async function copyChanged(agent: Agent, settleMs: number): Promise<boolean> {
  const { volume, monitor } = agent, committedSeq = await volume.committedSeq();
  const cursor = new Cursor(agent, await copyCursor(agent));
  await using copier = new Copier(agent, logFailure(agent));
  const { packs } = copier;
  let unsettled: Subject[] = [], oldest: number | null = null, trouble: string | null = null;
  const walk = volume.walk("data_seq", cursor.saved, committedSeq);
  const look = (entries: Position[]) =>
    cursor.lookUpTo(behind(entries)).then(() => survey(agent, entries));
  for await (const [entries, { files, above, unreadable: [broken] }] of loadedAhead(walk, look)) {
    await notePlaces(agent, above);
    const copies = await Copies.of(agent), needy: Subject[] = [];
    for (const file of files) {
      if (file.info.dataSeq <= committedSeq && await copies.needsPacking(file)) needy.push(file);
    }
    if (needy.length > 0 && (oldest === null || !cursor.isHeld)) {
      monitor.since.oldestUncopied = oldest = oldestOf(needy);
    }
    // It cannot be queued either: the next pass comes by again.
    if (broken) trouble ??= `cannot copy inode ${broken.ino}: ${broken.error.message}`;
    const settled = await settledOf(agent, needy, settleMs, committedSeq);
    packs.position = entries[0];
    await copier.add(settled, copies, committedSeq);
    unsettled = needy.slice(settled.length);
    packs.position = entries.find(({ ino }) => ino === unsettled[0]?.info.ino) ?? behind(entries);
    await cursor.moveTo(broken ? null : packs.stampedUpTo);
    if (unsettled.length > 0 || packs.areAllBlocked) break;
  }
  await packs.finish();
  await cursor.endAt(packs.stampedUpTo);
  if (trouble === null) monitor.clear("reading inodes");
  else monitor.raise("reading inodes", trouble);
  if (!cursor.isHeld) oldest = oldestOf(unsettled);
  monitor.since.oldestUncopied = oldest;
  return unsettled.length > 0;
}

/**
 * The files before the first that has not rested for `settleMs`. ctime tells, but chmod moves it too
 * and clocks jump: so a mark bounds the time for which one file holds up the others.
 */
async function settledOf(archive: Archive, files: Subject[], settleMs: number, seq: number) {
  if (settleMs === 0 || files.length === 0) return files;
  const now = archive.clock.now(), mark = await archive.home.get<Mark>("copy.mark");
  const isMarked = (info: InodeInfo) => mark !== null && info.dataSeq <= mark.seq;
  const first = files.findIndex(({ info }) =>
    now - millisecondsOf(info.ctime) < settleMs &&
    !(isMarked(info) && Math.abs(now - mark!.at) >= settleMs)
  );
  if (first < 0) return files;
  if (!isMarked(files[first].info)) await archive.home.set("copy.mark", { at: now, seq });
  return files.slice(0, first);
}

/** An alert stands while files fail. */
async function watchFailures(archive: Archive): Promise<void> {
  const { monitor, volume } = archive;
  for await (const entries of TO_COPY.walk(volume, FOREVER, { seq: 1, ino: 0 })) {
    const failing = (await survey(archive, entries)).files.filter(({ info }) => failureOf(info));
    if (failing.length === 0) break;
    const times = failing.map(({ info }) => failureOf(info)!.since);
    monitor.since.oldestUncopied = Math.min(monitor.since.oldestUncopied ?? Infinity, ...times);
    const line = `files cannot be copied, such as ${
      nameOf(failing[0])
    }: see \`scoutfs archive status\``;
    return monitor.raise("copying files", line);
  }
  monitor.clear("copying files");
}
