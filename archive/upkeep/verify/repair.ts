/**
 * Checks the copies of packs, and replaces bad or missing copies from a good one. Used by the
 * agent, by `verify` and by reclaiming. If no copy of a pack is intact, its files are queued to be
 * put into new packs, with data from the volume or from the undamaged parts of the old pack.
 *
 * A bad copy is never overwritten. Its replacement is stored under a different key.
 */

import { FsError } from "../../../fs/io/errors.ts";
import type { SpoolFile } from "../../base/env.ts";
import { isTargetFailure, rethrowIfFatal } from "../../base/errors.ts";
import { unreadable } from "../../base/first_readable.ts";
import { POLL, pollAfter } from "../../base/pauses.ts";
import type { Agent } from "../../agent.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { verifyCopy } from "../../stored/copies/copy_checks.ts";
import { PackReader } from "../../stored/copies/pack_reader.ts";
import { dependentsOf, queueFilesOf } from "../../stored/copies/stamped_files.ts";
import type { SurveyedFile } from "../../stored/copies/survey.ts";
import { orderThaw } from "../../transfer/read/thaw.ts";
import { asCopied, isForReleasing } from "../../transfer/space/obstacle.ts";
import { watched } from "../../stored/pack/writer.ts";
import { packPrefix } from "../../stored/pack/manifest.ts";
import { requireOwned } from "../../stored/state/ownership.ts";
import { type Copy, type PackRecord, recordOf } from "../../stored/state/pack_records.ts";
import { FOREVER, INCOMPLETE, START } from "../../stored/state/queues.ts";
import { stampedPieces, stampForStaging } from "../../stored/state/stamp.ts";
import { goodCopies, isWeak, stateOn } from "../../stored/copies/safety.ts";
import { Tallier, Tallies } from "../../stored/copies/media.ts";
import type { Target } from "../../base/target.ts";
import { describeReadable } from "../../stored/state/inodes.ts";

/** The result of checking one pack on one target. For the target's catalog, `pack` is "catalog". */
export interface CopyFinding {
  readonly pack: string;
  readonly target: string;
  /**
   * - `replaced`: no copy is intact, but all of the pack's data is now in other packs.
   * - `bad`: the copy is damaged or missing, and was not repaired.
   * - `unchecked`: the copy could not be checked, as when its target does not answer.
   */
  result: "good" | "repaired" | "replaced" | "bad" | "unchecked";
  reason: string | null;
}

export const SIZE_ONLY = "it has become cold, so only its size was checked";

export type CopyResult = Pick<CopyFinding, "result" | "reason">;

interface CheckOptions {
  /** Whether to read every copy, including those that are recorded as good. */
  readonly reads: boolean;
  readonly dryRun: boolean;
}

const GOOD: CopyResult = { result: "good", reason: null };
const FOUND_DAMAGED: CopyResult = { result: "bad", reason: "it was found damaged" };
const unchecked = (reason: string): CopyResult => ({ result: "unchecked", reason });

export class PackRepair {
  findings: CopyFinding[] = [];

  /**
   * `failing` is shared between packs. It collects the targets on which a copy that was unreadable
   * before has just failed again.
   */
  constructor(
    private readonly agent: Agent,
    private readonly copies: Copies,
    public record: PackRecord,
    private readonly options: CheckOptions,
    private readonly failing = new Set<string>(),
  ) {}

  /** Checks all copies, and fills `findings`. Returns false if the pack was reclaimed meanwhile. */
  async check(): Promise<boolean> {
    await this.#checkEach();
    return await this.#followRecord();
  }

