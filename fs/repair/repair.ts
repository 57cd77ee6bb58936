/**
 * Repair (e2fsck's way: one problem table, passes that run until nothing is left to repair).
 *
 * A repair is a number of rounds. Each checks the whole volume, repairs what it may
 * (repair_round.ts), and switches to the repaired volume with one write of the super block
 * (trees/round.ts); then the next round checks that. Structure comes first: trees whose blocks are
 * damaged, what crashed mounts left, free space. Only in a volume whose trees can all be read are
 * items repaired, in the order inodes, entries, counts, indexes, each of which the next round sees
 * settled.
 *
 * The end is a check that finds nothing more to repair; what it still finds is what is left.
 */

import { ENOSPC } from "../../format/errno.ts";
import {
  type CheckOptions,
  type CheckResult,
  DEFAULT_MEMORY,
  isSound,
  type Report,
  runCheck,
} from "../check/check.ts";
import { TempFileError } from "../check/collect/temp_file.ts";
import type { ProblemCode } from "../check/problems.ts";
import type { Device } from "../io/device.ts";
import type { Random } from "../io/env.ts";
import { FsError, isDamage } from "../io/errors.ts";
import type { QuorumSlotSetting } from "../volume/mkfs.ts";
import { Consent } from "./consent.ts";
import { Ladder, MAX_FUTILE_ROUNDS } from "./escalation.ts";
import { Findings } from "./findings.ts";
import { LostItems } from "./lost_items.ts";
import { hasLeftovers } from "./problem_kinds.ts";
import { type Checked, type Repairing, RepairRound } from "./repair_round.ts";
import { ChangedError, FixedArea } from "./supers/fixed_area.ts";
import { closeSlots } from "./supers/quorum_slots.ts";
import { repairSuperBlocks } from "./supers/super_blocks.ts";
import { FULL, growMeta } from "./supers/volume_sizes.ts";

/**
 * From this round on each must leave fewer problems than any before: otherwise it goes in circles.
 */
const MAX_ROUNDS = 20;

export interface RepairOptions extends CheckOptions {
  /** `safe`: only what loses nothing; `all`: everything that can be repaired. */
  readonly mode: "safe" | "all";
  readonly random: Random;
  /** Time of new inodes. */
  readonly now: { readonly sec: number; readonly nsec: number };
  /** The rung of the ladder (escalation.ts) for what is found first; 0 unless a test climbs it. */
  readonly rung?: number;
  /** Whether problems of this kind shall be repaired; asked once a code. Default: yes. */
  readonly ask?: (code: ProblemCode, count: number) => boolean;
  /** Quorum slots of a volume of whose super blocks none that is left has any. */
  readonly slots?: readonly QuorumSlotSetting[];
  /** The data device is the volume's even if nothing shows it. */
  readonly trustData?: boolean;
  /** The fixed blocks as they were when the volume was found unused; default: as they are now. */
  readonly fixed?: FixedArea;
  /** Called once, with the data device, before the first write that may lose something. */
  readonly beforeLoss?: (data: Device) => void;
  /** One line about something that was done. */
  readonly log?: (line: string) => void;
  /** Before the check of round 1, 2, …, whose problems `onProblem` is then told. */
  readonly onRound?: (round: number) => void;
}

export interface RepairResult {
  /** The first check: what was there. */
  readonly before: Report;
  /** The last check: what is left. */
  readonly after: Report;
  /** Super block writes. */
  readonly commits: number;
  /** What crashed mounts had left was taken back. */
  readonly recovered: boolean;
  /** Something that may lose information was done. */
  readonly lossy: boolean;
  /** Why repair stopped, when that was not because nothing is left to do. */
  readonly stopped: string | null;
  /** It was no damage that stopped it: the devices are no pair, or not all there; one failed. */
  readonly failed: boolean;
}

/**
 * Checks and repairs a volume that nothing else uses. Throws DeviceError when a device fails, and
 * ChangedError when something else has written to it after all.
 */
export function repairVolume(meta: Device, data: Device, options: RepairOptions): RepairResult {
  const fixed = options.fixed ?? new FixedArea(meta);
  return new Repair(fixed.guardMeta(meta), fixed.guardData(data), options).run();
}

/** After a round: the volume is checked again, or the repair ends. */
type Next = "again" | "end";

class Repair {
  readonly #all: Repairing;
  #commits = 0;
  #recovered = false;
  #lossy = false;
  #isLossTold = false;
  #stopped: string | null = null;
  #failed = false;
  /**
   * What the last check found, the rounds that have not changed it, and the fewest problems so far.
   */
  #lastFound = "";
  #futileRounds = 0;
  #fewest = Infinity;

  readonly #meta: Device;
  readonly #data: Device;
  readonly #options: RepairOptions;

