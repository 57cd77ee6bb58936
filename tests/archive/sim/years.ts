/**
 * Seeded years of a volume whose archive is reclaimed. Each round has users' changes, perhaps a storm,
 * and a calm. In a storm a keeper and a command run at once; before any step either can be killed, the
 * mount can crash, a target can fail or lie, and a keeper can stand still, to go on weeks later. Half
 * way the first target is drained onto a new one.
 *
 * Demanded: each kept calm restores exactly its files from each target alone; any kept time restores
 * contents that were written; every file reads right; and each target holds at most 1.3 times the
 * data of the kept calms, which is counted here from what users wrote.
 */

import assert from "node:assert/strict";
import { FsError } from "../../../fs/io/errors.ts";
import { runOnce } from "../../../archive/agent/agent.ts";
import { releaseFiles, stageFiles } from "../../../archive/agent/commands.ts";
import { agentOf } from "../../../archive/agent/destinations.ts";
import { verify } from "../../../archive/agent/verify.ts";
import { sha256Of } from "../../../archive/pack/manifest.ts";
import { DAY_MS } from "../../../archive/policy/units.ts";
import { drain } from "../../../archive/reclaim/drain.ts";
import { reclaim } from "../../../archive/reclaim/reclaim.ts";
import { verifyDue } from "../../../archive/reclaim/scrub.ts";
import { restore } from "../../../archive/restore/restore.ts";
import { type Archive, openArchive } from "../../../archive/state/home.ts";
import { isFile } from "../../../archive/state/inodes.ts";
import { initArchive } from "../../../archive/state/ownership.ts";
import { DeposedError, takeTerm } from "../../../archive/state/term.ts";
import type { ModelDisk } from "../model/disk.ts";
import { KILLED, rule, Site } from "../model/site.ts";
import { FAULTS } from "../model/target.ts";
import { Churn, PACK_BYTES } from "./churn.ts";

const NOW = { wait: false, dryRun: false };
const ROUND_DAYS = 3;
const quiet = () => {};

export interface Span {
  readonly days: number;
  readonly keepDays: number;
  readonly files: number;
}

type Program = (archive: Archive) => Promise<unknown>;

interface Calm {
  readonly at: number;
  /** Sums by path. */
  readonly files: Map<string, string>;
}

export class Years {
  readonly site: Site;
  readonly tally = {
    ...{ crashes: 0, sleepers: 0, merged: 0, repacked: 0, removed: 0, refused: 0 },
    ...{ undeleted: 0, drained: 0, restores: 0, worstRatio: 0 },
  };
  readonly #churn: Churn;
  #calms: Calm[] = [];
  #configured = ["a", "b"];
  #round = 0;
  /** Told at the end, so that they hide no loss. */
  readonly #excesses: string[] = [];
  /** Keepers that stand still. */
  #sleepers: { readonly until: number; readonly wake: () => Promise<unknown> }[] = [];

  constructor(seed: number, private readonly span: Span) {
    this.site = new Site(["a", "b", "c"], seed);
    this.#churn = new Churn(this.site, span.files);
    this.#use(["a", "b"]);
  }