  /**
   * Unless all copies are good, reads the record again, and checks any copies that a drain or
   * another repair has made meanwhile. Returns false if the pack was reclaimed. Reclaiming and
   * draining change the record before they remove a copy, so a missing copy is bad only if the
   * record still lists it afterwards.
   */
  async #followRecord(): Promise<boolean> {
    const { copies, findings, record } = this;
    if (record.ino === 0 || this.#with("good").length === findings.length) return true;
    const fresh = await copies.records.reread(record.id);
    if (fresh === null) return false;
    const keyIn = (known: PackRecord, name: string) =>
      copies.isVerified(name, known) && copies.on(name, known)!.key;
    const isDrained = ({ target }: CopyFinding) => !copies.belongs(target, fresh);
    const isRepaired = ({ target }: CopyFinding) =>
      copies.isVerified(target, fresh) && keyIn(fresh, target) !== keyIn(record, target);
    const current = findings.filter((finding) => !isDrained(finding) && !isRepaired(finding));
    if (current.length === findings.length) return true;
    this.record = fresh;
    this.findings = current;
    await this.#checkEach();
    // If another process has repaired a copy, report it as repaired. `verify` has already logged
    // the damage, and must not then say that all copies were good.
    for (const now of this.options.reads ? this.#with("good") : []) {
      const { result, reason } = findings.find(({ target }) => target === now.target) ?? now;
      if (result === "bad") Object.assign(now, { result: "repaired", reason });
    }
    // Read the record once more only if a drain has changed it. Doing so after a repair could loop
    // forever, because a copy that could not be recorded as bad would look repaired each time.
    return !findings.some(isDrained) || await this.#followRecord();
  }

