/**
 * One round of a repair, stage by stage over one state: recover what crashed mounts left, repair
 * the trees, then the items in them, then fields of the super block and the free space. Everything
 * is written at the end, with one switch of the super block (trees/round.ts): a stage that finds
 * that nothing may be done leaves the volume as it is.
 */

import { type ProblemCode, PROBLEMS, type Values } from "../check/problems.ts";
import { plural } from "../check/text.ts";
import type { BadBlock } from "../check/blocks/source.ts";
import type { CheckContext } from "../check/context.ts";
import { TempFileError } from "../check/collect/temp_file.ts";
import { isAllocator, isBloom, isItemTree, isServerTree, logTreeOf } from "../check/names.ts";
import type { ServerItems } from "../check/pass_roots.ts";
import type { Problem, Report } from "../check/report.ts";
import { FormatError } from "../../format/bytes.ts";
import type { Device } from "../io/device.ts";
import type { Random } from "../io/env.ts";
import { FsError } from "../io/errors.ts";
import type { QuorumSlotSetting } from "../volume/mkfs.ts";
import type { Consent } from "./consent.ts";
import type { Ladder } from "./escalation.ts";
import type { Findings } from "./findings.ts";
import { Entries } from "./items/entries.ts";
import { Fixers } from "./items/fixers.ts";
import { isOfItems } from "./items/fixers_give_up.ts";
import { FixScope } from "./items/fixers_scope.ts";
import { type Damaged, type LostItems, wholeHole } from "./lost_items.ts";
import { mayHaveLostFiles, needsMoreThanPreening } from "./preening.ts";
import {
  contradictsMerge,
  hasLeftovers,
  isDataSpaceProblem,
  isSpaceProblem,
  quorumSlots,
} from "./problem_kinds.ts";
import { resetSlots } from "./supers/quorum_slots.ts";
import { repairSlots } from "./supers/supers.ts";
import { freeDataRuns, SharedExtents } from "./trees/data_space.ts";
import { ItemPatch } from "./trees/item_patch.ts";
import { type Hole, LEAKED, type Loose } from "./trees/lost_blocks.ts";
import { Round } from "./trees/round.ts";
import { salvage } from "./trees/salvage.ts";
import { ServerTrees } from "./trees/server_trees.ts";
import { namedBy, repairItemTrees, repairServerTrees } from "./trees/structure.ts";

/** Problems that go when the tree, search file or merge that they are about is rebuilt. */
const REPAIRED_WITH_A_TREE =
  /^(meta-block-twice|block-|btree-|root-|ref-range|item-(?!seq)|srch-file|srch-comp|merge)/;

/** What all rounds of a repair have in common. */
export interface Repairing {
  readonly meta: Device;
  readonly data: Device;
  readonly consent: Consent;
  readonly lost: LostItems;
  /** Problems that come back; null where nothing may be lost, or somebody is asked before it is. */
  readonly ladder: Ladder | null;
  /** Quorum slots whose blocks the device does not accept. */
  readonly deadSlots: Set<number>;
  readonly random: Random;
  readonly now: { readonly sec: number; readonly nsec: number };
  readonly slots: readonly QuorumSlotSetting[] | undefined;
  readonly log: (line: string) => void;
  /** A round that may lose something is about to take effect. */
  readonly beforeLoss: () => void;
}

/** What a check found, for one round. */
export interface Checked {
  readonly cx: CheckContext;
  readonly items: ServerItems;
  readonly report: Report;
  readonly findings: Findings;
}

/** What a round has done. */
export interface RoundResult {
  /** What crashed mounts had left was recovered. */
  readonly recovered: boolean;
  /** Something that may lose information was done. */
  readonly lossy: boolean;
}

/** What the stages of a round hand on to each other. */
interface State {
  readonly round: Round;
  readonly servers: ServerTrees;
  readonly loose: Loose;
  /** Parts of trees that are missing. */
  readonly holes: Hole[];
  /** Trees of items were rewritten. */
  treesRewritten: boolean;
  /** Lost leaves or items were found again. */
  salvaged: boolean;
  /** There was more to be found than this round could take. */
  moreToSalvage: boolean;
}