  constructor(meta: Device, data: Device, options: RepairOptions) {
    this.#meta = meta;
    this.#data = data;
    this.#options = options;
    const { mode, rung, memory, ask, random, now, slots, log, onProgress } = options;
    this.#all = {
      meta,
      data,
      consent: new Consent(mode, ask),
      lost: new LostItems(random, mode === "safe", onProgress),
      ladder: mode === "all" && ask === undefined
        ? new Ladder(rung ?? 0, memory ?? DEFAULT_MEMORY)
        : null,
      deadSlots: new Set(),
      random,
      now,
      slots,
      log: (line) => log?.(line),
      beforeLoss: () => this.#beforeLoss(),
    };
  }

  run(): RepairResult {
    let before: Report | null = null;
    for (let n = 1;; n++) {
      using findings = new Findings(this.#options.memory ?? DEFAULT_MEMORY, this.#options.tempDir);
      const result = this.#check(n, findings);
      const after = result.report;
      before ??= after;
      if (this.#repair(n, result, findings) === "again") {
        this.#commits++;
        continue;
      }
      return {
        before,
        after,
        commits: this.#commits,
        recovered: this.#recovered,
        lossy: this.#lossy,
        stopped: this.#stopped,
        failed: this.#failed,
      };
    }
  }

  #check(n: number, findings: Findings): CheckResult {
    const { onProblem, onRound, ...rest } = this.#options;
    onRound?.(n);
    return runCheck(this.#meta, this.#data, {
      ...rest,
      onProblem: (p) => {
        findings.add(p);
        onProblem?.(p);
      },
    });
  }

  /** Repairs what can be repaired of what a check has found. */
  #repair(n: number, { cx, items, report }: CheckResult, findings: Findings): Next {
    if (n <= MAX_ROUNDS) {
      const next = this.#repairSuperBlocks(report, findings);
      if (next !== null) return next;
    }
    if (cx === null || items === null) return "end";
    if (isSound(report) && !hasLeftovers(items)) {
      if (!report.cleanlyUnmounted && this.#all.consent.mayRecover()) this.#closeSlots();
      return "end";
    }
    if (this.#isStuck(n, report)) {
      // That something may not be repaired is no reason to complain.
      if (this.#all.consent.isUnlimited) {
        this.#stopped = "the last round could not repair anything more";
      }
      return "end";
    }
    return this.#runRound({ cx, items, report, findings });
  }

  /** Null where the super blocks are no obstacle. */
  #repairSuperBlocks(report: Report, findings: Findings): Next | null {
    const { consent, lost } = this.#all;
    const done = repairSuperBlocks(this.#meta, this.#data, {
      ...this.#options,
      report,
      findings,
      may: (code) => consent.may(code, report.counts.get(code) ?? 1),
    });
    if (done.written) {
      // Only now are the two devices known to be a pair.
      if (done.lossy) this.#beforeLoss();
      this.#lossy ||= done.lossy;
      lost.fsRootLost ||= done.fsRootLost;
      return "again";
    }
    if (done.refused === null) return null;
    // Nothing is repaired against a device that may not be the volume's.
    this.#stopped = done.refused;
    this.#failed = done.wrongDevices;
    return "end";
  }

  #beforeLoss(): void {
    if (!this.#isLossTold) this.#options.beforeLoss?.(this.#data);
    this.#isLossTold = true;
  }

  #closeSlots(): void {
    for (const slot of closeSlots(this.#meta)) {
      this.#all.log(`quorum slot ${slot} was marked as ended`);
    }
  }

  /** Whether the rounds do not get any further. */
  #isStuck(n: number, report: Report): boolean {
    const { ladder } = this.#all;
    const found = JSON.stringify([[...report.counts], report.problems.map((p) => p.message)]);
    const left = report.errors + report.warnings;
    this.#futileRounds = found === this.#lastFound ? this.#futileRounds + 1 : 0;
    const patience = (ladder?.climbs ?? 0) > 0 ? MAX_FUTILE_ROUNDS : 0;
    if (n > MAX_ROUNDS && left >= this.#fewest || this.#futileRounds > patience) return true;
    ladder?.nextRound();
    this.#lastFound = found;
    this.#fewest = Math.min(this.#fewest, left);
    return false;
  }

  #runRound(checked: Checked): Next {
    try {
      const done = new RepairRound(this.#all, checked).run();
      if (done === null) return "end";
      this.#recovered ||= done.recovered;
      this.#lossy ||= done.lossy;
      return "again";
    } catch (e) {
      if (!(e instanceof FsError) || e instanceof TempFileError || e instanceof ChangedError) {
        throw e;
      }
      if (e.errno === ENOSPC) return this.#makeRoom();
      this.#stopped = e.message;
      this.#failed = !isDamage(e);
      return "end";
    }
  }

  /** A repair needs free metadata blocks: the volume gets what its device has beyond it. */
  #makeRoom(): Next {
    const blocks = growMeta(this.#meta);
    if (blocks === 0) {
      this.#stopped = FULL;
      return "end";
    }
    this.#all.log(
      `no metadata block was free: the volume was extended by ${blocks} blocks on its device`,
    );
    return "again";
  }
}