  /** Checks the copy on each target that has no finding yet. */
  async #checkEach(): Promise<void> {
    const { agent, copies, record, options: { reads, dryRun } } = this;
    // Search the targets if the record lists no copies at all. A restore creates such records for
    // the packs that it knows only from their manifests.
    const isUnknown = record.copies.size === 0;
    for (const name of copies.namesOf(record)) {
      if (this.findings.some(({ target }) => target === name)) continue;
      agent.signal.throwIfAborted();
      const target = agent.targets.get(name)!, copy = copies.on(name, record);
      const isUnread = copies.isUnread(name, record), looks = reads || isUnknown || isUnread;
      const checking = copy
        ? this.#check(target, copy, reads, dryRun)
        : this.#find(target, looks, dryRun);
      const found = await checking.catch((e) => unchecked(rethrowIfFatal(e).message));
      this.findings.push({ pack: record.id, target: name, ...found });
      if (isUnread && !dryRun && found.result !== "unchecked") {
        await copies.records.setUnread(record, name, false);
      }
    }
  }

  async #check(target: Target, { key, state, failure }: Copy, reads: boolean, dryRun: boolean) {
    if (state === "bad" && (!reads || target.isCold)) return FOUND_DAMAGED;
    if (reads) return await this.#read(target, key, dryRun);
    if (!failure) return GOOD;
    // This copy was unreadable before. Each attempt may be billed, so retry at growing intervals,
    // and not at all on a target where another retry has just failed.
    const pauseMs = pollAfter(POLL.unreadableCopy, failure.at - failure.since);
    if (this.failing.has(target.name) || Math.abs(this.agent.clock.now() - failure.at) < pauseMs) {
      return unchecked("it could not be read");
    }
    const found = await this.#read(target, key, false).catch((e) =>
      unchecked(rethrowIfFatal(e).message)
    );
    if (found.result === "unchecked") this.failing.add(target.name);
    return found;
  }

  /**
   * Returns the result for a target on which the record lists no copy. With `looks`, searches the
   * target and reads any copy that it finds. Without `looks`, reports the copy as never made.
   */
  async #find(target: Target, looks: boolean, dryRun: boolean): Promise<CopyResult> {
    let found: CopyResult = { result: "bad", reason: "it was never made" };
    if (!looks) return found;
    await requireOwned(this.agent, target.name);
    for await (const key of target.list(packPrefix(this.record.id))) {
      if ((found = await this.#read(target, key, dryRun)).result !== "bad") break;
    }
    return found;
  }

  async #read(target: Target, key: string, dryRun: boolean): Promise<CopyResult> {
    const { copies, record } = this,
      found = await verifyCopy(copies, record, { target, key }, dryRun);
    if (found instanceof FsError) return { result: "bad", reason: found.message };
    if (found !== "size" || target.isCold) return GOOD;
    const state = copies.on(target.name, record)?.state;
    return state === "bad"
      ? FOUND_DAMAGED
      : { result: state ? "good" : "unchecked", reason: SIZE_ONLY };
  }

  #with(result: CopyFinding["result"]): CopyFinding[] {
    return this.findings.filter((finding) => finding.result === result);
  }

  get hasNoWholeCopy(): boolean {
    return this.#with("bad").length === this.findings.length;
  }

  /**
   * Replaces the bad copies that `check` has found. Returns false if the pack was reclaimed
   * meanwhile.
   */
  async repair({ mayThaw }: { mayThaw: boolean }): Promise<boolean> {
    const { agent, copies } = this;
    const lacking = this.#with("bad").map(({ target }) => target);
    const ids = await Promise.all(lacking.map((name) => agent.destinations.writable(name)));
    if (ids.some((id) => !(id instanceof FsError))) {
      using file = agent.spool.create();
      const onChunk = await this.#stepsTowardRoom();
      const isFetched = await this.#fetch(file, mayThaw, onChunk);
      // Check the record again, because fetching from tape can take hours.
      if (!await this.#followRecord()) return false;
      if (isFetched) await this.#storeLacking(file, onChunk);
    }
    const { record } = this;
    if (this.hasNoWholeCopy) {
      await copies.records.setHadHistory(record, await this.hasHistory());
      await queueFilesOf(agent, record.id);
    }
    const isWhole = copies.namesOf(record).every((n) => stateOn(copies, n, record) === "verified");
    await copies.records.setComplete(record, isWhole || this.hasNoWholeCopy);
    return true;
  }

  /**
   * Returns the function by which the repair shows its progress to the waits for space. The pack's
   * online files cannot be released before it ends. A sample of them is enough.
   */
  async #stepsTowardRoom(): Promise<() => void> {
    const { agent, agent: { progress }, record } = this;
    const isKeeper = progress.lastPassAt !== undefined;
    for await (const sample of isKeeper ? dependentsOf(agent, record.id) : []) {
      const files = sample.filter(isForReleasing);
      const steps = progress.stepsOn(files.map(asCopied), agent.clock);
      return () => {
        // The first chunk counts as a reading of the files, so that a repair which keeps failing
        // stops counting.
        for (const file of files.splice(0)) {
          progress.noteWorkOn(asCopied(file), Math.min(1, record.size / file.info.size) / 2);
        }
        steps();
      };
    }
    return () => {};
  }

  /** Fetches the pack from a good copy into the spool file. Returns whether that succeeded. */
  async #fetch(file: SpoolFile, mayThaw: boolean, onChunk: () => void): Promise<boolean> {
    const { agent, copies, record } = this;
    const good = [...this.#with("good"), ...this.#with("repaired")]
      .filter(({ target }) => copies.isVerified(target, record));
    const locations = copies.locationsOn(good.map(({ target }) => target), record);
    const failure = await new PackReader(copies).spool(
      { id: record.id, record, locations },
      { ...record, onChunk },
      file,
    )
      .catch((e: unknown) => mayThaw ? orderThaw(agent, e) : Promise.reject(e))
      .then(() => null, unreadable);
    const reason = isTargetFailure(failure, "thawing")
      ? "it is being thawed for a repair"
      : failure?.message;
    for (const finding of good) {
      if (!copies.isVerified(finding.target, record)) Object.assign(finding, FOUND_DAMAGED);
      else if (reason !== undefined) Object.assign(finding, unchecked(reason));
    }
    return failure === null;
  }

  async #storeLacking(file: SpoolFile, onChunk: () => void): Promise<void> {
    const { agent, copies, record } = this;
    const pack = watched({ ...record, read: (into, at) => file.read(into, at) }, onChunk);
    for (const finding of this.#with("bad")) {
      const badKey = copies.on(finding.target, record)?.key;
      await agent.destinations.repair(finding.target, pack, badKey, async (id, copy) => {
        await copies.records.setCopy(record, id, copy);
        finding.result = "repaired";
      });
    }
  }

  async files(): Promise<SurveyedFile[]> {
    return (await Array.fromAsync(dependentsOf(this.agent, this.record.id))).flat();
  }

  /**
   * Whether the pack may hold pieces that only restore points refer to. Copying the current files
   * into new packs does not rescue these pieces.
   */
  async hasHistory(): Promise<boolean> {
    const { id, pieces, hadHistory } = this.record;
    if (hadHistory !== undefined) return hadHistory;
    const all = (await this.files()).flatMap(({ info }) => stampForStaging(info)!.pieces);
    // Count only the pieces that fill a whole tar member. A piece with `within` uses only a part of
    // its member, and restore points may need the rest.
    return all.filter(({ pack, within }) => pack === id && within === undefined).length !== pieces;
  }
}

