/**
 * Freeing the space of files that the archive has; what was not read for longest goes first.
 *
 * Invariant: a release needs a committed stamp of the present version, and every copy that the rule
 * asks for now, at least one, verified and still there on a target that is ours.
 */

import { SM_SIZE } from "../../format/constants.ts";
import { ENOENT, ENOSPC, ESTALE } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { nullFor } from "../../fs/live/descriptor.ts";
import type { InodeChange, Position } from "../../fs/live/volume.ts";
import { survivable } from "../base/errors.ts";
import { isDamaged, REPAIR_ADVICE } from "../state/damage.ts";
import { changeAll, millisecondsOf } from "../state/inodes.ts";
import type { PackRecord } from "../state/pack_records.ts";
import { FOREVER, RELEASABLE, START, TO_COPY } from "../state/queues.ts";
import { Copies } from "./copies.ts";
import { checkSize, markBad, proofOfDamage } from "./copy_checks.ts";
import { type Agent } from "./destinations.ts";
import { type Outcome, outcome, type Subject, survey, type Tell } from "./survey.ts";

const spaceOf = ({ info }: Subject): number => info.onlineBlocks * SM_SIZE;
const isForReleasing = ({ info, verdict }: Subject): boolean =>
  info.onlineBlocks > 0 && (verdict === null || (verdict.release && verdict.copies.length > 0));

/** Where a copied file is to enter the queue; null if it does not belong there, or is there. */
export function placeForReleasing(file: Subject, now: number): number | null {
  if (!isForReleasing(file) || RELEASABLE.has(file.info)) return null;
  return Math.min(millisecondsOf(file.info.atime), now);
}

/** Asks each target and looks at each pack once: make one for each batch. */
class Proofs {
  readonly #reached = new Map<string, string | FsError>();
  readonly #doubts = new Map<string, string | null>();

  constructor(private readonly agent: Agent, private readonly copies: Copies) {}

  /** Null when the file may be released. */
  async obstacle(file: Subject): Promise<Outcome | null> {
    const { verdict, stamp, info } = file;
    if (info.onlineBlocks === 0) return outcome(file, "already");
    if (verdict === null) return outcome(file, "later", "its directory is being moved");
    if (verdict.copies.length === 0) return outcome(file, "excluded", "no rule asks for a copy");
    if (stamp === null) return outcome(file, "later", "it has no copy yet");
    if (isDamaged(info)) return outcome(file, "excluded", `it is damaged: ${REPAIR_ADVICE}`);
    for (const record of await this.copies.packsOf(stamp)) {
      for (const name of verdict.copies) {
        const key = `${record?.id} ${name}`;
        if (!this.#doubts.has(key)) this.#doubts.set(key, await this.#doubt(name, record));
        const doubt = this.#doubts.get(key)!;
        if (doubt !== null) return outcome(file, "later", doubt);
      }
    }
    return null;
  }

  async #doubt(name: string, record: PackRecord | null): Promise<string | null> {
    const { agent, copies } = this;
    const reached = this.#reached.get(name) ?? await agent.destinations.reach(name);
    this.#reached.set(name, reached);
    if (reached instanceof FsError) return reached.message;
    if (!record || !copies.isVerified(name, record)) return `it has no verified copy on ${name}`;
    return await checkSize(agent.targets.get(name)!, copies.on(name, record)!.key, record.size)
      .then(() => null, async (e: unknown) => {
        await markBad(agent, copies, { name, record }, await proofOfDamage(agent, name, e));
        return `its copy on ${name} is bad`;
      }).catch((e: unknown) => survivable(e).message);
  }
}

/** Releases those that may be, in order, until `enough` bytes are freed. Returns the bytes. */
export async function releaseBatch(
  agent: Agent,
  files: readonly Subject[],
  tell: Tell,
  { enough = Infinity, dryRun = false } = {},
): Promise<number> {
  const proofs = new Proofs(agent, await Copies.of(agent)), chosen: Subject[] = [];
  let bytes = 0;
  for (const file of files) {
    if (bytes >= enough) break;
    const obstacle = await proofs.obstacle(file);
    if (obstacle !== null) tell(obstacle);
    else bytes += spaceOf(chosen[chosen.length] = file);
  }
  const failures = dryRun || chosen.length === 0 ? [] : await release(agent, chosen);
  chosen.forEach((file, i) => {
    const failure = failures[i];
    if (!failure) {
      agent.monitor.done.released.files++;
      return tell(outcome(file, "done"));
    }
    bytes -= spaceOf(file);
    if (failure.errno === ESTALE) tell(outcome(file, "later", "it is being changed"));
    else if (failure.errno !== ENOENT) tell(outcome(file, "failed", failure.message));
  });
  agent.monitor.done.released.bytes += bytes;
  return bytes;
}

