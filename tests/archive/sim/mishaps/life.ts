/**
 * One seeded life in which the records and the facts come apart (mishaps.ts). Agents, commands and
 * reclaiming go on among users and crashes, for hours at times, until the administrator sees to it.
 *
 * Demanded: no wrong byte and no second checksum (versions.ts); nothing lost that had a good copy
 * (claims.ts); no false "ok" (verdicts.ts); after each recovery, an "ok"; and an index that
 * equals a replay of the points (index_check.ts). In the end no work is left (amnesia.ts), and a
 * silent target stops only what needs it (silence.ts).
 */

import assert from "node:assert/strict";
import { FsError } from "../../../../fs/io/errors.ts";
import { runAgent, runOnce } from "../../../../archive/agent/run.ts";
import { copyFiles, releaseFiles, stageFiles } from "../../../../archive/agent/commands.ts";
import type { ArchiveEnv } from "../../../../archive/base/env.ts";
import { drain } from "../../../../archive/upkeep/reclaim/drain.ts";
import { reclaim } from "../../../../archive/upkeep/reclaim/reclaim.ts";
import { type Archive, openArchive } from "../../../../archive/stored/state/home.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import { stampedPieces } from "../../../../archive/stored/state/stamp.ts";
import { KILLED } from "../../model/site.ts";
import { requireNothingToDo } from "../amnesia.ts";
import { IndexCheck } from "../index_check.ts";
import { requireWorkBesideSilence } from "../silence.ts";
import { Administrator, noDuties } from "./administrator.ts";
import { Claims } from "./claims.ts";
import { AT_ANY_TIME, AT_REST, Mishaps } from "./mishaps.ts";
import { checkVerdict } from "./verdicts.ts";
import { HOUR_MS, MINUTE_MS, World } from "./world.ts";
import { Writers } from "./writers.ts";

type Program = (env: ArchiveEnv) => Promise<unknown>;

const EPISODES = 2;
const NOW = { wait: false, dryRun: false };
/** The last is longer than `keep` and the grace together. */
const PAUSES_MS = [0, MINUTE_MS, 40 * MINUTE_MS, 3 * HOUR_MS];
const quiet = () => {};

const opening = (run: (archive: Archive) => Promise<unknown>): Program => (env) =>
  openArchive(env).then(run);
const copy = opening((archive) => copyFiles(archive, [1], NOW, quiet));
const release = opening((archive) => releaseFiles(archive, [1], NOW, quiet));
const stage = opening((archive) => stageFiles(archive, [1], NOW, quiet));

export class MishapLife {
  readonly world: World;
  readonly #claims: Claims;
  readonly #index: IndexCheck;
  readonly #writers: Writers;
  readonly #mishaps: Mishaps;
  readonly #administrator: Administrator;
  #hasRepacked = false;

  constructor(private readonly seed: number, tally: Map<string, number>) {
    const world = this.world = new World(seed, tally), duties = noDuties();
    const claims = this.#claims = new Claims(world);
    this.#index = new IndexCheck(world.site);
    this.#writers = new Writers(world, claims);
    this.#mishaps = new Mishaps(world, claims, duties);
    this.#administrator = new Administrator(world, claims, duties);
  }

  async run(): Promise<void> {
    const { world, world: { site } } = this;
    await initArchive(site.env());
    this.#write(8);
    await opening(runOnce)(site.env());
    // Later an import is rare, since it needs a volume that the storms have left able to take files.
    if (this.seed % 10 === 2) await this.#happen("source is imported");
    // By chance alone, a volume seldom has a snapshot to go back to.
    const goesBack = this.seed % 10 === 7;
    if (goesBack) this.#mishaps.takeBackups();
    // The lives take turns for their first mishap. By chance alone, thirty lives can lack one.
    const due = [AT_REST[this.seed % AT_REST.length]];
    for (let episode = 0; episode < EPISODES; episode++) {
      await this.#storm(2);
      if (goesBack && episode === 0) await this.#happen("volume goes back");
      for (let left = world.pick([1, 1, 2]); left > 0; left--) {
        await this.#happen(due.pop() ?? world.pick(AT_REST));
        await this.#look();
        await this.#storm(world.pick([0, 1, 3]));
      }
      await this.#administrator.recover(() => this.#look());
      await this.#requireOk();
      await world.source.goIfAllowed();
      await this.#checkIndex();
    }
    // The quiet time. A file that has waited for a thaw stays queued until its next try.
    site.now += MINUTE_MS;
    await opening(runOnce)(site.env());
    await requireNothingToDo(site);
    await this.#requireReadable();
    await requireWorkBesideSilence(site, world.names);
  }