type Inodes = readonly { readonly ino: number }[];

/**
 * Replaces the copies that are known to be missing or bad, and returns whether it has replaced any.
 * If a record cannot be parsed, throws after all other records are done. `records` limits the work
 * to these batches of records.
 */
export async function repairIncomplete(
  agent: Agent,
  records: AsyncIterable<Inodes> | Iterable<Inodes> = INCOMPLETE.walk(agent.volume, FOREVER),
): Promise<boolean> {
  const failing = new Set<string>();
  let failure: FsError | undefined, hasRepaired = false;
  for await (const entries of records) {
    const copies = await Copies.of(agent);
    for (const { ino } of entries) {
      agent.signal.throwIfAborted();
      // Skip a pack that another job is repairing, since both would fetch it.
      if (agent.repairing.has(ino)) continue;
      agent.repairing.add(ino);
      using _turn = { [Symbol.dispose]: () => agent.repairing.delete(ino) };
      // Read the record only now, because a batch can take hours, and other processes work on this
      // queue too.
      const [info] = await describeReadable(agent.volume, [ino]);
      if (info === undefined || !INCOMPLETE.has(info)) continue;
      const record = await Promise.try(recordOf, info).catch(rethrowIfFatal);
      if (record instanceof FsError) failure ??= record;
      if (record === null || record instanceof FsError) continue;
      const pack = new PackRepair(agent, copies, record, { reads: false, dryRun: false }, failing);
      if (!await pack.check() || !await pack.repair({ mayThaw: false })) continue;
      for (const { target, reason } of pack.findings.filter((f) => f.result === "repaired")) {
        agent.monitor.log(`copied pack ${record.id} to ${target}: ${reason}`);
        hasRepaired = true;
      }
    }
  }
  if (failure !== undefined) throw failure;
  return hasRepaired;
}

const isReparable = (copies: Copies, record: PackRecord): boolean =>
  isWeak(copies, record) && goodCopies(copies, record) > 0;

async function reparableKinds(agent: Agent) {
  const tallier = await Tallier.of(agent), { copies } = tallier;
  const kinds = await new Tallies(tallier, (record) => isReparable(copies, record)).kinds();
  return { kinds, records: copies.records };
}

/**
 * Like `repairIncomplete`, but only for the packs of the given files, because the whole queue can
 * be weeks of work. If no pack lacks a copy, `batches` is not consumed at all.
 */
export async function repairPacksOf(agent: Agent, batches: AsyncIterable<readonly SurveyedFile[]>) {
  const isQueued = (await INCOMPLETE.head(agent.volume, FOREVER, START)).length > 0;
  if (!isQueued && (await reparableKinds(agent)).kinds.length === 0) return false;
  /**
   * The packs whose repair was already tried. Each is tried only once, even if several batches
   * contain its files.
   */
  const tried = new Set<string>();
  async function* records() {
    for await (const files of batches) {
      const copies = await Copies.of(agent), found: PackRecord[] = [];
      const pieces = files.flatMap(({ info }) => stampedPieces(info.xattrs));
      for (const id of new Set(pieces.map(({ piece }) => piece.pack)).difference(tried)) {
        // Skip a record that cannot be parsed. Other code that reads it reports the error.
        const record = await copies.records.get(id).catch(rethrowIfFatal);
        if (record === null || record instanceof FsError) continue;
        if (isWeak(copies, record)) tried.add(id);
        if (isReparable(copies, record)) await copies.records.ensureIncomplete(id);
        found.push(record);
      }
      yield found;
    }
  }
  return await repairIncomplete(agent, records());
}

/**
 * Queues for repair the packs that lack a copy according to the tallies, if they have a good copy
 * to repair from. The queue can lack such a pack, because a pack that is repaired or stored while
 * its target is being replaced is wrongly recorded as complete.
 */
export async function queueWeakPacks(agent: Agent): Promise<void> {
  const { kinds, records } = await reparableKinds(agent);
  for (const kind of kinds) {
    for await (const id of kind.packs()) {
      agent.signal.throwIfAborted();
      await records.ensureIncomplete(id);
    }
  }
}