/** A stamp is committed with its file's release at the latest: both are under the file's lock. */
async function release({ volume }: Agent, files: readonly Subject[]): Promise<(FsError | null)[]> {
  const failures = await volume.change(files.map(({ info }) => (
    { ino: info.ino, release: info.dataVersion, remove: RELEASABLE.entriesOf(info) }
  )));
  await volume.sync();
  if (!failures.some((e) => e?.errno === ENOSPC)) return failures;
  // On a full metadata device the release works, and only the entry in the queue stays.
  const infos = await volume.describe(files.map(({ info }) => info.ino));
  return infos.map((info, i) =>
    info instanceof FsError || info.onlineBlocks > 0 ? failures[i] : null
  );
}

/**
 * Takes out of the queue what does not belong there, and moves back what was read since it entered.
 * Returns the others that are older than all that moved, and where the queue goes on behind them.
 */
async function tidy(agent: Agent, entries: readonly Position[], began: number) {
  const surveyed = new Map((await survey(agent, entries)).files.map((f) => [f.info.ino, f]));
  const copies = await Copies.of(agent), changes: InodeChange[] = [], files = new Set<Subject>();
  let horizon = FOREVER, next = entries[0];
  for (const { seq, ino } of entries) {
    if (seq >= horizon) break;
    next = { seq, ino: ino + 1 };
    const file = surveyed.get(ino);
    if (file === undefined) continue;
    const readAt = millisecondsOf(file.info.atime), remove = [RELEASABLE.entry(seq)[0]];
    if (!isForReleasing(file) || file.stamp === null) changes.push({ ino, remove });
    else if (readAt > seq && readAt <= began) {
      changes.push({ ino, set: [RELEASABLE.entry(readAt)], remove });
      horizon = Math.min(horizon, readAt);
    } else if (!await copies.needsPacking(file)) files.add(file);
    else if (!TO_COPY.has(file.info)) changes.push({ ino, set: [TO_COPY.entry(0)] });
  }
  // A full metadata device must not keep readers from getting room.
  await changeAll(agent.volume, changes).catch(nullFor(ENOSPC));
  return { files: [...files], next };
}

/** Frees `bytes` or what can be, from the queue up to the time `until`. Returns the bytes. */
export async function releaseOldest(agent: Agent, bytes: number, until: number): Promise<number> {
  const log: Tell = ({ result, path, reason }) => {
    if (result === "failed") agent.monitor.log(`error: cannot release ${path}: ${reason}`);
  };
  let freed = 0;
  for (let from = START; freed < bytes;) {
    const entries = await RELEASABLE.head(agent.volume, until, from);
    if (entries.length === 0) break;
    const { files, next } = await tidy(agent, entries, agent.clock.now());
    const idle = files.filter(({ info }) => !agent.staging.has(info.ino));
    freed += await releaseBatch(agent, idle, log, { enough: bytes - freed });
    from = next;
  }
  return freed;
}

/** What `releaseOldest` could free, counted until it is `enough`. No target is asked. */
export async function releasableBytes(agent: Agent, enough: number): Promise<number> {
  let bytes = 0;
  for await (const entries of RELEASABLE.walk(agent.volume, FOREVER)) {
    const copies = await Copies.of(agent);
    const isSafeOn = (name: string, record: PackRecord | null) =>
      copies.isVerified(name, record) && agent.destinations.wasReached(name);
    for (const file of (await survey(agent, entries)).files) {
      const { info, verdict, stamp } = file;
      if (!isForReleasing(file) || !verdict || !stamp || agent.staging.has(info.ino)) continue;
      if (isDamaged(info)) continue;
      const packs = await copies.packsOf(stamp);
      if (!packs.every((record) => verdict.copies.every((name) => isSafeOn(name, record)))) {
        continue;
      }
      if ((bytes += spaceOf(file)) >= enough) return bytes;
    }
  }
  return bytes;
}

/** The bytes that staging leaves free: half of what lies above the watermark. */
export const writersRoom = (above: number, total: number): number => (1 - above) / 2 * total;

/** Keeps to the watermarks. Returns whether the data device is still above the upper one. */
export async function releasePass(agent: Agent): Promise<boolean> {
  const { above, downTo } = agent.policy.release, { total, free } = await agent.volume.dataSpace();
  let used = total - free;
  if (used <= above * total) return false;
  used -= await releaseOldest(agent, used - downTo * total, agent.clock.now());
  // What was just staged stands in the future. It goes only once writers have less than staging left
  // them (room.ts), or it would be fetched again at once.
  const left = total - used;
  if (left < writersRoom(above, total) && await releasableBytes(agent, left + 1) > left) {
    used -= await releaseOldest(agent, used - above * total, FOREVER);
  }
  return used > above * total;
}