export class RepairRound implements Damaged {
  readonly cx: CheckContext;
  readonly items: ServerItems;
  readonly findings: Findings;
  readonly allowed: readonly Problem[];
  readonly #report: Report;
  readonly #preening: boolean;
  /** What this round does, to be said when it is done. */
  readonly #notes: string[] = [];
  readonly #note = (line: string): void => void this.#notes.push(line);
  /** Something was repaired on a higher rung of the ladder. */
  #climbed = false;
  readonly #mayChange: boolean;

  readonly #r: Repairing;

  constructor(r: Repairing, { cx, items, report, findings }: Checked) {
    this.#r = r;
    this.cx = cx;
    this.items = items;
    this.findings = findings;
    this.#report = report;
    this.#preening = r.consent.mode === "safe";
    this.#mayChange = this.#mayBegin();
    this.allowed = this.#mayChange ? findings.problems.filter((p) => this.#may(p.code)) : [];
  }

  /** Repairs what one round can, and writes it; null, with nothing written, if that is nothing. */
  run(): RoundResult | null {
    if (!this.#mayChange) return null;
    const loose = this.#r.lost.search(this);
    if (this.#preening && isDoubtful(loose)) return null;
    using round = this.#begin(loose);
    const state: State = {
      round,
      servers: new ServerTrees(round),
      loose,
      holes: this.#r.lost.wholeHoles(this),
      treesRewritten: false,
      salvaged: false,
      moreToSalvage: false,
    };
    const recovered = this.#recover(state);
    this.#repairTrees(state);
    // Before items are repaired: new inodes get the numbers after it.
    if (this.#has("inode-next-ino")) round.raiseNextIno(this.findings.greatestIno);
    if (this.#preening && !state.salvaged && mayHaveLostFiles(this.cx)) return null;
    if (this.#canReadItems(state) && !this.#repairItems(state)) return null;
    this.#repairSuperFields(state);
    this.#repairFreeSpace(state);
    if (!round.changed) return null;
    return { recovered, lossy: this.#write(state) };
  }

  mayRepair = (bad: BadBlock): boolean =>
    this.findings.codesOf(bad.ref.blkno).every((code) => this.#r.consent.may(code, 1));

  #may(code: ProblemCode): boolean {
    return this.#r.consent.may(code, this.#report.counts.get(code) ?? 1);
  }

  /** Whether a problem of this kind may be repaired, and is there. */
  #has(code: ProblemCode): boolean {
    return this.allowed.some((p) => p.code === code);
  }

  /** Whether anything may be changed at all. */
  #mayBegin(): boolean {
    if (this.cx.undersized) return false;
    if (this.#preening && needsMoreThanPreening(this.#report.counts)) return false;
    // The server's trees are rebuilt from the items that can be read: the others would be lost.
    const losing = this.findings.problems.some(({ code, values }) =>
      PROBLEMS[code].repair === "lossy" && isServerTree(String(values["what"])) && !this.#may(code)
    );
    if (losing) return false;
    // Nothing can be repaired before what crashed mounts left has been recovered.
    return !hasLeftovers(this.items) || this.#r.consent.mayRecover();
  }

  /** Opens the round, with as much of the free space as is known to be free. */
  #begin(loose: Loose): Round {
    const { cx, items, findings } = this;
    const live = loose.leaves.some((leaf) => leaf.live);
    if (loose.remains === true && !live) {
      this.#note("leaves that may have belonged to an incomplete lost log tree were freed");
    }
    const lostParent = cx.badBlocks.some((b) => b.lost && b.level > 0 && !isAllocator(b.tree));
    // What may not be repaired now may be repaired later, so nothing else gets its block.
    const lostLeaf = cx.badBlocks.some((b) => b.lost && isItemTree(b.tree) && !this.mayRepair(b));
    // What may be all that is left of something is not overwritten before it has been brought back.
    const searching = live || loose.alone.length > 0 || this.#r.lost.fsRootLost;
    return new Round(cx, items, {
      random: this.#r.random,
      complete: !findings.incomplete && !lostParent && !lostLeaf && !this.#rootLost && !searching,
      conflicts: findings.conflicts,
      spared: loose.leaves.filter((leaf) => !leaf.live).sort((a, b) => b.newest - a.newest)
        .map(({ blkno }) => blkno),
    });
  }

  /** The root of a tree of items is lost. */
  get #rootLost(): boolean {
    return this.findings.problems.some((p) =>
      p.code === "root-height" && isItemTree(String(p.values["what"]))
    );
  }

  /** Stage 1: quorum blocks, and what crashed mounts left; true if those had left anything. */
  #recover({ round, servers }: State): boolean {
    const { meta, deadSlots, log } = this.#r;
    if (resetSlots(meta, this.cx.sb.hdr.fsid, quorumSlots(this.allowed), deadSlots, log)) {
      round.changed = true;
    }
    const recovered = servers.recover();
    if (recovered) this.#note("what crashed mounts had left behind was recovered");
    return recovered;
  }

  /** Stage 2: the server's trees, the trees of items, and what was found of their lost parts. */
  #repairTrees(state: State): void {
    const { round, servers, loose, holes } = state;
    const structure = {
      round,
      servers,
      findings: this.findings,
      allowed: this.allowed,
      mayRepair: this.mayRepair,
      stubborn: this.#stubborn(),
      log: this.#note,
    };
    repairServerTrees(structure);
    if (loose.lostLogTree === true) holes.push(wholeHole(LEAKED));
    state.treesRewritten = repairItemTrees(structure, holes, loose.leaves);
    const found = salvage(round, servers, holes, loose, this.findings.dataLeaks);
    if (found.leaves > 0) this.#note(`found ${plural(found.leaves, "lost block")} again`);
    if (found.staleItems > 0) {
      this.#note(
        `took ${
          plural(found.staleItems, "item")
        } from older copies of lost blocks: they may be outdated`,
      );
    }
    state.salvaged = found.leaves + found.staleItems > 0;
    state.moreToSalvage = found.more;
  }

