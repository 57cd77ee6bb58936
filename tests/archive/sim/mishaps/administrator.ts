/** Does what docs/archive/recovery.md says after each mishap, and nothing that it does not say. */

import assert from "node:assert/strict";
import { runOnce } from "../../../../archive/agent/run.ts";
import type { ArchiveEnv } from "../../../../archive/base/env.ts";
import { rescan } from "../../../../archive/agent/commands.ts";
import { rethrowIfFatal } from "../../../../archive/base/errors.ts";
import { drain } from "../../../../archive/upkeep/reclaim/drain.ts";
import { giveUpPoints } from "../../../../archive/upkeep/reclaim/give_up.ts";
import { verify } from "../../../../archive/upkeep/verify/verify.ts";
import { verifyOnline } from "../../../../archive/upkeep/verify/verify_online.ts";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { restore } from "../../../../archive/transfer/restore/restore.ts";
import type { RestoreRequest } from "../../../../archive/transfer/history/results.ts";
import { versionsOf } from "../../../../archive/transfer/history/versions.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import { type Node, offlineBlocks } from "../../model/disk.ts";
import { ModelPlace } from "../../model/target.ts";
import type { Claims } from "./claims.ts";
import { Holdings } from "./holdings.ts";
import type { Version } from "./versions.ts";
import { noneUnseen, type World } from "./world.ts";

/** Mishaps change targets after a restore. The old volume is gone, so the refusal's cure applies. */
const adoptAnyway = (env: ArchiveEnv, dryRun = false) => adopt(env, { dryRun, force: true });

/** What the mishaps so far call for. */
export interface Duties {
  /** `adopt` and `restore --all`. */
  restore: boolean;
  /** The target for `init --replace`. */
  replace: string | null;
  verify: boolean;
  /** `verify --online --repair`. */
  repair: boolean;
}

export const noDuties = (): Duties => (
  { restore: false, replace: null, verify: false, repair: false }
);

export class Administrator {
  constructor(
    private readonly world: World,
    private readonly claims: Claims,
    private readonly duties: Duties,
  ) {}

