/**
 * One seeded life of a volume and its archive. Before any step of an agent or a command, users may
 * change files (also in the middle of their copy) or read parts of them, a target may begin to fail or lie, a copy may rot (also in the
 * very chunk that is waited for), and the process or the mount may crash.
 * After the storms, sole copies rot for days, and then their files are released.
 * Rules and pins change, and are changed back before a keeper has applied them.
 * Storms alternate with calms, in which one `run --once` must catch up with everything.
 *
 * Demanded: no wrong byte is ever readable; no waiter gets an error, unless its pack was misread; in the end every file reads right;
 * each stage request that was acknowledged is over after the next calm;
 * each point of a calm restores exactly its tree, and each other point only contents that were written,
 * unless the restore warns of a copy made during changes;
 * after each storm and calm the index equals a replay of the points; after the last, no work is left (amnesia.ts),
 * and a silent target stops only what needs it (silence.ts).
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { point } from "../../../archive/agent/upkeep_jobs.ts";
import { pin, unpin } from "../../../archive/service/requests/pins.ts";
import { agentOf } from "../../../archive/agent.ts";
import { DAY_MS } from "../../../archive/base/policy/units.ts";
import { copyPass } from "../../../archive/transfer/copy/copy_pass.ts";
import { releasePass } from "../../../archive/transfer/space/release_pass.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { runAgent, runOnce } from "../../../archive/agent/run.ts";
import { copyFiles, releaseFiles, stageFiles } from "../../../archive/agent/commands.ts";
import { verify } from "../../../archive/upkeep/verify/verify.ts";
import { packKey, sha256Of } from "../../../archive/stored/pack/manifest.ts";
import { ROOT } from "../../../archive/service/query/access.ts";
import { isOver } from "../../../archive/service/requests/api.ts";
import { VolumeRequests } from "../../../archive/service/requests/volume_requests.ts";
import { restore } from "../../../archive/transfer/restore/restore.ts";
import { type Archive, openArchive } from "../../../archive/stored/state/home.ts";
import { isFile } from "../../../archive/stored/state/inodes.ts";
import { initArchive } from "../../../archive/stored/state/ownership.ts";
import { currentStamp, newestStamp, stampedPieces } from "../../../archive/stored/state/stamp.ts";
import { upgrade } from "../../../archive/stored/state/upgrade.ts";
import {
  BLOCK,
  type ModelDisk,
  type Node,
  OFFLINE,
  onlineBlocks,
  type Reader,
} from "../model/disk.ts";
import { KILLED, rule, Site } from "../model/site.ts";
import { FAULTS } from "../model/target.ts";
import { requireNothingToDo } from "./amnesia.ts";
import { IndexCheck } from "./index_check.ts";
import { requireWorkBesideSilence } from "./silence.ts";
import { Users } from "./users.ts";

const NOW = { wait: false, dryRun: false };
const STORMS = 2, PROCESSES = 5;
const KEPT_BYTES = 5000;
const KEEP_MS = 2000;
const EXCUSES =
  /: (it was removed|No such file|Not a dir|it is not a regular|Too many levels|it needs \d+ MiB)/;
const quiet = () => {};

const COMMANDS: ((archive: Archive) => Promise<unknown>)[] = [
  (archive) => copyFiles(archive, [1], NOW, quiet),
  (archive) => releaseFiles(archive, [1], NOW, quiet),
  (archive) => releaseFiles(archive, [1], NOW, quiet),
  (archive) => stageFiles(archive, [1], NOW, quiet),
  (archive) => verify(archive, NOW, quiet),
];

export const newTally = () => ({
  steps: 0,
  crashes: 0,
  undoneChanges: 0,
  released: 0,
  staged: 0,
  /** Files of requests that were acknowledged, and that have come. */
  requested: 0,
  /** Commits that left a piece partly online. */
  partlyStaged: 0,
  /** Those that a reader was waiting for. */
  spoiltChunks: 0,
  /** Commits that left a file with pieces of a copy that has not got to its end. */
  partlyStored: 0,
  /** Small changes just before the archive reads from a file. */
  editsDuringCopies: 0,
  /** Commits of a stamp that shares a part of a member with an earlier version. */
  sharing: 0,
  /** Files restored from copies that were made during changes. */
  marked: 0,
  badCopies: 0,
  /** Online files whose only copy has rotted before their release. */
  rottenSoleCopies: 0,
  points: 0,
  indexedPoints: 0,
});