  #use(targets: string[]): void {
    const { site, site: { policy } } = this;
    const catalog = { ...policy.catalog, targets, keepMs: this.span.keepDays * DAY_MS };
    site.policy = { ...policy, catalog, packBytes: PACK_BYTES, rules: [rule("", targets)] };
  }

  #open(disk = this.site.disk, targets = this.#configured): Promise<Archive> {
    return openArchive(this.site.env({ disk, targets }));
  }

  async run(): Promise<void> {
    const { site } = this, rounds = Math.ceil(this.span.days / ROUND_DAYS);
    await initArchive(site.env({ targets: this.#configured }));
    for (this.#round = 1; this.#round <= rounds; this.#round++) {
      site.now += ROUND_DAYS * DAY_MS;
      this.#churn.live(ROUND_DAYS);
      if (this.#round === rounds >> 1) await this.#addTarget();
      if (site.random.oneIn(2) || this.#isDraining) await this.#storm();
      await this.#calm();
      this.#weigh();
      if (this.#round % 20 === 0) await this.#restoreSome();
      if (this.#round === rounds) await this.#checkAll();
    }
    assert.deepEqual(this.#configured, ["b", "c"], "the drain has ended");
    assert.deepEqual(this.#excesses, []);
  }

  get #isDraining(): boolean {
    return this.#configured.length === 3;
  }

  /** Agents are restarted for a new configuration. */
  async #addTarget(): Promise<void> {
    for (const { wake } of this.#sleepers.splice(0)) await wake();
    this.#endFaults();
    this.#configured = ["a", "b", "c"];
    await initArchive(this.site.env());
    const copy: Program = (archive) => drain(archive, { target: "a", to: ["b", "c"], keep: true });
    await this.#inStorm(copy, 0);
    this.#endFaults();
    await copy(await this.#open());
    this.tally.drained = this.site.places.a.packs().length;
    this.#use(["b", "c"]);
  }

  async #storm(): Promise<void> {
    const { site } = this, churn = this.#churn;
    const due = this.#sleepers.filter(({ until }) => until <= this.#round);
    this.#sleepers = this.#sleepers.filter((sleeper) => !due.includes(sleeper));
    const keeper = churn.pick<Program>([
      (archive) => takeTerm(archive).then((term) => reclaim(archive, { term })),
      (archive) => reclaim(archive, {}),
      runOnce,
    ]);
    const command = this.#isDraining
      ? (archive: Archive) => drain(archive, { target: "a" })
      : churn.pick<Program>([
        (archive) => reclaim(archive, {}),
        (archive) => this.#undelete(archive),
        (archive) => this.#undelete(archive),
        runOnce,
      ]);
    // One that copies must not sleep for longer than a new pack is kept.
    const longest = (keeper === runOnce ? 0.5 : 2) * this.span.keepDays / ROUND_DAYS;
    const sleeps = site.random.oneIn(2) && !this.#isDraining
      ? 1 + site.random.below(Math.ceil(longest))
      : 0;
    await Promise.all([
      this.#inStorm(keeper, sleeps),
      this.#inStorm(command, 0),
      ...due.map(({ wake }) => wake()),
    ]);
    this.#endFaults();
  }

  #endFaults(): void {
    for (const place of Object.values(this.site.places)) place.fault = null;
  }

  /** Resolves when the process has ended, or has begun to stand still for `sleeps` rounds. */
  #inStorm(program: Program, sleeps: number): Promise<unknown> {
    const { site, tally } = this, { random } = site, asleep = Promise.withResolvers<void>();
    // Most steps only read: half of all processes meet their fate at one that changes something.
    const fatal = random.oneIn(2)
      ? /./
      : /: (store|remove)|^(rename|unlink|create|set .*archive\.\d)/;
    let left = random.below(fatal.test("any") ? 2500 : 30) >> (sleeps > 0 ? 1 : 0);
    const env = site.env({
      targets: this.#configured,
      step: async (what) => {
        this.#disturb();
        if (!fatal.test(what) || left-- !== 0) return;
        if (sleeps === 0) {
          tally.crashes++;
          // A crash of the mount would end those that stand still, too.
          return random.oneIn(this.#sleepers.length === 0 ? 2 : 12)
            ? site.disk.crash()
            : env.kill();
        }
        const { promise, resolve } = Promise.withResolvers<void>();
        this.#sleepers.push({ until: this.#round + sleeps, wake: () => (resolve(), ended) });
        tally.sleepers++;
        asleep.resolve();
        await promise;
      },
    });
    const ended: Promise<unknown> = openArchive(env).then(program).catch((e) => {
      if (e !== KILLED && !(e instanceof FsError) && !(e instanceof DeposedError)) throw e;
    });
    return Promise.race([ended, asleep.promise]);
  }

  #disturb(): void {
    const { site } = this,
      { random, places } = site,
      place = places[this.#churn.pick(this.#configured)];
    site.now++;
    if (random.oneIn(1000)) this.#churn.touch();
    if (random.oneIn(100)) site.disk.commit();
    if (random.oneIn(1500)) place.fault = this.#churn.pick(FAULTS);
    if (random.oneIn(40)) place.fault = null;
  }

  /** Of a file that the oldest calms have, so that its pack may well be condemned. */
  async #undelete(archive: Archive): Promise<void> {
    const calm = this.#calms[0], now = new Set(this.#calms.at(-1)?.files.values());
    const [path] = this.#churn.pick([...calm?.files ?? []].filter(([, sum]) => !now.has(sum))) ??
      [];
    if (path === undefined) return;
    const at = this.site.random.oneIn(2) ? calm.at : undefined;
    await restore(archive, { paths: [path], at, to: `back${this.#round}` }, quiet);
  }

  async #calm(): Promise<void> {
    const { site, tally } = this, churn = this.#churn;
    site.now += 3_600_000;
    this.#expire();
    if (this.#isDraining && site.random.oneIn(3)) await this.#finishDrain();
    const archive = await this.#open();
    await verifyDue(agentOf(archive));
    await runOnce(archive);
    for (const [, node] of churn.files().filter(([, node]) => churn.sumOf(node) === undefined)) {
      await this.#stage(archive, node.ino);
      assert.ok(
        churn.written.has(sha256Of(site.disk.read(node.ino))),
        "an undeleted file is wrong",
      );
      churn.learn(node.ino);
      tally.undeleted++;
    }
    if (site.random.oneIn(4)) await releaseFiles(archive, [1], NOW, quiet);
    const staged = archive.monitor.done.staged.files;
    const done = await reclaim(archive, { term: await takeTerm(archive) }).catch(async (e) => {
      if (!/the catalog cannot be read/.test(e.message)) throw e;
      site.log.push(`round ${this.#round}: ${e.message}`);
      tally.refused++;
      await verify(archive, NOW, quiet);
    });
    assert.equal(archive.monitor.done.staged.files, staged);
    tally.merged += done?.merge.length ?? 0;
    tally.repacked += done?.repack.length ?? 0;
    tally.removed += done?.remove.length ?? 0;
    const files = new Map(churn.files().map(([path, node]) => [path, churn.sumOf(node)!]));
    this.#calms.push({ at: site.now += 1000, files });
  }

  /** The last calm before `keep` stays: it is what a restore of that time gives. */
  #expire(): void {
    const { now, policy } = this.site;
    while (this.#calms[1]?.at <= now - policy.catalog.keepMs) this.#calms.shift();
  }

  async #finishDrain(): Promise<void> {
    const { left } = (await drain(await this.#open(), { target: "a" }))!;
    // What a lying target has left of a store is no pack of the archive.
    assert.deepEqual(left.filter(({ reason }) => !/has no record|is removing/.test(reason)), []);
    assert.ok(this.site.places.a.packs().length <= 2 * left.length);
    this.#configured = ["b", "c"];
    await this.#checkAll();
  }

  #weigh(): void {
    const sums = new Set(this.#calms.flatMap(({ files }) => [...files.values()]));
    const needed = sums.values().reduce((n, sum) => n + this.#churn.written.get(sum)!, 0);
    for (const name of this.#configured) {
      const held = this.site.places[name].objects.values().reduce(
        (n, bytes) => n + bytes.length,
        0,
      );
      this.tally.worstRatio = Math.max(
        this.tally.worstRatio,
        Math.ceil(1000 * held / needed) / 1000,
      );
      if (held > 1.3 * needed) {
        this.#excesses.push(`round ${this.#round}: ${name} holds ${held} for ${needed}`);
      }
    }
  }

  #stage(archive: Archive, ino: number): Promise<void> {
    return stageFiles(archive, [ino], NOW, ({ path, reason }) => {
      assert.equal(reason, null, `round ${this.#round}: ${path}: ${reason}`);
    });
  }

  async #sumsOn(disk: ModelDisk, targets: string[]): Promise<Map<string, string>> {
    await this.#stage(await this.#open(disk, targets), 1);
    const files = [...disk.tree()].filter(([, node]) => isFile(node));
    return new Map(files.map(([path, { ino }]) => [path, sha256Of(disk.read(ino))]));
  }

  async #restored(at: number, targets: string[]): Promise<Map<string, string>> {
    const disk = this.site.newDisk();
    await restore(
      this.site.env({ disk, targets }),
      { all: true, at },
      ({ kind, path, message }) => {
        // Of what a lying target has left, which no point has a record of.
        if (kind === "damage" && /^pack \w+: /.test(message)) return;
        assert.ok(
          kind !== "failed" && kind !== "damage",
          `round ${this.#round}: ${path}: ${message}`,
        );
      },
    );
    this.tally.restores++;
    return await this.#sumsOn(disk, targets);
  }

  async #restoreCalm({ at, files }: Calm): Promise<void> {
    const targets = this.#isDraining ? this.#configured : [this.#churn.pick(this.#configured)];
    assert.deepEqual(await this.#restored(at, targets), files, `round ${this.#round}, at ${at}`);
  }

  /** The oldest calm, and the end of some storm. */
  async #restoreSome(): Promise<void> {
    await this.#restoreCalm(this.#calms[0]);
    const at = this.#churn.pick(this.#calms.slice(1)).at - 1_800_000;
    for (const [path, sum] of await this.#restored(at, this.#configured)) {
      assert.ok(this.#churn.written.has(sum), `round ${this.#round}: ${path} at ${at}`);
    }
  }

  async #checkAll(): Promise<void> {
    const churn = this.#churn,
      expected = new Map(churn.files().map(([p, node]) => [p, churn.sumOf(node)]));
    for (const [path, sum] of await this.#sumsOn(this.site.disk, this.#configured)) {
      assert.ok(sum === expected.get(path) || expected.get(path) === undefined, path);
    }
    for (const calm of this.#calms) await this.#restoreCalm(calm);
  }
}