  /** One of the commands that are due, before its time: it may fail or be killed, and settles nothing. */
  hastyCommand(): ((env: ArchiveEnv) => Promise<unknown>) | undefined {
    const { duties } = this;
    return this.world.pick([
      ...duties.restore
        ? [adoptAnyway, (env: ArchiveEnv) => this.#restore(env, { all: true })]
        : [],
      ...duties.verify ? [(env: ArchiveEnv) => this.#verify(env)] : [],
      ...duties.repair ? [(env: ArchiveEnv) => this.#repair(env)] : [],
    ]);
  }

  /** `look` is called between the commands. */
  async recover(look: () => Promise<unknown>): Promise<void> {
    const { world, world: { site }, duties } = this;
    this.#makeRoom();
    await this.#regainTargets(look);
    // The agent orders no thaw for a repair.
    duties.verify ||= Object.values(site.places).some(({ isCold }) => isCold);
    const checks = [
      async () => duties.verify && await this.#verify(site.env()),
      async () => duties.repair && await this.#repair(site.env()),
    ];
    for (const check of site.random.oneIn(2) ? checks : checks.toReversed()) await check();
    // They have said what is being thawed, and are run again.
    while (world.thaw()) for (const check of checks) await check();
    // `status` still names the damaged files for which `verify` has found a copy only afterwards.
    const isRotten = world.files().some(([, node]) => world.versions.wrongBlocks(node).length > 0);
    if (isRotten) await this.#repair(site.env());
    if (duties.verify) world.unseen = noneUnseen();
    await look();
    await runOnce(await openArchive(site.env()));
    await this.#replaceUnreadable();
    this.claims.recovered();
    Object.assign(duties, noDuties());
  }

  /** Puts the new target `c` in the place of another, whose name it returns. */
  async addTarget(watch: (place: ModelPlace) => void, look: () => Promise<unknown>) {
    const { world, world: { site } } = this, old = world.pick(world.names);
    const renamed = (names: readonly string[]) => names.map((name) => name === old ? "c" : name);
    this.#makeRoom();
    // A target that has gone back may have a former owner's label, and `init` then asks for `adopt`.
    const { targets } = await adoptAnyway(site.env(), true);
    if (targets.some(({ outcome }) => outcome === "adopted")) await this.#regainTargets(look);
    watch(site.places.c = new ModelPlace());
    world.names = renamed(world.names);
    world.setRules(renamed(world.targetsOf("solo/")));
    await initArchive(site.env());
    return old;
  }

  /** Drains the target, and takes it out of the configuration if nothing is left on it. */
  async retire(target: string, look: () => Promise<unknown>): Promise<void> {
    const { world, world: { site } } = this;
    for (let tries = 0; tries < 3; tries++) {
      const has = (names: string[], node: Node) =>
        new Holdings(names.map((name) => site.places[name])).canStage(
          node,
          world.versions.of(node),
        );
      const held = world.files().filter(([, node]) => has([target], node));
      const done = await drain(await openArchive(site.env()), { target, to: ["c"] }).catch(
        rethrowIfFatal,
      );
      world.note(`drained ${target}: ${done instanceof Error ? done : JSON.stringify(done)}`);
      for (const [path, node] of held) {
        // Until the drain has ended, a file in several packs can have some on each of the two.
        assert.ok(has([target, "c"], node), `the drain has cost ${path} a copy`);
      }
      await look();
      if (done !== null && "left" in done && done.empty !== null) {
        delete site.places[target];
        return world.count("targets taken out");
      }
      world.thaw();
      await this.#verify(site.env());
    }
  }

  /** What `status` advises when missing copies would cost a cartridge or a thaw. */
  async rescan(): Promise<void> {
    const { world } = this;
    world.count("rescans");
    await rescan(await openArchive(world.site.env()), { dryRun: false }, () => {});
    world.thaw();
    await runOnce(await openArchive(world.site.env()));
  }

  #makeRoom(): void {
    const { disk, places } = this.world.site;
    Object.assign(disk, { capacity: 2 ** 40, isMetaFull: false, isOverQuota: false });
    for (const place of Object.values(places)) place.lacksKey = false;
  }

  /** What `status` advises when a point stays unreadable. */
  async giveUpPoints(): Promise<void> {
    this.world.count("points given up");
    await giveUpPoints(await openArchive(this.world.site.env()), {}, () => {});
  }

  async #regainTargets(look: () => Promise<unknown>): Promise<void> {
    const { world, world: { site }, duties } = this;
    if (duties.restore && site.random.oneIn(2)) await this.#restore(site.env(), { all: true });
    // A target that has gone back may have the label of a former owner.
    const { needsRestore } = await adoptAnyway(site.env());
    world.note(`adopted; needs a restore: ${needsRestore}`);
    await look();
    if (duties.replace !== null) await initArchive(site.env(), [duties.replace]);
    if (!needsRestore && !duties.restore) return;
    await this.#restore(site.env(), { all: true });
    for (const { path, version } of this.claims.checkRestored()) {
      await this.#restoreByName(path, version);
    }
    await look();
  }

  /** Returns the paths of which it has told that they have no good copy. */
  async #restore(env: ArchiveEnv, request: RestoreRequest): Promise<(string | null)[]> {
    const { world, world: { site, versions } } = this;
    const outdated: (number | undefined)[] = [], damaged: (string | null)[] = [];
    const tooOpen: [path: string, mode: string][] = [];
    site.disk.commit();
    versions.untold.clear();
    world.note(`restore ${JSON.stringify(request)}`);
    await restore(env, request, ({ kind, path, message }) => {
      world.count(`restore: ${kind}`, `${path}: ${message}`);
      if (kind === "damage" || kind === "no-copy") damaged.push(path);
      const mode = /lets in more people .*\(owner 0:0, mode (\d+)\)/.exec(message)?.[1];
      if (mode !== undefined) tooOpen.push([path!, mode]);
      else if (kind === "differs") this.claims.toldDifferent(path!);
      if (kind === "outdated") outdated.push(site.disk.tree().get(path!)?.ino);
    });
    // A user may have renamed a file before the restore told of it.
    const untold = versions.untold.difference(new Set(outdated));
    const renamed = outdated.filter((ino) => ino === undefined);
    assert.ok(untold.size <= renamed.length, "a restore has not said that contents are earlier");
    if (tooOpen.length === 0) return damaged;
    // As the restore advises. A snapshot can have a directory more open than the archive has it.
    for (const [path, mode] of tooOpen) {
      const node = site.disk.edit(site.disk.tree().get(path)!.ino),
        closed = 0o40000 | parseInt(mode, 8);
      assert.notEqual(node.mode, closed, `closing ${path} has not helped`);
      node.mode = closed;
      world.count("directories closed for a restore", path);
    }
    return [...damaged, ...await this.#restore(env, request)];
  }

  async #restoreByName(path: string, version: Version): Promise<void> {
    const { world } = this, damaged = await this.#restore(world.site.env(), { paths: [path] });
    // As the restore advises: another file's pack may have the same contents.
    if (damaged.includes(path)) await this.#verify(world.site.env());
    // A restore replaces nothing. If fsck has given the path later contents, these have to make way.
    const node = world.site.disk.tree().get(path), present = node && world.versions.of(node);
    const isSuperseded = present !== undefined && world.versions.remadeFrom.has(present) &&
      present.time > version.time &&
      !this.#isBack(path, version);
    if (isSuperseded) {
      this.claims.deleted(present);
      world.count("files of fsck that made way for a restore", path);
    }
    assert.ok(
      this.#isBack(path, version) ||
        (isSuperseded || damaged.includes(path)) && await this.#restoreEarlier(path, version),
      `${path} has a good copy, and a restore has not brought it back: ${
        world.holdings().describe(version)
      }`,
    );
    world.count("files restored by name", path);
  }

