/**
 * Writes a restore point to all catalog targets. The keeper calls `writePoint` regularly, and
 * reclaiming calls it before it removes anything. One walk of the meta_seq index serves all
 * targets. The walk starts at the cursor of the target that is furthest behind (chain.ts).
 *
 * Invariants:
 * - A head is stored only after its segments have been read back, and after the volume has
 *   committed everything that they record.
 * - An inode counts as deleted only when the volume confirms it. Absence from a walk proves
 *   nothing, because walks omit the inodes that are being changed.
 * - A point without a baseline (baseline.ts) can record deletions only by a full scan.
 */

import { ROOT_INO } from "../../../format/constants.ts";
import { textOfBytes } from "../../../format/text.ts";
import type { InodeInfo, Position } from "../../../fs/live/volume.ts";
import { loadedAhead } from "../../base/ahead.ts";
import { newId } from "../../base/env.ts";
import { isTargetFailure, rethrowIfFatal } from "../../base/errors.ts";
import { restAfter, SHARE } from "../../base/pauses.ts";
import { followClock, hasStepped, SKEW_MS } from "../state/clock.ts";
import type { Archive } from "../state/home.ts";
import { replacingInodes } from "../state/name_notes.ts";
import { CHANGING, FOREVER, START } from "../state/queues.ts";
import { StoreFence } from "../state/store_fence.ts";
import { noteKeys } from "../state/used_keys.ts";
import { isAccountedFor } from "../state/unread.ts";
import { IndexError } from "../../base/database.ts";
import { KeptIndex } from "../index/open.ts";
import { PointBaseline } from "./baseline.ts";
import { Chain } from "./chain.ts";
import { requireRoomInHead, segmentKey } from "../catalog/documents.ts";
import { Fence, Overtaken } from "./fence.ts";
import { batchesOf, InodeSet } from "../catalog/inode_set.ts";
import { encodeSegment, type Segment, storeVerified } from "../catalog/objects.ts";
import type { InodeRecord } from "../catalog/record.ts";
import { freezeAt } from "./indexing.ts";
import { Recorder } from "./recorder.ts";

export interface PointOptions {
  /** Called with batches of the changed or newly found inodes. An inode can occur repeatedly. */
  readonly onInodes?: ((infos: InodeInfo[]) => Promise<void>) | undefined;
  /**
   * True forces a walk of all inodes, and false avoids one unless a target needs a base. By
   * default, all inodes are walked if the point would otherwise miss deletions, provided that the
   * walk is cheap or enough time has passed since the last one.
   */
  readonly fullScan?: boolean | undefined;
  /**
   * If true, all other points that are being written are cancelled (fence.ts), and this point is
   * written even if nothing has changed.
   */
  readonly fences?: boolean | undefined;
}

export interface PointResult {
  readonly time: number;
  /** False if nothing had changed, so that no point was needed. */
  readonly isWritten: boolean;
  /** The catalog targets that are up to date. An alert has been raised for each of the others. */
  readonly targets: readonly string[];
}

const CHEAP_FULL_SCAN_INODES = 20_000;
const BATCH = 1024;
const MOST_TRIES = 8, PAUSE_MS = 200;

const subjectOf = (name: string): string => `catalog on ${name}`;

/** When the catalog was last known to be current on some target. */
export const newestPointTime = (archive: Archive): Promise<number | null> =>
  archive.home.get("catalog.time");

/**
 * Writes a point if anything has changed. A failing target is skipped, but the call fails if no
 * target stores the point.
 *
 * The spool's lock excludes only the processes of this host, because a cluster-wide lock would let
 * a frozen keeper stop the catalog. If another node takes the point's number first, the point is
 * written again.
 */
export async function writePoint(
  archive: Archive,
  options: PointOptions = {},
): Promise<PointResult> {
  using _lock = await archive.spool.lock("catalog");
  if (options.fences) await Fence.raise(archive);
  for (let tries = 1, usesIndex = true;; tries++) {
    using kept = usesIndex ? new KeptIndex(archive, archive.id) : null;
    try {
      const write = () => new PointWriter(archive, options, kept).write(tries < MOST_TRIES);
      return await (kept === null ? write() : kept.repairing(write));
    } catch (e) {
      if (e instanceof IndexError) usesIndex = false;
      else if (!(e instanceof Overtaken)) throw e;
    }
    await archive.clock.sleep(archive.random.u32() % (tries * PAUSE_MS));
  }
}

