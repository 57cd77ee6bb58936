/**
 * Runs one pass of reclaiming, for `scoutfs archive reclaim` or the keeper. The pass makes a plan
 * (pack_plan.ts), merges old restore points, marks unused packs for deletion, removes those whose
 * grace period has ended, and repacks partly unused packs.
 *
 * Invariants:
 * - A pack is removed only if two passes, a grace period apart, have both found it unused, and
 *   nobody has removed its deletion mark in between. The second pass reads the deletion mark, then
 *   writes its restore point, and only then reads the catalog.
 * - Nothing is removed unless the clock is steady (or confirmed by the administrator), every target
 *   belongs to this volume and answers, all unexpired restore points on all targets can be read,
 *   and every stamp and unrecorded pack is understood.
 * - A full target does not prevent the removal of entirely unused packs. If the pass cannot store
 *   its restore point, it keeps the packs that the point would have referred to, and every pack
 *   that a later edition replaces. Such a pass tolerates the loss of points that were once a
 *   target's newest.
 */

import { EINVAL, EIO } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { unreadable } from "../../base/first_readable.ts";
import { type Problem, problem } from "../../base/job_result.ts";
import type { StoredProblem } from "../../stored/state/home_values.ts";
import { type Agent, agentOf } from "../../agent.ts";
import { nameOf } from "../../stored/copies/survey.ts";
import { requireNoFlaw } from "../../base/policy/flaws.ts";
import { timeText } from "../../base/policy/times.ts";
import { Chain } from "../../stored/points/chain.ts";
import { lacking } from "../../stored/points/heads.ts";
import { batchesOf } from "../../stored/catalog/inode_set.ts";
import { merge } from "../../stored/catalog/merge.ts";
import { isLost, readSegment } from "../../stored/catalog/objects.ts";
import { type PointList, readPointList, wasMerged } from "../../stored/catalog/point_list.ts";
import {
  DamageError,
  isColdFailure,
  isTargetFailure,
  NotUnderstoodError,
  rethrowIfFatal,
} from "../../base/errors.ts";
import { stemOf } from "../../stored/pack/editions.ts";
import { requireSteadyClock, SKEW_MS, trustClock } from "../../stored/state/clock.ts";
import {
  type DeletionMark,
  DeletionMarks,
  shortGraceMs,
} from "../../stored/state/deletion_marks.ts";
import type { Archive } from "../../stored/state/home.ts";
import { forgetLosses, lostTipsOn } from "../../stored/state/losses.ts";
import { requireOwned } from "../../stored/state/ownership.ts";
import { noteShortLocks } from "../../stored/state/short_locks.ts";
import type { Term } from "../../stored/state/term.ts";
import { noteDropped } from "../../transfer/restore/dropped.ts";
import { requireNoneDropped } from "../../stored/state/dropped.ts";
import { isRestoreDue } from "../../stored/state/unread.ts";
import { noteKeys } from "../../stored/state/used_keys.ts";
import { unlessJustFailed } from "../verify/failed_passes.ts";
import { type Unwritten, writeOrRehearsePoint } from "./fresh_point.ts";
import {
  heldBy,
  type PackBytes,
  packBytesOf,
  PackPlan,
  type PlannedRemoval,
  type Unused,
} from "./pack_plan.ts";
import { restoreLostStamps } from "../verify/lost_stamps.ts";
import { repairIncomplete } from "../verify/repair.ts";
import { repairCatalog } from "../verify/repair_catalog.ts";
import { isPassTooEarly, needsWholePass } from "./need_of_pass.ts";
import { LiveSet } from "../live_set.ts";
import { type KeptPoints, keptPointsOf, segmentsOf } from "../../stored/points/kept.ts";
import { markMissing, NewestCopies } from "../verify/reconcile.ts";
import { Gate, type OnRefusedRemoval } from "./gate.ts";
import { Unneeded } from "./unneeded.ts";
import { repack } from "./repack.ts";
import { acceptKeep, noteLongerKeep, shortenedKeep } from "./shortened_keep.ts";
import { orderThaw } from "../../transfer/read/thaw.ts";
import { type InventoryPack, PackInventory } from "../../stored/copies/inventory.ts";
import { unreadableCatalog } from "../../stored/catalog/advice.ts";
import { restamp, retag } from "../../stored/copies/stamped_files.ts";
import { isFenceable, type Leftovers, removeSuperseded } from "./superseded.ts";