/** All that a restore must bring back. Files that no rule copies are not among it. */
function picture(disk: ModelDisk, contents: (node: Node) => Uint8Array): string[] {
  const tree = [...disk.tree()].filter(([path, node]) =>
    !(path.startsWith("scratch/") && isFile(node))
  );
  return tree.map(([path, node]) => {
    const { mode, mtime, retention, target, xattrs } = node,
      sum = isFile(node) && sha256Of(contents(node));
    const [firstName] = tree.find(([, other]) => other.ino === node.ino)!;
    return JSON.stringify([
      path,
      firstName,
      mode,
      mtime,
      retention,
      target,
      xattrs.get("trusted.x"),
      sum,
    ]);
  });
}

/** Some piece has offline blocks, and online ones beyond those that `keepOnline` leaves. */
function isPartlyStaged(node: Node): boolean {
  return (newestStamp(node.xattrs)?.pieces ?? []).some(({ offset, bytes }) => {
    const within = [...node.blocks].filter(([nr]) =>
      nr * BLOCK >= Math.max(offset, KEPT_BYTES) && nr * BLOCK < offset + bytes
    );
    return new Set(within.map(([, block]) => block === OFFLINE)).size === 2;
  });
}

export class Life {
  readonly site: Site;
  readonly #users: Users;
  /** By the time of each point: the tree, where nothing changed meanwhile. */
  readonly #points = new Map<number, string[] | null>();
  readonly #index: IndexCheck;
  /** Those that were acknowledged since the last calm. */
  readonly #requests: string[] = [];
  /** Errors of waiters that a misreading of `b` explains. Nothing tells that from rot. */
  excused = 0;

  constructor(seed: number, private readonly tally = newTally()) {
    const site = this.site = new Site(["a", "b"], seed), users = this.#users = new Users(site);
    this.#index = new IndexCheck(site);
    site.batch = users.pick([2, 7, 1024]);
    site.leastSleepMs = 250;
    site.hashers = { ...site.hashers, atOnce: users.pick([1, 2, 4]) };
    for (const place of Object.values(site.places)) place.takesDrafts = site.random.oneIn(2);
    site.places.a.server.isFilesystem = seed % 2 === 0;
    site.policy = {
      ...site.policy,
      settleMs: users.pick([0, 3000]),
      copyWithinMs: users.pick([300, 300, 300, Infinity]),
      packBytes: users.pick([16 << 10, 64 << 10, 1 << 20]),
      chunkBytes: users.pick([4 << 10, 8 << 10, 4 << 20]),
      catalog: { ...site.policy.catalog, everyMs: 2000 },
      audit: { ...site.policy.audit, everyMs: users.pick([1000, 2 ** 40]) },
      rules: [rule("scratch/", []), rule("solo/", ["b"]), {
        ...rule("", ["a", "b"]),
        stage: users.pick([undefined, undefined, "whole"] as const),
        keepOnline: users.pick([0, 0, 0, KEPT_BYTES]),
      }],
    };
    site.disk.onCommit = (changed) => {
      for (const node of changed) users.check(node);
      if (changed.some((node) => isPartlyStaged(node))) tally.partlyStaged++;
      const pieces = changed.flatMap(({ xattrs }) => stampedPieces(xattrs));
      if (pieces.some(({ isUnfinished }) => isUnfinished)) tally.partlyStored++;
      if (pieces.some(({ piece }) => piece.within !== undefined)) tally.sharing++;
    };
  }