/**
 * Builds the records of a point with a full scan, and passes each record to `take`. Stores nothing
 * on the targets. Returns the inodes that cannot be read.
 */
export async function rehearsePoint(
  archive: Archive,
  take: (record: InodeRecord) => void,
): Promise<number[]> {
  using _lock = await archive.spool.lock("catalog");
  return await new PointWriter(archive, { fullScan: true }, null, take).rehearse();
}

/**
 * Reads the whole chain of points on a catalog target. Returns false if the chain is absent or
 * damaged, in which case the target's next point is a base.
 */
export async function verifyCatalog(archive: Archive, name: string): Promise<boolean> {
  using _lock = await archive.spool.lock("catalog");
  const chain = await Chain.open(archive, name);
  await chain.verify();
  return chain.tip !== null;
}

class PointWriter {
  readonly #id: string;
  /** The targets that have not failed. */
  readonly #names: Set<string>;
  readonly #chains = new Map<string, Chain>();
  #baseline: PointBaseline | null = null;
  readonly #recorder: Recorder;
  #segments = 0;
  #mayRetry = false;

  constructor(
    private readonly archive: Archive,
    private readonly options: PointOptions,
    private readonly kept: KeptIndex | null,
    /**
     * If this function is given, the records are passed to it and are not stored on the targets.
     */
    private readonly take?: (record: InodeRecord) => void,
  ) {
    this.#id = newId(archive.random);
    this.#names = new Set(archive.policy.catalog.targets);
    this.#recorder = new Recorder(
      archive,
      (plain) => this.#store(plain),
      (record, options) => this.#baseline?.has(record, options) ?? false,
    );
  }

  async write(mayRetry: boolean): Promise<PointResult> {
    const { home, clock, volume, monitor } = this.archive;
    this.#mayRetry = mayRetry;
    const began = clock.now(), newestBefore = await newestPointTime(this.archive);
    const fence = await Fence.read(this.archive);
    await this.#openChains();
    await using storing = new AsyncDisposableStack();
    await this.#eachTarget(async (name) => {
      const id = (await home.get(`target.${name}`))!;
      storing.use(await new StoreFence(this.archive, name, id).beginStoring());
    });
    await this.#findBaseline();
    const suspects = await home.get("catalog.suspects") ?? [];
    const partial = await home.get("partial") ?? false, time = clock.now();
    const { known, seq, alive } = await this.#recordChanges();
    const deleted = alive === null ? await this.#findDeleted(suspects) : null;
    if (deleted?.isEmpty === false) await this.#recordReplacing();
    // Start again if this process has stalled while another wrote a much newer point. This point
    // would follow that one with outdated records. Deleted files would then reappear, and their
    // packs could not be reclaimed for another `keep` period.
    const newest = await newestPointTime(this.archive);
    if (newest !== newestBefore && newest! > began + SKEW_MS) throw new Overtaken();
    await this.#keepFailures();
    const serial = await home.get("catalog.serial") ?? 0;
    // After a step of the clock, write a point even if nothing has changed. A restore of the present
    // time would otherwise choose an earlier point, whose time fits better.
    const isWritten = this.options.fences || !this.#recorder.recorded.isEmpty ||
      alive !== null && (this.#baseline?.needsFullScan || this.#hasEnded(known!, alive)) ||
      deleted?.isEmpty === false ||
      this.#chains.values().some((chain) => !chain.isAt(serial, partial)) ||
      await hasStepped(this.archive, newestBefore ?? time, time);
    if (isWritten) {
      await this.#finish({ serial: serial + 1, seq, time, partial }, { alive, deleted }, fence);
    } else if (!this.#recorder.present.isEmpty) {
      for (const chain of this.#chains.values()) await chain.skipTo(seq);
    }
    if (suspects.length > 0 && (alive ?? deleted) !== null) await this.#clearSuspects(suspects);
    await followClock(this.archive, time);
    await home.set("catalog.time", time);
    await volume.sync();
    monitor.since.newestPoint = time;
    for (const name of this.#names) monitor.clear(subjectOf(name));
    return { time, isWritten, targets: [...this.#names] };
  }

  async rehearse(): Promise<number[]> {
    await this.#openChains();
    await this.#recordChanges();
    await this.#recorder.finish();
    return [...this.#recorder.failures.keys()];
  }

  #openChains(): Promise<void> {
    return this.#eachTarget(async (name) => {
      this.#chains.set(name, await Chain.open(this.archive, name));
    });
  }

  /** Sets up the baseline, if all targets have the same newest point and the index ends there. */
  async #findBaseline(): Promise<void> {
    const { archive, kept } = this;
    const [tip, ...others] = new Set(this.#chains.values().map((chain) => chain.tip?.id));
    if (kept === null || tip === undefined || others.length > 0) return;
    // Check whether an interrupted attempt may have left a point after the tip. The index must
    // include that point, since it can list files that have since been deleted.
    const serial = await archive.home.get("catalog.serial");
    const mayBeBehind = this.#chains.values().some((chain) => chain.tip?.serial !== serial);
    const isCurrent = await freezeAt(archive, kept, tip, mayBeBehind).catch((e) => {
      // Ignore a failure unless it is the index's own. `followPoints` reports the ignored failures
      // after the point is written.
      if (rethrowIfFatal(e) instanceof IndexError) throw e;
    });
    if (!isCurrent) return;
    this.#baseline = new PointBaseline(kept.index, [...this.#chains.keys()]);
  }

  /** Returns the inodes deleted since the previous point, or null if there is no baseline. */
  async #findDeleted(suspects: readonly number[]): Promise<InodeSet | null> {
    const baseline = this.#baseline, recorder = this.#recorder;
    if (baseline === null) return null;
    const wasThere = (ino: number) => baseline.knows(ino) || recorder.recorded.has(ino);
    const unnamed = Iterator.from(recorder.nameless).filter(wasThere);
    return await baseline.deleted(this.archive.volume, [...suspects, ...unnamed], async (inos) => {
      const infos = await recorder.record(inos), found = new Set(infos.map(({ ino }) => ino));
      if (infos.length > 0) await this.options.onInodes?.(infos);
      return inos.filter((ino) => !found.has(ino) && !recorder.failures.has(ino) && wasThere(ino));
    });
  }

  /**
   * Records the current inodes of the names whose files keep being replaced by renames
   * (name_notes.ts). Call it after finding deletions. Otherwise the point could record that a
   * name's old inode is deleted, and lack the inode that replaced it.
   */
  async #recordReplacing(): Promise<void> {
    for await (const inos of replacingInodes(this.archive.volume)) {
      const infos = await this.#recorder.record(
        inos.filter((ino) => !this.#recorder.present.has(ino)),
      );
      if (infos.length > 0) await this.options.onInodes?.(infos);
    }
  }

  /** Removes `seen` from the stored suspects, to which the audit may have added meanwhile. */
  async #clearSuspects(seen: readonly number[]): Promise<void> {
    const { home } = this.archive, all = new Set(await home.get("catalog.suspects"));
    await home.set("catalog.suspects", [...all.difference(new Set(seen))]);
  }

  /**
   * Whether the full scan has found a deletion that no point records yet. `known` still includes
   * inodes whose deletion an earlier point has recorded, so the baseline is consulted too.
   */
  #hasEnded(known: InodeSet, alive: InodeSet): boolean {
    return known.without(alive).some((ino) => this.#baseline?.knows(ino) ?? true);
  }

  async #recordChanges() {
    const known = await this.#wantsFullScan() ? await this.#knownInodes() : null;
    // Drop the baseline if `#knownInodes` has found a chain damaged. That chain starts again with a
    // base, which must contain even the unchanged records.
    if (this.#cursor < 0) this.#baseline = null;
    // The second walk finds the inodes that were being changed during the first.
    const seq = await this.#walkAfter(await this.#walkAfter(this.#cursor));
    await this.#recorder.record(await this.archive.home.get("catalog.failed") ?? []);
    for await (const entries of CHANGING.walk(this.archive.volume, FOREVER)) {
      await this.#recorder.record(entries.map(({ ino }) => ino));
    }
    if (known !== null) return { known, seq, alive: await this.#fullScan(known, seq) };
    await this.#recorder.renewDirectories(seq);
    return { known, seq, alive: null };
  }

  /** The meta_seq of the chain that is furthest behind, or -1 if some chain needs a base. */
  get #cursor(): number {
    return Math.min(...this.#chains.values().map((chain) => chain.tip?.seq ?? -1));
  }

  /**
   * Records the inodes that have changed after the meta_seq `cursor`, and returns the new cursor.
   */
  async #walkAfter(cursor: number): Promise<number> {
    const { volume, monitor } = this.archive;
    if (cursor < 0) await this.#recorder.record([ROOT_INO]);
    await volume.sync();
    const last = await volume.committedSeq();
    if (last <= cursor) return cursor;
    const walk = volume.walk("meta_seq", { seq: cursor + 1, ino: 0 }, last);
    const describe = (batch: Position[]) => this.#recorder.describe(batch.map(({ ino }) => ino));
    using phase = monitor.begin("writing a restore point", "inode");
    for await (const [batch, described] of loadedAhead(walk, describe)) {
      phase.count += batch.length;
      const infos = await this.#recorder.recordDescribed(described);
      if (infos.length > 0) await this.options.onInodes?.(infos);
    }
    return last;
  }

  async #wantsFullScan(): Promise<boolean> {
    if (this.#cursor < 0) return true;
    if (this.options.fullScan !== undefined) return this.options.fullScan;
    if (this.#baseline?.needsFullScan === false) return false;
    const { home, clock, policy } = this.archive,
      last = await home.get("catalog.census");
    return last === null || last.inodes <= CHEAP_FULL_SCAN_INODES ||
      Math.abs(clock.now() - last.at) >=
        Math.max(restAfter(last.tookMs, SHARE.background), policy.catalog.everyMs);
  }

  async #knownInodes(): Promise<InodeSet> {
    const known = new InodeSet();
    await this.#eachTarget(async (name) => known.addAll(await this.#chains.get(name)!.inodes()));
    return known;
  }

  /**
   * Returns all existing inodes. An inode that is only in the volume's meta_seq index, or only in
   * the catalog (`known`), is read from the volume and recorded if it exists.
   */
  async #fullScan(known: InodeSet, seq: number): Promise<InodeSet> {
    const { volume, clock, home, signal, monitor } = this.archive, recorder = this.#recorder;
    const alive = new InodeSet(), began = clock.monotonic();
    using phase = monitor.begin("scanning the volume", "inode");
    for await (const batch of volume.walk("meta_seq", START, FOREVER)) {
      signal.throwIfAborted();
      const unknown: number[] = [];
      for (const { ino } of batch) {
        if (recorder.nameless.has(ino)) continue;
        if (known.has(ino) || recorder.present.has(ino)) alive.add(ino);
        else unknown.push(ino);
      }
      const infos = await recorder.record(unknown);
      for (const { ino } of infos) alive.add(ino);
      if (infos.length > 0) await this.options.onInodes?.(infos);
      phase.count += batch.length;
    }
    await recorder.renewDirectories(seq);
    // Ask the volume about each inode that the walk has not listed. Even an inode that this point
    // has recorded may have been deleted since.
    const gone = new InodeSet();
    for (const claimed of [recorder.present, known]) {
      const unlisted = claimed.without(alive).filter((ino) => !gone.has(ino));
      for (const batch of batchesOf(unlisted, BATCH)) {
        for (const { ino } of await recorder.record(batch)) alive.add(ino);
        for (const ino of batch) if (!alive.has(ino)) gone.add(ino);
      }
    }
    if (!gone.isEmpty) await this.#recordReplacing();
    for (const ino of recorder.present.without(gone)) alive.add(ino);
    for (const ino of recorder.failures.keys()) alive.add(ino);
    const inodes = phase.count;
    await home.set("catalog.census", {
      at: clock.now(),
      tookMs: clock.monotonic() - began,
      inodes,
    });
    return alive;
  }

  /**
   * Raises an alert for inodes that could not be recorded, and saves their numbers so that each
   * later point tries them again. One damaged inode must not stop the catalog.
   */
  async #keepFailures(): Promise<void> {
    const { home, monitor } = this.archive, { failures } = this.#recorder, [first] = failures;
    if (first === undefined) monitor.clear("catalog");
    else monitor.raise("catalog", `inode ${first[0]} is missing from the catalog: ${first[1]}`);
    // Keep the earlier failures in the list, even if those inodes are readable again. `#finish`
    // removes them once every target has their records.
    const before = await home.get("catalog.failed") ?? [];
    const all = [...new Set([...failures.keys(), ...before])].slice(0, 2 * BATCH);
    if (first !== undefined) await home.set("catalog.failed", all);
  }

  async #finish(
    fields: { serial: number; seq: number; time: number; partial: boolean },
    { alive, deleted }: Record<"alive" | "deleted", InodeSet | null>,
    fence: Fence,
  ): Promise<void> {
    const { home, volume, policy } = this.archive, recorder = this.#recorder;
    const records = await recorder.finish(), inodes: Segment[] = [];
    for (const plain of (alive ?? recorder.recorded).encode()) {
      inodes.push(await this.#store(plain));
    }
    const listed = inodes.length;
    for (const plain of deleted?.encode() ?? []) inodes.push(await this.#store(plain));
    const targets: [string, string][] = [];
    for (const name of this.archive.targets.keys()) {
      const id = await home.get(`target.${name}`);
      if (id !== null && (fields.partial || await isAccountedFor(home, id))) {
        targets.push([name, id]);
      }
    }
    const era = (await home.get("era"))!, fullScan = alive !== null;
    // Read the format after the records, so that it is at least as new as every stamp in them.
    const format = await home.format();
    const owner = { format, archive: this.archive.id, volume: volume.fsid, era };
    const segments = {
      records,
      census: fullScan,
      inodes,
      deleted: alive ?? deleted ? inodes.length - listed : undefined,
    };
    const head = { ...owner, id: this.#id, ...fields, targets, ...segments };
    await home.set("catalog.serial", fields.serial);
    await this.#eachTarget(async (name) => {
      await noteKeys(this.archive, this.archive.targets.get(name)!);
      await this.#chains.get(name)!.append(head, fence);
    });
    if (policy.catalog.targets.every((name) => this.#names.has(name))) {
      await home.set("catalog.failed", [...recorder.failures.keys()]);
    }
  }

  async #store(plain: Uint8Array): Promise<Segment> {
    requireRoomInHead(this.#segments);
    const [segment, bytes] = encodeSegment(segmentKey(this.#id, this.#segments++), plain);
    if (this.take !== undefined) {
      for (const line of textOfBytes(plain).trimEnd().split("\n")) this.take(JSON.parse(line));
      return segment;
    }
    await this.#eachTarget((name) =>
      storeVerified(this.archive.targets.get(name)!, segment.key, bytes)
    );
    return segment;
  }

  /**
   * Runs `work` for each target. A target that fails gets an alert, and is dropped from this point.
   * Throws when no target is left. Throws `Overtaken` if an object's key is already taken and the
   * point may be tried again.
   */
  async #eachTarget(work: (name: string) => Promise<void>): Promise<void> {
    for (const name of this.#names) {
      try {
        await work(name);
      } catch (e) {
        if (this.#mayRetry && isTargetFailure(e, "exists")) throw new Overtaken();
        this.archive.monitor.raise(
          subjectOf(name),
          `cannot write a restore point: ${rethrowIfFatal(e).message}`,
          isTargetFailure(e, "unavailable") ? `target ${name}` : undefined,
        );
        this.#names.delete(name);
        this.#chains.delete(name);
        if (this.#names.size === 0) throw e;
      }
    }
  }
}