export interface ReclaimOptions {
  readonly dryRun?: boolean | undefined;
  /** True if the administrator has confirmed that the clock is right. */
  readonly trustsClock?: boolean | undefined;
  /** True if the administrator has confirmed a shorter `catalog.keep` (shortened_keep.ts). */
  readonly shortensKeep?: boolean | undefined;
  /**
   * True to read the whole catalog and list all targets, even if the index suggests nothing to do.
   */
  readonly audits?: boolean | undefined;
  /**
   * The keeper's term, if the keeper runs the pass. The keeper does not thaw packs or load
   * cartridges just to repack.
   */
  readonly term?: Term | undefined;
}

/** What a pass would do, or did. */
export interface Reclaiming {
  /**
   * For each target, the number of restore points that are merged into a single point, the new
   * base.
   */
  readonly merge: { readonly target: string; readonly points: number }[];
  readonly remove: PackBytes[];
  /** `frees` estimates the bytes that are freed once the old pack is removed. */
  readonly repack: (PackBytes & { readonly frees: number })[];
  /**
   * Packs whose repacking is left to later passes, to limit the extra space used on the targets.
   */
  readonly postpone: PackBytes[];
  /** Unused packs that the first pass after `until` will remove. */
  readonly wait: (PackBytes & { readonly until: number })[];
}

const REPAIR_BATCH = 1024;
const SUBJECT = "reclaiming packs", NO_ROOM = "room for reclaiming";
const OLD_POINTS = "removing old restore points";
const nothing = (): Reclaiming => ({ merge: [], remove: [], repack: [], postpone: [], wait: [] });

/**
 * Runs one pass, and returns what it did, or null after a dry run. `announce` receives the plan
 * before anything is removed.
 */
export async function reclaim(
  archive: Archive,
  options: ReclaimOptions,
  announce: (plan: Reclaiming) => void = () => {},
): Promise<Reclaiming | null> {
  using _lock = await archive.spool.lock("reclaim");
  const agent = agentOf(archive);
  using live = new LiveSet(archive), inventory = new PackInventory(agent);
  const pass = new ReclaimPass(agent, inventory, live, options), { clock, home } = archive;
  const { dryRun = false, audits = false } = options, at = clock.now(), began = clock.monotonic();
  await pass.requireReady();
  const shortened = options.shortensKeep ? null : await shortenedKeep(archive);
  if (shortened !== null) throw new FsError(EINVAL, shortened);
  if (!dryRun) await acceptKeep(archive);
  if (!audits && !await needsWholePass(archive, dryRun)) {
    announce(nothing());
    return dryRun ? null : nothing();
  }
  const plan = await pass.plan().catch((e: unknown) => {
    throw e instanceof NotUnderstoodError
      ? new NotUnderstoodError(`nothing is removed: ${e.message}`)
      : e;
  });
  announce(plan.told);
  const done = dryRun ? null : await pass.perform(plan), problems = pass.problems();
  if (!dryRun) {
    await home.set("reclaim.audit", { at, tookMs: clock.monotonic() - began, problems });
    if (await home.get("reclaim.failed") !== null) await home.set("reclaim.failed", null);
  }
  pass.tellRest();
  for (const subject of [OLD_POINTS, NO_ROOM, SUBJECT]) {
    const found = revived(problems).find((one) => one.subject === subject);
    if (found === undefined) archive.monitor.clear(subject);
    else archive.monitor.show(found);
  }
  return done;
}

const revived = (stored: readonly StoredProblem[] = []): Problem[] =>
  stored.map(({ subject, scope, text }) => problem(subject, scope, text));

/**
 * Runs a pass if one is due. The keeper may call this at any time. Returns the problems of the last
 * whole pass, even if a command ran that pass. Only another whole pass can clear these problems, so
 * a whole pass stays due while any problem remains.
 */