  #isBack(path: string, version: Version): boolean {
    const { world } = this, node = world.site.disk.tree().get(path);
    return node !== undefined &&
      world.versions.withSameBytes(version).includes(world.versions.of(node)) &&
      world.holdings().canStage(node, version);
  }

  /** The same contents may have been copied before, or under another name of the file. */
  async #restoreEarlier(damaged: string, version: Version): Promise<boolean> {
    const { world, world: { site, site: { disk } } } = this;
    if (disk.tree().has(damaged)) disk.remove(disk.at(damaged));
    for (const path of world.holdings().pathsOf(version)) {
      if (disk.tree().has(path)) continue;
      for (const { time } of (await versionsOf(site.env(), path)).toReversed()) {
        await this.#restore(site.env(), { paths: [path], at: time });
        if (this.#isBack(path, version)) return true;
        if (disk.tree().has(path)) disk.remove(disk.at(path));
      }
    }
    return false;
  }

  async #verify(env: ArchiveEnv): Promise<void> {
    const tell = (finding: { result: string }) => this.#tell("verify", finding);
    await verify(await openArchive(env), { dryRun: false, tellFile: tell }, tell);
  }

  async #repair(env: ArchiveEnv): Promise<void> {
    const tell = (finding: { result: string }) => this.#tell("verify --online", finding);
    await verifyOnline(await openArchive(env), [1], { repair: true, dryRun: false }, tell);
  }

  #tell(command: string, finding: { result: string }): void {
    if (finding.result !== "good") this.world.note(`${command}: ${JSON.stringify(finding)}`);
  }

  /**
   * Deletes the files that are beyond repair. If a target has the contents of one all the same, a
   * restore of its path must bring them back.
   */
  async #replaceUnreadable(): Promise<void> {
    const { world, world: { site: { disk }, versions } } = this, holdings = world.holdings();
    this.claims.check();
    for (const [path, node] of world.files()) {
      const version = versions.of(node), isRotten = versions.wrongBlocks(node).length > 0;
      const canStage = holdings.canStage(node, version);
      assert.ok(!isRotten || !canStage, `${path} has a good copy, and was not repaired`);
      if (!isRotten && (canStage || offlineBlocks(node) === 0)) continue;
      const isScattered = holdings.isScattered(node, version);
      assert.ok(
        !isScattered || !world.canGather(holdings, node),
        `${path} was not repaired from its other versions`,
      );
      disk.remove(disk.at(path));
      // After a snapshot, a restore may have made a renamed file once more under its other name.
      const twins = world.files().map(([, other]) => other).filter((n) =>
        versions.of(n) === version
      );
      if (twins.some((twin) => holdings.canStage(twin, version))) continue;
      this.claims.deleted(version);
      if (isScattered) world.count("excused: scattered", path);
      else if (holdings.has(version)) await this.#restoreByName(path, version);
      else world.count("files that a mishap has destroyed", path);
    }
  }
}