  #happen(mishap: typeof AT_REST[number]): Promise<void> {
    return this.#mishaps.happen(
      mishap,
      () => this.#copyWithoutPoint(),
      () => this.#exchangeTarget(),
    );
  }

  #write(calls: number): void {
    for (let i = 0; i < calls; i++) this.#writers.act();
  }

  async #copyWithoutPoint(): Promise<void> {
    this.#write(5);
    await this.#process(copy, Infinity);
  }

  /** The first drain only copies, or is interrupted among users, and the second runs to its end. */
  async #exchangeTarget(): Promise<void> {
    const { world: { site } } = this, administrator = this.#administrator;
    const target = await administrator.addTarget(
      (place) => this.#index.watch(place),
      () => this.#look(),
    );
    const keep = site.random.oneIn(2);
    const draining = opening((archive) => drain(archive, { target, to: ["c"], keep }));
    await this.#process(draining, keep ? Infinity : site.random.below(400), { hasMishaps: false });
    this.#mishaps.rotPack([this.world.pick([target, "c", "c"])]);
    await this.#look();
    await administrator.retire(target, () => this.#look());
  }

  #look() {
    this.world.site.disk.commit();
    this.#claims.check();
    return checkVerdict(this.world);
  }

  async #storm(rounds: number): Promise<void> {
    const { world, world: { site } } = this;
    for (let round = 0; round < rounds; round++) {
      this.#write(3);
      site.now += world.pick(PAUSES_MS);
      world.rest();
      if (site.random.oneIn(4)) this.#mishaps.rotWhereItMatters();
      await this.#look();
      const command = world.pick([release, release, copy, stage]);
      const other = site.random.oneIn(3) && this.#administrator.hastyCommand() || command;
      await Promise.all([
        this.#process(opening(world.pick([runAgent, runOnce])), site.random.below(900)),
        this.#process(other, site.random.below(900)),
      ]);
      await this.#process(opening((archive) => this.#reclaim(archive)), site.random.below(2000));
      if (this.#hasRepacked) this.#mishaps.rotWhereItMatters();
      this.#hasRepacked = false;
      await world.source.goIfAllowed();
    }
    for (const place of Object.values(site.places)) {
      Object.assign(place, { fault: null, lacksKey: false });
    }
    await this.#checkIndex();
  }

  async #checkIndex(): Promise<void> {
    if (await this.#index.check() > 0) this.world.count("index compared");
  }

  async #reclaim(archive: Archive): Promise<void> {
    const { remove, repack } = (await reclaim(archive, {}))!;
    for (const { pack } of remove) this.world.count("packs removed", pack);
    this.#hasRepacked = repack.length > 0;
    for (const { pack } of repack) this.world.count("packs repacked", pack);
    const pieces = this.world.files().flatMap(([, { xattrs }]) => stampedPieces(xattrs));
    if (remove.length + repack.length > 0 && pieces.some(({ piece }) => piece.within)) {
      this.world.count("reclaimed beside shared pieces");
    }
  }

  /** It crashes after so many steps, or its mount does. */
  async #process(program: Program, steps: number, { hasMishaps = true } = {}): Promise<void> {
    const { world, world: { site } } = this;
    const env = site.env({
      step: async () => {
        site.now++;
        if (steps !== Infinity) await this.#disturb(hasMishaps);
        if (steps-- !== 0) return;
        world.count("crashes");
        if (site.random.oneIn(2)) site.disk.crash();
        env.kill();
      },
    });
    await program(env).catch((e) => {
      if (e !== KILLED && !(e instanceof FsError)) throw e;
      world.note(`a process ends: ${e.message}`);
    });
    env.kill();
  }

  async #disturb(hasMishaps: boolean): Promise<void> {
    const { world, world: { site: { random, disk, places } } } = this;
    if (random.oneIn(150)) this.#writers.act();
    if (random.oneIn(30)) disk.commit();
    if (random.oneIn(200)) world.thaw();
    if (!hasMishaps) return;
    if (random.oneIn(700)) this.#mishaps.takeBackups();
    if (random.oneIn(1500)) this.#mishaps.happenNow(world.pick(AT_ANY_TIME));
    if (random.oneIn(2000)) {
      places[world.pick(world.names)].fault = world.pick(["away", "silent"] as const);
    }
    if (random.oneIn(100)) places[world.pick(world.names)].fault = null;
    if (random.oneIn(500)) await this.#look();
  }

  async #requireOk(): Promise<void> {
    const { world, world: { site } } = this;
    site.now += MINUTE_MS;
    await opening(runOnce)(site.env());
    let complaints = await this.#complaints();
    if (complaints.includes("copies_held") || complaints.includes("copy_failing")) {
      await this.#administrator.rescan();
      complaints = await this.#complaints();
    }
    if (complaints.includes("catalog_damaged")) {
      await this.#administrator.giveUpPoints();
      complaints = await this.#complaints();
    }
    // The loss of earlier versions has an alert until their points have expired, and their pack is gone.
    for (let pass = 0; pass < 3 && complaints.some((c) => c.includes("has no good copy")); pass++) {
      site.now += PAUSES_MS.at(-1)!;
      await opening((archive) => this.#reclaim(archive))(site.env());
      complaints = await this.#complaints();
    }
    assert.deepEqual(complaints, [], `after a recovery: ${complaints.join("; ")}`);
    for (const [path, node] of world.files()) {
      for (const name of world.targetsOf(path)) {
        const isThere = world.holdings(name).canStage(node, world.versions.of(node));
        assert.ok(isThere, `all is called well, and ${path} has no copy on ${name}`);
      }
    }
    world.count("ok after a recovery");
  }

  /** The reasons of the verdict, and the alerts, of an agent that has run for a little while. */
  async #complaints(): Promise<string[]> {
    const { site } = this.world, env = site.env();
    const agent = opening(runAgent)(env).catch((e) => assert.equal(e, KILLED));
    await site.sleep(3000);
    for (let minutes = 0; minutes < 30 && site.disk.waiting.size > 0; minutes++) {
      this.world.thaw();
      await site.sleep(MINUTE_MS);
    }
    const alerts = [...env.monitor.alerts.values()], verdict = await this.#look().finally(env.kill);
    await agent;
    // A file that fsck made anew is compared with its copy once it is online, which takes a copy pass.
    if (env.monitor.done.staged.files > 0 && verdict!.reasons.some(({ id }) => id === "behind")) {
      await opening(runOnce)(site.env());
      return await this.#complaints();
    }
    return [...verdict!.reasons.map(({ id }) => id), ...alerts];
  }

  async #requireReadable(): Promise<void> {
    const { world } = this;
    await stage(world.site.env());
    world.thaw();
    await stage(world.site.env());
    for (const [path, node] of world.files()) {
      assert.ok(world.versions.isWholeOnline(node), `in the end ${path} cannot be read`);
    }
  }
}