export async function reclaimIfDue(archive: Archive, term?: Term): Promise<Problem[]> {
  const { home, policy: { reclaim: { everyMs } } } = archive;
  // Note the period even while reclaiming is off, since one edit may turn it on and shorten `keep`.
  await noteLongerKeep(archive);
  if (everyMs === null) return [];
  // A target that fails has an alert of its own, and a pass that is due meets the failure again.
  const shortened = await shortenedKeep(archive).catch(rethrowIfFatal);
  if (typeof shortened === "string") return [problem("catalog.keep", "catalog", shortened)];
  if (shortened === null) await acceptKeep(archive);
  const standing = async () => revived((await home.get("reclaim.audit"))?.problems);
  await passIfDue(archive, everyMs, { term, audits: (await standing()).length > 0 });
  return await standing();
}

/**
 * Runs a pass if one is due. A pass that fails remains due. If a pass has postponed some repacking,
 * the next one is due as soon as the old editions can be removed.
 */
async function passIfDue(archive: Archive, everyMs: number, { term, audits }: ReclaimOptions) {
  const { home, clock, monitor, policy } = archive;
  const now = clock.now(), resumesAt = await home.get("reclaim.resume") ?? Infinity;
  const isDue = now >= resumesAt || Math.abs(now - (await home.get("reclaim.at") ?? 0)) >= everyMs;
  if (!(isDue || audits) || await isPassTooEarly(archive)) return;
  const { remove, repack, postpone } =
    (await unlessJustFailed(archive, "reclaim.failed", () => reclaim(archive, { term, audits })))!;
  await home.set("reclaim.resume", postpone.length > 0 ? clock.now() + shortGraceMs(policy) : null);
  await home.set("reclaim.at", now);
  if (remove.length + repack.length === 0) return;
  monitor.log(`reclaiming: packs removed: ${remove.length}, repacked: ${repack.length}`);
}

interface ReclaimPlan {
  readonly told: Reclaiming;
  readonly keptByTarget: readonly KeptPoints[];
  readonly packPlan: PackPlan;
  /** The unused packs of `packPlan` that this pass marks for deletion or removes. */
  readonly dead: readonly PlannedRemoval[];
}

class ReclaimPass {
  readonly #now: number;
  readonly #deletionMarks: DeletionMarks;
  readonly #gate: Gate;
  readonly #done = nothing();
  readonly #failures: [pack: string, FsError][] = [];
  #marks: DeletionMark[] = [];
  /** The oldest deletion mark of each pack, by id, as of the start of this pass. */
  #oldest = new Map<string, DeletionMark>();
  #removing = new Map<string, DeletionMark>();
  #unwritten: Unwritten | null = null;
  /** The number of needed copies that their targets have lost. */
  #missing = 0;
  /**
   * The records that this pass has queued for repair. The pass repairs only these, because the
   * whole queue can be weeks of work.
   */
  readonly #toRepair: { ino: number }[] = [];
  /** Describes what a target has failed to store, if anything. */
  #refusal: string | null = null;
  /**
   * The error for the first catalog object that a target refused to remove. Such an object has
   * expired, so it keeps no pack from being removed.
   */
  #stuck: string | null = null;
  readonly #onRefusal: OnRefusedRemoval = ({ message }) => void (this.#stuck ??= message);

  constructor(
    private readonly agent: Agent,
    private readonly inventory: PackInventory,
    private readonly live: LiveSet,
    private readonly options: ReclaimOptions,
  ) {
    this.#now = agent.clock.now();
    this.#deletionMarks = new DeletionMarks(agent);
    this.#gate = new Gate(agent, options.term);
  }

  async requireReady(): Promise<void> {
    const { agent, options: { dryRun, trustsClock } } = this, now = this.#now;
    await this.#gate.requireTerm();
    // A file that goes by the wrong rule may get no copy, and its earlier one would then expire.
    requireNoFlaw(agent.policy, "unknown user");
    if (await isRestoreDue(agent)) {
      const why = "this volume has only a part of the archive, so nothing is removed";
      throw new FsError(EINVAL, `${why}: run \`scoutfs archive restore --all\` first`);
    }
    requireNoneDropped(await noteDropped(agent, { dryRun }), "nothing is removed");
    if (!trustsClock) await requireSteadyClock(agent, now);
    else if (!dryRun) await trustClock(agent, now);
    await this.#requireTargets();
  }