  /** Names of trees, merges and search files that come back in every round although repaired. */
  #stubborn(): Set<string> {
    const names = new Set<string>();
    for (const { code, values } of this.allowed) {
      const what = namedBy(code, values);
      if (!REPAIRED_WITH_A_TREE.test(code)) continue;
      if (isAllocator(what) || isBloom(what)) continue;
      // Twice, and no more: what cannot be read after that is the fault of something else.
      if (this.#rung(code, values) === 1) names.add(logTreeOf(what));
    }
    return names;
  }

  /** The rung on which a problem is to be repaired. */
  #rung(code: ProblemCode, values: Values): number {
    const rung = this.#r.ladder?.climb(code, values) ?? 0;
    if (rung > 0) this.#climbed = true;
    return rung;
  }

  /** Whether all trees can be read as they are: only then their items are repaired. */
  #canReadItems({ treesRewritten, salvaged }: State): boolean {
    return !treesRewritten && !salvaged && this.#isReadable;
  }

  get #isReadable(): boolean {
    return !this.cx.badBlocks.some((b) => isItemTree(b.tree)) && !this.#rootLost &&
      !this.findings.incomplete && this.findings.serverTrees.size === 0;
  }

  /**
   * Stage 3: items of the filesystem. False, with nothing written, if some of it would lose
   * something and nothing may be lost.
   */
  #repairItems({ round, servers }: State): boolean {
    const patch = new ItemPatch(round), lossy = !this.#preening;
    if (this.allowed.some(contradictsMerge)) {
      servers.abandonMerge();
      patch.settleTotals();
      this.#note("the log merge was abandoned: the next one starts over");
    }
    const limits = { memory: round.cx.memory / 16, tempDir: round.cx.tempDir };
    using entries = new Entries(patch, this.#r.now, lossy, this.#note, limits);
    const scope = new FixScope(round, patch, entries, lossy);
    const fixers = new Fixers(scope, servers);
    const shared = new SharedExtents(round, patch);
    const repaired = this.#fixItems(patch, fixers, shared);
    if (repaired === null) return false;
    fixers.finish();
    for (const note of [...scope.notes, ...shared.notes]) this.#note(note);
    if (repaired) round.changed = true;
    const count = this.allowed.find((p) => p.code === "inode-count");
    if (count !== undefined) servers.setInodeCount(Number(count.values["found"]));
    patch.write(servers);
    return true;
  }

  /** Whether any problem of items was repaired; null if one cannot be without loss, and must be. */
  #fixItems(patch: ItemPatch, fixers: Fixers, shared: SharedExtents): boolean | null {
    const { findings } = this;
    let repaired = false, refused = false;
    findings.queue.forEach((code, values) => {
      if (patch.isFull || fixers.isFull) return false;
      if (!this.#may(code)) return true;
      patch.settle();
      if (code === "data-block-twice") {
        if (shared.repair(String(values["second"]))) repaired = true;
        return true;
      }
      try {
        if (findings.putOff(code, values, () => fixers.waits(code, values))) return true;
        const rung = isOfItems(code) ? this.#rung(code, values) : 0;
        if (fixers.repair(code, values, rung)) repaired = true;
        else if (this.#preening && isOfItems(code)) refused = true;
      } catch (e) {
        if (e instanceof TempFileError) throw e;
        // What it needs cannot be read, or no key can name it: the next round looks again.
        if (!(e instanceof FsError || e instanceof FormatError)) throw e;
        refused ||= this.#preening;
      }
      return !refused;
    });
    return refused ? null : repaired;
  }

  /** Stage 4: fields of the super block. */
  #repairSuperFields({ round }: State): void {
    const { allowed } = this, { sb } = round;
    const slots = allowed.filter((p) => p.code === "super-slot");
    repairSlots(sb, this.#r.data, [...new Set(slots.map((p) => Number(p.values["slot"])))]);
    if (this.#report.counts.has("super-no-slots")) this.#setSlots(round);
    if (this.#has("super-slot-version")) sb.qconf.version = 1;
    if (this.#has("super-option")) round.clearOptions();
  }

  /** Gives a super block that has no quorum slot any more those that the administrator knows. */
  #setSlots(round: Round): void {
    const { sb } = round, { slots } = this.#r;
    if (slots === undefined || sb.qconf.presentSlots().length > 0) return;
    for (const { nr, addr, port } of slots) sb.qconf.slots(nr).addr.setIpv4(addr, port);
    round.changed = true;
    this.#note("the quorum slots were set to those given with --quorum-slot");
  }

  /** Stage 5: free space of both devices. */
  #repairFreeSpace({ round, treesRewritten }: State): void {
    if (this.allowed.some(isSpaceProblem)) round.changed = true;
    if (this.allowed.some(isDataSpaceProblem)) round.dataSpaceWrong = true;
    if (!round.dataSpaceWrong || !this.#isReadable || treesRewritten) return;
    round.dataRuns ??= freeDataRuns(this.cx, this.items);
    round.changed = true;
  }

  /** The end: everything is written. Returns whether that may have lost something. */
  #write({ round, servers, holes, moreToSalvage }: State): boolean {
    const { consent, lost, log } = this.#r;
    const codes = [...this.allowed.map((p) => p.code), ...this.findings.queue.codes];
    const lossy = this.#climbed || consent.maySacrifice(codes);
    const freeWasKnown = lost.isFreeKnown(this);
    if (lossy) this.#r.beforeLoss();
    servers.write();
    round.commit();
    for (const note of this.#notes) log(note);
    lost.roundDone(holes, moreToSalvage, freeWasKnown);
    return lossy;
  }
}

/** Whether nothing shows that leaves which were found are what was there last. */
const isDoubtful = (loose: Loose): boolean =>
  loose.remains === true || loose.lostLogTree !== true && loose.leaves.some((leaf) => leaf.live);