  async run(): Promise<void> {
    const { site } = this, users = this.#users;
    await initArchive(site.env(), undefined, users.pick([2, 3]));
    for (let storm = 0; storm < STORMS; storm++) {
      for (let i = 0; i < 20; i++) users.act();
      site.disk.capacity = site.disk.usedBytes + users.pick([20_000, 80_000, 2 ** 40]);
      for (let i = 0; i < PROCESSES; i++) {
        const programs: typeof COMMANDS = [users.pick([runAgent, runOnce]), users.pick(COMMANDS)];
        if (site.random.oneIn(3)) programs.push((archive) => this.#request(archive));
        if (site.random.oneIn(3)) programs.push((archive) => this.#underOtherRules(archive));
        const pinning = site.random.oneIn(4) ? [this.#pinAndUnpin()] : [];
        await Promise.all([...programs.map((p) => this.#inStorm(p)), ...pinning]);
      }
      await this.#calm();
      if (site.random.oneIn(2)) await upgrade(await openArchive(site.env()));
    }
    await this.#stormOfReaders();
    await requireNothingToDo(site);
    await this.#stageAll(site.disk, ["a", "b"]);
    for (const node of site.disk.tree().values()) users.check(node);
    for (const [at, tree] of this.#points) await this.#restore(at, tree);
    await this.#releaseOverRot();
    await requireWorkBesideSilence(site, ["a", "b"]);
  }

  /** This follows the restores, because earlier points lose what has rotted. */
  async #releaseOverRot(): Promise<void> {
    const { site, site: { disk, random, places: { b } } } = this, users = this.#users;
    for (let i = 0; i < 3; i++) users.put(`solo/rots${i}`);
    await this.#calm();
    if (random.oneIn(2)) await releaseFiles(await openArchive(site.env()), [1], NOW, quiet);
    await this.#stageAll(disk, ["a", "b"]);
    site.now += DAY_MS + random.below(80) * DAY_MS;
    for (const [path, node] of disk.tree()) {
      const piece = users.pick(currentStamp(node)?.pieces.filter(({ length }) => length > 0) ?? []);
      if (!path.startsWith("solo/rots") || piece === undefined || random.oneIn(3)) continue;
      b.spoil(packKey(piece.pack), piece.at + random.below(piece.length));
      this.tally.rottenSoleCopies++;
    }
    // Verifying would find the rot first, if its turn came before that of releasing.
    site.policy = { ...site.policy, verify: { ...site.policy.verify, bytesPerSecond: 0 } };
    disk.capacity = disk.usedBytes;
    const release = (archive: Archive) => releaseFiles(archive, [1], NOW, quiet);
    await users.pick<typeof COMMANDS[0]>([release, runOnce])(await openArchive(site.env()));
    disk.capacity = 2 ** 40;
    // The first release finds the rest of the rot, and the agent makes the new copies.
    for (const program of [release, runOnce, release]) await program(await openArchive(site.env()));
    for (const [path, node] of disk.tree()) {
      if (path.startsWith("solo/rots")) assert.equal(onlineBlocks(node), 0, `${path} stays online`);
    }
    await this.#stageAll(disk, ["a", "b"]);
    for (const node of disk.tree().values()) users.check(node);
  }

  /** What a keeper does that has these rules for a moment, in which its scan gets no turn. */
  async #underOtherRules(archive: Archive): Promise<void> {
    const { policy, policy: { rules } } = archive;
    const change = this.#users.pick([{ copies: ["b"] }, { copies: [] }, { release: false }]);
    const other = rules.with(-1, { ...rules.at(-1)!, ...change });
    const agent = agentOf({ ...archive, policy: { ...policy, rules: other } });
    this.tally.undoneChanges++;
    await copyPass(agent, { settleMs: 0, retriesAll: false });
    await releasePass(agent);
    await point(agent);
  }

  async #pinAndUnpin(): Promise<void> {
    const { site } = this, inos = [1, ...site.disk.tree().values().map(({ ino }) => ino)];
    const roots = [this.#users.pick(inos)];
    const command = (run: (archive: Archive) => Promise<void>) =>
      openArchive(site.env()).then(run).then(
        () => true,
        (e) => e instanceof FsError ? false : Promise.reject(e),
      );
    await command((archive) => pin(archive, roots, { until: null, dryRun: false }, quiet));
    await site.sleep(0);
    // The mount can crash meanwhile.
    while (!await command((archive) => unpin(archive, roots, { ...NOW, recursive: false }, quiet)));
    this.tally.undoneChanges++;
  }

  async #request(archive: Archive): Promise<void> {
    const { site } = this, requests = new VolumeRequests(archive, ROOT, "/");
    const paths = [{ path: this.#users.pick(["", ...site.disk.tree().keys()]) }];
    const { id } = await requests.submit(paths, { recursive: true, keepMs: KEEP_MS });
    if (site.random.oneIn(4)) await requests.cancel(id);
    else this.#requests.push(id);
  }

  /** Only a file that is gone, that was misread, or that was too large for the device, may have failed. */
  async #checkRequests(archive: Archive): Promise<void> {
    const requests = new VolumeRequests(archive, ROOT, "/");
    for (const id of this.#requests.splice(0)) {
      assert.ok(isOver(await requests.status(id)), `request ${id} is not over`);
      for await (const { path, ino, state, reason } of requests.files(id)) {
        if (state === "online") this.tally.requested++;
        else if (!this.#isMisread(ino)) assert.match(`${path}: ${reason}`, EXCUSES);
      }
    }
  }

  #isMisread(ino: number): boolean {
    return stampedPieces(this.site.disk.nodes.get(ino)?.xattrs ?? new Map())
      .some(({ piece }) => this.site.places.b.misread.has(packKey(piece.pack)));
  }

  /** The other storms release too little for readers to meet many large offline files. */
  async #stormOfReaders(): Promise<void> {
    await releaseFiles(await openArchive(this.site.env()), [1], NOW, quiet);
    await this.#inStorm(runAgent);
    await this.#calm();
  }

  async #inStorm(program: (archive: Archive) => Promise<unknown>): Promise<void> {
    const { site, tally } = this, { random } = site;
    let left = random.below(1200);
    const env = site.env({
      step: (what) => {
        this.#checkWaiters();
        this.#disturb();
        if (what === "read" && random.oneIn(12) && this.#users.edit()) tally.editsDuringCopies++;
        if (left-- === 0) {
          tally.crashes++;
          if (random.oneIn(2)) site.disk.crash();
          else return env.kill();
        }
        // Only now is it known that the store goes ahead.
        const storesPoint = /^b: store .*points\//.test(what) && site.places.b.fault === null;
        if (storesPoint) this.#points.set(site.now, null);
      },
    });
    await openArchive(env).then(program).catch((e) => {
      if (e !== KILLED && !(e instanceof FsError)) throw e;
    });
    env.kill();
    this.#checkWaiters();
    tally.released += env.monitor.done.released.files;
    tally.staged += env.monitor.done.staged.files;
    tally.badCopies += env.monitor.failures.badCopy;
  }

  #checkWaiters(): void {
    const { disk } = this.site;
    for (const ino of disk.failed.splice(0)) {
      assert.ok(this.#isMisread(ino), `a waiter of inode ${ino} got an error`);
      this.excused++;
    }
  }

  #disturb(): void {
    const { site } = this, { random, places: { a, b } } = site, users = this.#users;
    this.tally.steps++;
    site.now++;
    if (random.oneIn(40)) users.act();
    if (random.oneIn(150)) users.edit();
    if (random.oneIn(200)) users.log();
    if (random.oneIn(30)) site.disk.commit();
    if (random.oneIn(400)) users.pick([a, b]).fault = users.pick(FAULTS);
    if (random.oneIn(50)) users.pick([a, b]).fault = null;
    const reader = random.oneIn(20) ? users.read() : null;
    if (reader !== null && random.oneIn(8)) this.#spoilChunkOf(reader);
    if (!random.oneIn(300)) return;
    const key = users.pick(a.packs());
    if (!this.#mayRot(key)) return;
    if (random.oneIn(3)) a.objects.delete(key);
    else a.spoil(key, random.below(a.objects.get(key)!.length));
  }

  /** Only what the other target has whole rots: nobody can help the loss of all copies. */
  #mayRot(key: string): boolean {
    const [own, other] = Object.values(this.site.places).map((place) => place.objects.get(key));
    return own !== undefined && other !== undefined && Buffer.compare(own, other) === 0;
  }

  #spoilChunkOf({ ino, offset }: Reader): void {
    const { disk, places: { a } } = this.site;
    const piece = newestStamp(disk.get(ino).xattrs)?.pieces.findLast((p) => p.offset <= offset);
    // In a piece with holes the byte is that of a later chunk, if of any.
    if (piece?.table === undefined || offset - piece.offset >= piece.length) return;
    const key = packKey(piece.pack);
    if (!this.#mayRot(key)) return;
    a.spoil(key, piece.at + offset - piece.offset);
    this.tally.spoiltChunks++;
  }

  async #calm(): Promise<void> {
    const { site } = this;
    for (const place of Object.values(site.places)) place.fault = null;
    site.disk.capacity = 2 ** 40;
    site.now += 60_000;
    this.tally.indexedPoints += await this.#index.check();
    if (site.random.oneIn(5)) site.indexes.clear();
    const archive = await openArchive(site.env());
    assert.deepEqual(await runOnce(archive), { hasUnsettled: false });
    assert.deepEqual([...archive.monitor.alerts], []);
    await this.#checkRequests(archive);
    this.#points.set(site.now++, picture(site.disk, (node) => this.#users.expected(node)));
    this.tally.indexedPoints += await this.#index.check();
  }

  async #stageAll(disk: ModelDisk, targets: string[], excused = new Set<string>()): Promise<void> {
    await stageFiles(await openArchive(this.site.env({ disk, targets })), [1], NOW, (outcome) => {
      if (excused.has(outcome.path)) return;
      assert.equal(outcome.reason, null, `${outcome.path}: ${outcome.reason}`);
    });
  }

  /** A point of a storm may name packs that only one of the targets ever got. */
  async #restore(at: number, tree: string[] | null): Promise<void> {
    const disk = this.site.newDisk(), targets = tree ? ["b"] : ["a", "b"];
    // No rule asks for a copy of these on b. If one lies elsewhere only, the restore must say so.
    const excused = new Set<string>(), warned: string[] = [];
    await restore(this.site.env({ disk, targets }), { all: true, at }, (event) => {
      assert.notEqual(event.kind, "failed", `at ${at}: ${event.path}: ${event.message}`);
      if (tree && event.kind === "damage" && event.path?.startsWith("scratch/")) {
        excused.add(event.path);
      }
      if (event.message.includes("while it was being changed")) warned.push(event.path!);
    });
    const marked = new Set(warned.map((path) => disk.tree().get(path)!.ino));
    this.tally.marked += marked.size;
    await this.#stageAll(disk, targets, excused);
    this.tally.points++;
    if (tree) return assert.deepEqual(picture(disk, (node) => disk.read(node.ino)), tree);
    for (const [path, node] of disk.tree()) {
      if (!isFile(node)) continue;
      const users = this.#users, bytes = disk.read(node.ino);
      const isMix = () => marked.has(node.ino) && users.isMixOfVersions(bytes);
      assert.ok(users.everWritten.has(sha256Of(bytes)) || isMix(), path);
    }
  }
}