  async plan(): Promise<ReclaimPlan> {
    const { agent, inventory, live, options: { dryRun = false, term } } = this, now = this.#now;
    this.#marks = (await this.#deletionMarks.list("condemned")).sort((a, b) => b.since - a.since);
    const timely = this.#marks.filter(({ since }) => since <= now + SKEW_MS);
    this.#oldest = new Map(timely.map((s) => [s.id, s]));
    this.#removing = new Map((await this.#deletionMarks.list("removing")).map((s) => [s.id, s]));
    const fences = this.#oldest.values().some((mark) => this.#isFenced(mark));
    const unwritten = this.#unwritten = dryRun ? null : await writeOrRehearsePoint(agent, fences);
    if (unwritten) this.#refusal = `target ${unwritten.target} did not store the restore point`;
    const keptByTarget = await this.#readCatalog().catch(async (e) => {
      if (dryRun || !isLost(e)) throw e;
      for (const name of agent.targets.keys()) await repairCatalog(agent, name);
      return await this.#readCatalog();
    }).catch((e) => {
      throw unreadableCatalog(unreadable(e), !dryRun);
    });
    if (!dryRun) await retag(agent.volume, live.untagged);
    for (const { file, stamp, unread } of await restoreLostStamps(agent, live.unstamped, dryRun)) {
      if (unread !== null) {
        const advice = "thaw the pack, or delete the file";
        throw new FsError(EIO, `nothing is removed: ${nameOf(file)} is ${unread}: ${advice}`);
      }
      if (stamp !== null) live.addStamp(stamp);
    }
    await inventory.take([...agent.targets.keys()]);
    // Check the labels again, because a target that was unmounted meanwhile appears to be empty.
    await this.#requireTargets();
    if (!dryRun) await forgetLosses(agent, unwritten !== null);
    for (const id of this.#removing.keys()) inventory.mention(id);
    const planOptions = {
      now,
      removing: new Set(this.#removing.keys()),
      fetchesAll: term === undefined,
      dueAt: (pack: InventoryPack, unused: Unused) => this.#dueAt(pack, unused),
    };
    const packPlan = await PackPlan.of(inventory, this.live, planOptions);
    for (const failure of packPlan.failures) this.#failures.push(failure);
    const dead = packPlan.dead.filter(({ pack, replacedBy }) =>
      unwritten === null || replacedBy === null && !unwritten.stems.has(stemOf(pack))
    );
    const plan = { told: nothing(), keptByTarget, packPlan, dead };
    this.#tell(plan);
    return plan;
  }

  async #requireTargets(): Promise<void> {
    for (const name of this.agent.targets.keys()) {
      await requireOwned(this.agent, name).catch((e) => {
        throw new FsError(rethrowIfFatal(e).errno, `nothing is removed: ${e.message}`);
      });
    }
  }

  async #readCatalog(): Promise<KeptPoints[]> {
    const { agent } = this, { catalog } = agent.policy, pointLists: PointList[] = [];
    for (const target of agent.targets.values()) {
      const tip = catalog.targets.includes(target.name) && await Chain.tipOf(agent, target.name);
      const pointList = await readPointList(target, agent.id);
      // Look for lost points that were once the target's newest, unless this pass could not store
      // its restore point. A full target cannot be repaired, so insisting on these points would
      // keep it full forever.
      const former = this.#unwritten ? [] : await lostTipsOn(agent, target.name);
      const [lost] = lacking(pointList, former.concat(tip || []));
      if (lost !== undefined) {
        throw pointList.unreadable.at(-1)?.error ??
          new DamageError(`target ${target.name}: restore point ${lost} is lost`);
      }
      pointLists.push(pointList);
    }
    const keptByTarget = keptPointsOf(pointLists, catalog, this.#now);
    for (const keptPoints of keptByTarget) {
      try {
        await this.live.addPoints(keptPoints);
      } catch (e) {
        if (!isLost(e) || !await wasMerged(keptPoints.pointList)) throw e;
        return await this.#readCatalog();
      }
    }
    return keptByTarget;
  }

  #tell({ told, keptByTarget, packPlan, dead: all }: ReclaimPlan): void {
    for (const { pack, bytes, until } of all) {
      if (until <= this.#now) told.remove.push({ pack, bytes });
      else told.wait.push({ pack, bytes, until });
    }
    if (this.#unwritten) return;
    for (const { pointList: { target, live }, cut, base } of keptByTarget) {
      if (base !== null) told.merge.push({ target: target.name, points: live.indexOf(cut!) + 1 });
    }
    for (const { editions: [pack], bytes } of packPlan.repackings) {
      const frees = Math.max(0, heldBy(pack) - bytes * this.inventory.namesOf(pack).length);
      told.repack.push({ ...packBytesOf(pack), frees });
    }
    for (const pack of packPlan.postponed) told.postpone.push(pack);
  }

  async #dueAt(pack: InventoryPack, { replacedBy, mayBeYoung }: Unused): Promise<number> {
    let lockedUntil = 0;
    for (const { target: { locks }, key } of [...pack.locations, ...pack.manifests]) {
      if (locks !== undefined) lockedUntil = Math.max(lockedUntil, await locks.lockedUntil(key));
    }
    if (this.#removing.has(pack.id)) return lockedUntil;
    const { policy } = this.agent,
      graceMs = replacedBy ? shortGraceMs(policy) : policy.reclaim.graceMs;
    const since = this.#oldest.get(pack.id)?.since ?? this.#now;
    return Math.max(
      lockedUntil,
      since + graceMs + (mayBeYoung ? policy.catalog.keepMs : 0),
      ...pack.locations.map(({ target }) => this.inventory.paidUntil(pack, target.name, since)),
    );
  }

  async perform(plan: ReclaimPlan): Promise<Reclaiming> {
    await this.#findMissing(plan);
    const leftovers = this.#unwritten ? [] : await this.#mergePoints(plan);
    const dead = new Set(plan.dead.map(({ pack }) => pack).concat(leftovers.map(({ id }) => id)));
    for (const mark of this.#marks) {
      if (dead.has(mark.id) && this.#oldest.get(mark.id) === mark) continue;
      await this.#deletionMarks.drop("condemned", mark);
    }
    for (const one of leftovers) await this.#removeLeftovers(one);
    await this.#executeAll(plan);
    if (!this.#unwritten) await this.#tendLiving(plan);
    await this.agent.volume.sync();
    return this.#done;
  }

  /**
   * Marks for repair the needed copies that are missing from their targets. This costs little,
   * because the pass has listed the targets anyway.
   */
  async #findMissing({ packPlan, told }: ReclaimPlan): Promise<void> {
    const { inventory } = this, dead = new Set(packPlan.dead.map(({ pack }) => pack));
    const leaving = new Set(told.remove.map(({ pack }) => pack));
    const newest = new NewestCopies(inventory, leaving);
    for await (const packs of inventory.editions()) {
      for (const pack of packs.filter(({ id }) => !dead.has(id))) {
        await this.#attempt(pack.id, async () => {
          const missing = await markMissing(inventory, pack);
          if (missing > 0) this.#toRepair.push({ ino: pack.record!.ino });
          this.#missing += missing;
        });
      }
      newest.add(packs);
    }
    if (this.#failures.length === 0) await newest.renewLastStored();
  }

  async #tendLiving({ packPlan }: ReclaimPlan): Promise<void> {
    const { inventory } = this, { records } = inventory.copies;
    for (const pack of packPlan.unrecorded) this.#toRepair.push(await records.add(pack.facts!));
    await repairIncomplete(this.agent, batchesOf(this.#toRepair, REPAIR_BATCH));
    for (const [pack, bytes] of packPlan.lean) await records.setLean(pack.record!, bytes);
    for (const { from, to } of packPlan.restampings) {
      await this.#attempt(to.id, () => restamp(inventory, from, to));
    }
    using phase = this.agent.monitor.begin("repacking", "pack");
    for (const { editions } of packPlan.repackings) {
      await this.#attempt(editions[0].id, () => this.#repack(editions));
      phase.count++;
    }
    for (const pack of packPlan.postponed) this.#done.postpone.push(pack);
  }

  async #mergePoints({ keptByTarget, told }: ReclaimPlan): Promise<Leftovers[]> {
    const leftovers: Leftovers[] = [];
    for (const keptPoints of keptByTarget) {
      try {
        leftovers.push(...await this.#mergeOn(keptPoints, told));
      } catch (e) {
        // Ignore the loss of the points if the target has a new base. A pass or a drain on another
        // host may have merged the points into that base.
        const { target, base: former } = keptPoints.pointList;
        const { base } = isLost(e) ? await readPointList(target, this.agent.id) : {};
        if (!base || base.key === former?.key) throw e;
        // Check that the new base is readable. This pass may have written that base itself, and
        // damage to it may have caused the error.
        for (const segment of segmentsOf(base.head)) await readSegment(target, segment);
      }
    }
    return leftovers;
  }

  async #mergeOn({ pointList, cut, base }: KeptPoints, told: Reclaiming): Promise<Leftovers[]> {
    await this.#gate.requireTerm();
    const id = await requireOwned(this.agent, pointList.target.name);
    try {
      if (base !== null) {
        await noteKeys(this.agent, pointList.target);
        await merge(this.agent, pointList, cut!, base);
        await noteShortLocks(this.agent, pointList.target, id);
      }
    } catch (e) {
      if (!isTargetFailure(e, "unavailable")) throw e;
      // Carry on without merging. The unmerged points have expired, so they keep no pack from being
      // removed.
      await this.#requireTargets();
      this.#refusal = `old restore points are not merged: ${rethrowIfFatal(e).message}`;
      return [];
    }
    this.#done.merge.push(...told.merge.filter(({ target }) => target === pointList.target.name));
    return await removeSuperseded(this.#gate, pointList.target.name, this.#onRefusal);
  }

  /**
   * Whether the deletion mark is for the segments of an unfinished restore point, and its short
   * grace period has ended. This pass then writes its own point so that the unfinished point can
   * never be completed (points/fence.ts). The grace period is not needed for safety. It only avoids
   * aborting a writer that is still at work.
   */
  #isFenced({ id, since }: DeletionMark): boolean {
    return isFenceable(id) && since + shortGraceMs(this.agent.policy) <= this.#now;
  }

  async #removeLeftovers({ id, name, keys }: Leftovers): Promise<void> {
    const mark = this.#oldest.get(id);
    if (mark === undefined) return await this.#mark(id);
    // If the unfinished point could still be completed, wait for `catalog.keep` plus the grace
    // period. A head that is stored for these segments even later has already expired, and is
    // ignored.
    const { reclaim: { graceMs }, catalog: { keepMs } } = this.agent.policy;
    if (!this.#isFenced(mark) && this.#now < mark.since + keepMs + graceMs) return;
    if (await this.#gate.removeFromCatalog(name, keys, this.#onRefusal)) {
      await this.#deletionMarks.drop("condemned", mark);
    }
  }

  async #executeAll(plan: ReclaimPlan): Promise<void> {
    using phase = this.agent.monitor.begin("marking and removing unused packs", "pack");
    for (const one of plan.dead) {
      await this.#attempt(one.pack, () => this.#execute(one));
      phase.count++;
    }
  }

  async #execute({ pack: id, bytes, replacedBy, until }: PlannedRemoval): Promise<void> {
    const mark = this.#removing.get(id) ?? this.#oldest.get(id);
    if (mark === undefined) await this.#mark(id);
    if (mark === undefined || until > this.#now) {
      return void this.#done.wait.push({ pack: id, bytes, until });
    }
    const unused = { mark, replacedBy, isBegun: this.#removing.has(id) };
    const proof = await Unneeded.prove(this.#gate, this.inventory, this.live, unused);
    if (proof === null || !await this.#gate.removeUnneeded(this.inventory, proof)) return;
    this.#done.remove.push({ pack: id, bytes });
  }

  /**
   * Marks a pack, or leftover segments, for deletion as of now. The time when the pass began would
   * be wrong, because the pass may have been suspended since, and the marked objects may be newer
   * than that.
   */
  #mark(id: string): Promise<void> {
    return this.#deletionMarks.mark({ id, since: Math.max(this.#now, this.agent.clock.now()) });
  }

  async #repack(editions: readonly InventoryPack[]): Promise<void> {
    const { inventory } = this, [latest] = editions;
    // Do not repack if one of the pack's targets refuses removals. The old edition would stay, and
    // the new one would only use more space.
    if (inventory.namesOf(latest).some((name) => this.#gate.letsNothingGo(name))) return;
    await this.#gate.requireTerm();
    const made = await repack(inventory, editions, this.live.contentsIn(latest.id))
      .catch((e) => this.options.term === undefined ? orderThaw(this.agent, e) : Promise.reject(e));
    await restamp(inventory, editions.map(({ id }) => id), made);
    // Mark the old editions for deletion. That is safe, because the pass that removes them checks
    // them again.
    for (const { id } of editions) await this.#mark(id);
    const frees = Math.max(0, heldBy(latest) - heldBy(made));
    this.#done.repack.push({ ...packBytesOf(latest), frees });
  }

  /**
   * Runs `work` for one pack and records any failure, so that the other packs can proceed. If a
   * drain has moved the pack meanwhile, ignores the failure and leaves the pack to the next pass.
   */
  async #attempt(id: string, work: () => Promise<unknown>): Promise<void> {
    this.agent.signal.throwIfAborted();
    const failure = await work().then(() => null, rethrowIfFatal);
    if (failure === null || await this.inventory.wasDrained(id).catch(rethrowIfFatal) === true) {
      return;
    }
    this.#failures.push([id, failure]);
  }

  #adviceForRoom(): string {
    const { remove, wait } = this.#done, again = "run `scoutfs archive reclaim` again";
    if (remove.length > 0) return `unused packs were removed, so ${again}`;
    const free = `if it is full, enlarge it or move other data off it, and ${again}`;
    if (wait.length === 0) return `no pack can go without that; ${free}`;
    const first = wait.reduce((time, { until }) => Math.min(time, until), Infinity);
    const time = timeText(first, this.agent.zone);
    return `a run after ${time} removes unused packs all the same; or, ${free}`;
  }

  /**
   * Reports cold packs, thaws and missing copies. These findings do not make another pass due,
   * unlike those that `problems` returns.
   */
  tellRest(): void {
    const { monitor } = this.agent;
    const cold = this.#failures.filter(([, e]) => isTargetFailure(e, "cold")).length;
    const thawing = this.#failures.filter(([, e]) => isTargetFailure(e, "thawing")).length;
    if (cold > 0) monitor.log(`cold packs that only \`scoutfs archive reclaim\` repacks: ${cold}`);
    if (thawing > 0) {
      monitor.log(`packs that are being thawed, for a later pass to repack: ${thawing}`);
    }
    // Raise an alert for missing copies only in a command, where it makes the command fail. In the
    // keeper, the alert would stay raised long after the copies were repaired.
    if (this.#missing > 0 && this.options.term === undefined) {
      const what = `copies of packs that were missing: ${this.#missing}`;
      monitor.raise("missing copies", `${what}; see \`scoutfs archive status\``);
    }
  }

  problems(): StoredProblem[] {
    const problems: StoredProblem[] = [],
      failures = this.#failures.filter(([, e]) => !isColdFailure(e));
    if (this.#stuck !== null) {
      const text = `an old restore point stays: ${this.#stuck}`;
      problems.push({ subject: OLD_POINTS, scope: "catalog", text });
    }
    if (this.#refusal !== null) {
      const text = `${this.#refusal}: ${this.#adviceForRoom()}`;
      problems.push({ subject: NO_ROOM, scope: "catalog", text });
    }
    if (failures.length > 0) {
      const [[id, { message }]] = failures;
      const more = failures.length > 1 ? ` and ${failures.length - 1} more` : "";
      const text = `cannot reclaim pack ${id}${more}: ${message}`;
      problems.push({ subject: SUBJECT, scope: "target", text });
    }
    return problems;
  }
}
