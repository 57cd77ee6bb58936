/**
 * Implements `scoutfs archive drain`, which empties a target by moving its packs and restore points
 * to other targets. Packs are copied whole, so no file needs to be staged or given a new stamp.
 *
 * Invariant: a copy is removed only after the pack's record has stopped listing it, both in the
 * volume and in the catalog. The copies that replace it must have been read back, and must still be
 * on record at that moment. So if two drains run in opposite directions, one of them stops.
 */

import { EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { inFlight } from "../../base/in_flight.ts";
import { requireMemory } from "../../base/memory.ts";
import { packsAtOnce } from "../../base/target.ts";
import { ALL_FILES, noteRulesUsed } from "../../stored/state/rules.ts";
import { type Agent, agentOf } from "../../agent.ts";
import { type InventoryPack, PackInventory } from "../../stored/copies/inventory.ts";
import { verifyCopy, whileLabelled } from "../../stored/copies/copy_checks.ts";
import { locationsOf, packsOn } from "../../stored/copies/listing.ts";
import { orderThaw } from "../../transfer/read/thaw.ts";
import { POINTS } from "../../stored/catalog/documents.ts";
import { markGap } from "../../stored/catalog/gaps.ts";
import { copyPoints, missingPoints } from "../../stored/points/heads.ts";
import { baseFor, merge } from "../../stored/catalog/merge.ts";
import { isLost, readSegment } from "../../stored/catalog/objects.ts";
import {
  type ListedPoint,
  type PointList,
  readPointList,
} from "../../stored/catalog/point_list.ts";
import { DamageError, isTargetFailure, rethrowIfFatal } from "../../base/errors.ts";
import { timeText } from "../../base/policy/times.ts";
import { DeletionMarks } from "../../stored/state/deletion_marks.ts";
import { requireNoFlaw } from "../../base/policy/flaws.ts";
import type { Archive } from "../../stored/state/home.ts";
import { requireOwned } from "../../stored/state/ownership.ts";
import { requireMayMix } from "../../stored/state/unread.ts";
import { saveOnTapes } from "../../stored/points/restorable.ts";
import { writeFreshPoint } from "./fresh_point.ts";
import { requireHeads, segmentsOf } from "../../stored/points/kept.ts";
import { StoreFence, targetsInUse } from "../../stored/state/store_fence.ts";
import {
  awaitWriters,
  type DrainObstacle,
  EmptyTarget,
  findContents,
  findWriters,
  writtenMeanwhile,
} from "./empty_target.ts";
import { Gate } from "./gate.ts";
import { removeSuperseded } from "./superseded.ts";
import { dependentsOf, filesIn, queueFilesOf } from "../../stored/copies/stamped_files.ts";
import { mayGoTo } from "../../transfer/copy/added_targets.ts";

export interface DrainRequest {
  readonly target: string;
  /**
   * The destinations. The default is the targets that all rules have in common, ignoring the rules
   * that ask for no copies.
   */
  readonly to?: readonly string[] | undefined;
  /**
   * True to only copy the packs, and remove nothing. If the rules are changed after that, the agent
   * finds the copies already in place. Changing the rules first would make the agent put all files
   * into new packs.
   */
  readonly keep?: boolean | undefined;
  readonly dryRun?: boolean | undefined;
}

export interface DrainPlan {
  readonly target: string;
  readonly to: readonly string[];
  readonly packs: number;
  readonly bytes: number;
  /** The part of `bytes` that some destination still lacks. */
  readonly bytesToCopy: number;
  /** The number of restore points that some catalog target lacks. */
  readonly points: number;
}

export interface Drained {
  readonly packs: number;
  readonly bytes: number;
  readonly left: readonly DrainObstacle[];
  /**
   * The proof that the target is empty. Null with `keep`, or if something is left on the target.
   */
  readonly empty: EmptyTarget | null;
}

const NO_WHOLE_COPY = "run `scoutfs archive verify`, which repairs it or puts its readable files " +
  "into new packs. Delete the files that have no other copy. `reclaim` removes the pack after " +
  "catalog.keep and reclaim.grace; taking the target out sooner loses the earlier versions in it";
const FOR_THE_AGENT = "the agent has to copy some of its files to the targets of their rules";
const FOR_RECLAIM = "it is damaged and has no record: run `scoutfs archive reclaim` first";

const invalid = (why: string) => new FsError(EINVAL, why);

function destinationsOf({ policy, targets }: Archive, { target, to, keep }: DrainRequest) {
  const unknown = [target, ...to ?? []].find((name) => !targets.has(name));
  if (unknown !== undefined) throw invalid(`the configuration has no target ${unknown}`);
  if (to?.includes(target)) throw invalid(`target ${target} cannot be drained onto itself`);
  const lists = policy.rules.map(({ copies }) => copies).filter((copies) => copies.length > 0);
  if (targetsInUse(policy).includes(target) && !(keep && to)) {
    const advice =
      "copy its packs with --keep and --onto, leave it out of catalog.targets and of " +
      "each rule's copies, let the agents reload, and drain it again";
    throw invalid(`target ${target} is still in use: ${advice}`);
  }
  const names = to ?? lists.reduce((all, list) => all.filter((name) => list.includes(name)));
  if (names.length > 0) return [...new Set(names)];
  throw invalid("the rules have no target in common: say with --onto where the packs go");
}

/**
 * Drains a target, after passing the plan to `announce`. Returns null after a dry run. An
 * interrupted drain can be run again.
 */
export async function drain(
  archive: Archive,
  request: DrainRequest,
  announce: (plan: DrainPlan) => void = () => {},
): Promise<Drained | null> {
  requireNoFlaw(archive.policy, "unknown user");
  const to = destinationsOf(archive, request), agent = agentOf(archive), { target } = request;
  using _lock = await archive.spool.lock("reclaim");
  const names = new Set([target, ...to, ...archive.policy.catalog.targets]);
  const fences = new Map<string, StoreFence>();
  for (const name of names) {
    fences.set(name, new StoreFence(archive, name, await requireOwned(archive, name)));
  }
  await requireMayMix(archive, target, names);
  const fence = fences.get(target)!;
  // Wait for uploads in progress, so that this run can move their packs too.
  if (!request.keep && !request.dryRun) await awaitWriters(archive, fence);
  using inventory = new PackInventory(agent);
  await inventory.take([...names]);
  const packs: InventoryPack[] = [];
  const isThere = (pack: InventoryPack) =>
    [...pack.locations, ...pack.manifests].some((copy) => copy.target.name === target) ||
    inventory.namesOf(pack).includes(target);
  for (const pack of inventory.inTapeOrder(target).filter(isThere)) {
    requireMemory(`target ${target}`, packs.push(pack), "packs");
  }
  const draining = new Drain(agent, inventory, packs, fence, to, request.keep ?? false);
  announce(await draining.plan());
  if (request.dryRun) return null;
  for (const name of to) await fences.get(name)!.takeDown();
  // If this process uses other rules than those recorded in the volume, request that the rules be
  // applied to all files again (state/rules.ts). The administrator may put the target back into the
  // rules during or after the drain.
  const concerned = request.keep ? [] : ALL_FILES;
  await noteRulesUsed(archive, concerned);
  return await draining.run().finally(() => noteRulesUsed(archive, concerned));
}

class Drain {
  readonly #left: DrainObstacle[] = [];
  /** The full list of destinations, by pack id, for each pack that needs more targets than `to`. */
  readonly #destinations = new Map<string, readonly string[]>();
  readonly #gate: Gate;
  /**
   * The targets on which a bad copy could not be replaced, each with the error. The drain reads
   * back no further copies on these targets. If a target's reads are faulty, reading on would mark
   * all its copies as bad, and store each a second time.
   */
  readonly #doubted = new Map<string, FsError>();

  constructor(
    private readonly agent: Agent,
    private readonly inventory: PackInventory,
    private readonly packs: InventoryPack[],
    private readonly fence: StoreFence,
    private readonly to: readonly string[],
    private readonly keeps: boolean,
  ) {
    this.#gate = new Gate(agent);
  }

  private get name(): string {
    return this.fence.name;
  }

  #destinationsOf({ id }: InventoryPack): readonly string[] {
    return this.#destinations.get(id) ?? this.to;
  }

  #lacking(pack: InventoryPack): string[] {
    const { copies } = this.inventory;
    return this.#destinationsOf(pack).filter((name) => !copies.isVerified(name, pack.record));
  }

  /**
   * Adds to the pack's destinations the targets that the current rules require for its files, so
   * that no file ends up with too few copies. Returns false if some of the files must be put into
   * new packs instead.
   */
  async #addWanted({ id, record }: InventoryPack): Promise<boolean> {
    const { agent, inventory: { copies } } = this, wanted = new Set<string>();
    const lacks = (name: string) => !this.to.includes(name) && !copies.isVerified(name, record);
    if (record === null || !agent.policy.rules.some((rule) => rule.copies.some(lacks))) return true;
    for await (const files of dependentsOf(agent, id)) {
      for (const name of files.flatMap(({ rule }) => rule?.copies ?? [])) wanted.add(name);
    }
    const names = [...wanted].filter(lacks),
      gained = names.filter((n) => !copies.belongs(n, record));
    if (gained.length > 0 && !await mayGoTo(copies, record, gained)) {
      await queueFilesOf(agent, id);
      return false;
    }
    if (names.length > 0) this.#destinations.set(id, [...this.to, ...names]);
    return true;
  }

  #pointList(name: string): Promise<PointList> {
    return readPointList(this.agent.targets.get(name)!, this.agent.id);
  }

  async plan(): Promise<DrainPlan> {
    const from = await this.#pointList(this.name),
      points = new Set<ListedPoint>(),
      { packs } = this;
    for (const name of this.keeps ? [] : this.agent.policy.catalog.targets) {
      for (const point of missingPoints(from, await this.#pointList(name))) points.add(point);
    }
    const bytesToCopy = amountOf(packs.filter((pack) => this.#lacking(pack).length > 0)).bytes;
    return { target: this.name, to: this.to, ...amountOf(packs), bytesToCopy, points: points.size };
  }

  async run(): Promise<Drained> {
    const { agent } = this, moved: InventoryPack[] = [], removed: InventoryPack[] = [];
    const removing = new Set((await new DeletionMarks(agent).list("removing")).map(({ id }) => id));
    const lastNr = (await POINTS.numbers(agent.targets.get(this.name)!)).at(-1);
    agent.monitor.expected = { files: this.packs.length, bytes: amountOf(this.packs).bytes };
    await this.#forEach(this.packs, async (pack) => {
      const move = () => removing.has(pack.id) ? this.#leaveToReclaim(pack) : this.#move(pack);
      if (await this.#attemptOn(pack, move)) moved.push(pack);
      agent.monitor.done.copied.files++;
      agent.monitor.done.copied.bytes += pack.facts?.size ?? 0;
    });
    if (this.keeps) {
      await agent.volume.sync();
      return { ...amountOf(moved), left: this.#left, empty: null };
    }
    await writeFreshPoint(agent);
    await saveOnTapes(agent);
    await this.#forEach(moved, async (pack) => {
      if (await this.#attemptOn(pack, () => this.#remove(pack))) removed.push(pack);
    });
    // Retry once, because the keeper may merge and remove restore points during the first attempt.
    const again = (e: unknown) => isLost(e) ? this.#movePoints() : Promise.reject(e);
    await this.#attempt("catalog", () => this.#movePoints().catch(again));
    const empty = await this.#prove(lastNr);
    return { ...amountOf(removed), left: this.#left, empty };
  }

  /**
   * Runs `work` for each pack, including the packs that `work` appends. The first pack is processed
   * alone, so that a target that fails every request is detected with a single pack.
   */
  async #forEach(packs: InventoryPack[], work: (pack: InventoryPack) => Promise<void>) {
    for (let from = 0, to = 1; from < packs.length; from = to, to = packs.length) {
      const turn = packs.slice(from, to);
      await inFlight(this.#atOnce(turn), turn, work);
    }
  }

  #atOnce(packs: readonly InventoryPack[]): number {
    const { targets, spool, policy } = this.agent;
    const sizes = packs.values().map(({ facts }) => facts?.size ?? policy.packBytes);
    const largest = sizes.reduce((a, b) => Math.max(a, b));
    // Use at most half of the spool's free space, and leave the rest to the agent.
    return Math.max(1, Math.min(packsAtOnce(targets), Math.floor(spool.freeBytes() / 2 / largest)));
  }

  /**
   * Proves that the target is empty, or adds the obstacles to `#left`. `lastNr` is the number of
   * the target's newest restore point when the drain began.
   */
  async #prove(lastNr: number | undefined): Promise<EmptyTarget | null> {
    const { agent, fence, name } = this;
    // Do not declare the target empty if it has received a new restore point. Some process then
    // still has the old configuration, and may run again, as `run --once` does from a timer.
    const hasNewPoint = (await POINTS.numbers(agent.targets.get(name)!)).at(-1) !== lastNr;
    const found = this.#left.length === 0 && !hasNewPoint
      ? await EmptyTarget.prove(agent, fence)
      : [...await findContents(agent, name), ...await findWriters(agent, fence)];
    if (found instanceof EmptyTarget) return found;
    const told = new Set(this.#left.map(({ pack }) => pack));
    if (hasNewPoint && !found.some(({ pack }) => pack === "catalog")) {
      found.push(writtenMeanwhile("catalog"));
    }
    for (const left of found) if (!told.has(left.pack)) this.#left.push(left);
    return null;
  }

  /**
   * Copies the pack to its destinations and, unless `keep` is set, drops the drained target from
   * its record. Returns false if the pack has to wait.
   */
  async #move(pack: InventoryPack): Promise<boolean> {
    const { inventory, name, agent } = this, { copies } = inventory;
    if (!this.keeps && !await this.#addWanted(pack)) return this.#waits(pack, FOR_THE_AGENT);
    for (const other of this.to.filter((other) => copies.isVerified(other, pack.record))) {
      if (this.#doubted.has(other)) throw this.#doubted.get(other);
      await this.#gate.requireReadBack(inventory, pack.record, other).catch(async (e) => {
        // Continue after a `DamageError`. It means that the copy is now marked as bad, or that
        // another drain has removed it from the record. Either way, `#copy` stores a new copy
        // below.
        if (!(e instanceof DamageError)) throw e;
        pack.record = await copies.records.reread(pack.id) ?? pack.record;
      });
    }
    if (this.#lacking(pack).length > 0) await this.#copy(pack).catch((e) => orderThaw(agent, e));
    if (this.keeps) return true;
    const until = copies.on(name, pack.record) ? inventory.paidUntil(pack, name, 0) : 0;
    if (until > agent.clock.now()) {
      return this.#waits(pack, `it is copied, and paid for until ${timeText(until, agent.zone)}`);
    }
    // Change the record only if necessary. Otherwise a repeated drain would write every record to
    // the catalog again.
    const record = pack.record!, { records, ids } = copies;
    if (copies.belongs(name, record)) await records.dropCopy(record, name, ids.get(name)!);
    return true;
  }

  async #copy(pack: InventoryPack): Promise<void> {
    const { inventory, inventory: { copies }, agent } = this;
    const facts = pack.facts ?? await inventory.learnFacts(pack);
    // Adopt any copies that an interrupted drain has stored, but whose records were lost in a
    // crash.
    for (const { target, target: { name }, key } of pack.locations) {
      const isRecorded = copies.on(name, pack.record)?.key === key;
      if (isRecorded || !this.#lacking(pack).includes(name)) continue;
      const record = await inventory.ensureRecord(pack);
      await verifyCopy(copies, record, { target, key }).catch(rethrowIfFatal);
    }
    if (this.#lacking(pack).length === 0) return;
    using file = agent.spool.create();
    await inventory.reader.spool(pack, facts, file).catch((e) => {
      throw e instanceof DamageError ? new DamageError(`${e.message}: ${NO_WHOLE_COPY}`) : e;
    });
    const sealed = { ...facts, read: (into: Uint8Array, at: number) => file.read(into, at) };
    for (const name of this.#lacking(pack)) {
      const stored = await inventory.store(pack, sealed, name);
      if (stored instanceof FsError) {
        if (copies.on(name, pack.record)?.state === "bad") this.#doubted.set(name, stored);
        throw stored;
      }
      this.#gate.noteReadBack(name, stored);
    }
  }

  async #remove(pack: InventoryPack): Promise<boolean> {
    const { inventory, inventory: { copies } } = this, to = this.#destinationsOf(pack);
    const record = await this.#gate.removeDrained(inventory, pack, this.name, to);
    const isComplete = copies.namesOf(record).every((name) => copies.isVerified(name, record));
    if (isComplete) await copies.records.setComplete(record);
    return true;
  }

  async #movePoints(): Promise<boolean> {
    const { agent, name } = this, from = await this.#pointList(name), last = from.live.at(-1);
    requireHeads(from, null);
    for (const other of last === undefined ? [] : agent.policy.catalog.targets) {
      await requireOwned(agent, other);
      const to = await this.#pointList(other);
      for (const gap of from.gaps) await markGap(to.target, gap);
      await copyPoints(agent, from, missingPoints(from, to), to);
      const all = await this.#pointList(other);
      requireHeads(all, null);
      if (missingPoints(from, all).length > 0) {
        throw new DamageError(`target ${other} has lost restore points`);
      }
      for (const { head } of all.live) {
        for (const segment of segmentsOf(head)) await readSegment(all.target, segment);
      }
    }
    await saveOnTapes(agent);
    await requireOwned(agent, name);
    if (last !== undefined) await merge(agent, from, last, baseFor(from, last, true));
    // Remove only the superseded objects, and leave the segments that no restore point's head
    // refers to. An agent with the old configuration may be about to store the head for these
    // segments.
    await removeSuperseded(this.#gate, name);
    return true;
  }

  #waits({ id }: InventoryPack, reason: string): false {
    this.#left.push({ pack: id, reason, isWaiting: true });
    return false;
  }

  /**
   * Skips a pack that reclaiming is removing. With `keep`, that pack needs no copy, but the edition
   * that replaces it does, and is added to the packs to drain.
   */
  async #leaveToReclaim(pack: InventoryPack): Promise<false> {
    const { agent, inventory } = this, reason = "`scoutfs archive reclaim` is removing it";
    if (!this.keeps) return this.#waits(pack, reason);
    for await (const _ of filesIn(agent.volume, pack.id)) return this.#waits(pack, reason);
    for (const [id] of await this.#listEditions(pack, this.name)) {
      const record = await inventory.copies.records.reread(id);
      const locations = await locationsOf(inventory.listed.map((n) => agent.targets.get(n)!), id);
      // Skip an edition that is already in the list. Check that only after the awaits above,
      // because concurrent work on another pack may have added the edition meanwhile.
      if (this.packs.some((known) => known.id === id)) continue;
      this.packs.push({ ...inventory.get(id), record, facts: record, locations });
    }
    return false;
  }

  #listEditions({ id }: InventoryPack, name: string) {
    const target = this.agent.targets.get(name)!;
    return whileLabelled(this.agent, target, () => Array.fromAsync(packsOn(target, id)));
  }

  /**
   * Whether reclaiming has removed the pack, or is removing it. A drain can take weeks, during
   * which the keeper keeps reclaiming. A missing record does not prove it, because a record can be
   * lost.
   */
  async #wasReclaimed(pack: InventoryPack): Promise<boolean> {
    if (await this.inventory.copies.records.reread(pack.id) !== null) return false;
    const removing = await new DeletionMarks(this.agent).list("removing");
    if (removing.some(({ id }) => id === pack.id)) return true;
    // Reclaiming removes all copies that existed when the drain began, but may miss those made
    // since. So look only on the targets that had a copy then.
    const had = this.inventory.get(pack.id).locations.map(({ target }) => target.name);
    for (const name of new Set([this.name, ...had])) {
      if ((await this.#listEditions(pack, name)).some(([id]) => id === pack.id)) return false;
    }
    return true;
  }

  #attemptOn(pack: InventoryPack, work: () => Promise<boolean>): Promise<boolean> {
    return this.#attempt(pack.id, () =>
      work().catch(async (e: unknown) => {
        rethrowIfFatal(e);
        if (await this.#wasReclaimed(pack)) return this.#leaveToReclaim(pack);
        if (e instanceof DamageError && pack.record === null) return this.#waits(pack, FOR_RECLAIM);
        throw e;
      }));
  }

  async #attempt(pack: string, work: () => Promise<boolean>): Promise<boolean> {
    this.agent.signal.throwIfAborted();
    try {
      return await work();
    } catch (e) {
      const isThawing = isTargetFailure(e, "thawing");
      const reason = isThawing ? "it is being thawed" : rethrowIfFatal(e).message;
      this.#left.push({ pack, reason, isWaiting: isThawing || isTargetFailure(e, "locked") });
      return false;
    }
  }
}

const amountOf = (packs: readonly InventoryPack[]) => (
  { packs: packs.length, bytes: packs.reduce((sum, { facts }) => sum + (facts?.size ?? 0), 0) }
);
