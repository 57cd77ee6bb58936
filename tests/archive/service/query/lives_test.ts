/**
 * Seeded lives of the tree index: users change the tree also in the middle of updates, which are killed,
 * and the volume crashes and goes back to snapshots. SCOUTFS_LIVES of them.
 */

import assert from "node:assert/strict";
import { S_IFDIR } from "../../../../format/linux.ts";
import { FsError } from "../../../../fs/io/errors.ts";
import { ROOT, type Viewer } from "../../../../archive/service/query/access.ts";
import type { Usage } from "../../../../archive/service/query/question.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import { isDirectory, isFile } from "../../../../archive/stored/state/inodes.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import { currentStamp } from "../../../../archive/stored/state/stamp.ts";
import { Rig } from "../../agent/rig.ts";
import { allocatedBytes, BLOCK, type Node, offlineBlocks } from "../../model/disk.ts";
import { KILLED } from "../../model/site.ts";
import { ask, walked } from "./asking.ts";

const LIVES = Number(Deno.env.get("SCOUTFS_LIVES") ?? 25);
/** Of one length, so that a new name can hide a deleted one in its directory's size. */
const NAMES = ["a", "b", "c", "d", "\n", "\udcff"];
const VIEWERS = [ROOT, { uid: 1, gids: [1] }, { uid: 2, gids: [1, 2] }];

class Life {
  readonly rig: Rig;
  /** The files without a name that were compared. */
  unlinked = 0;

  constructor(seed: number) {
    this.rig = new Rig(["a"], seed);
    this.rig.batch = this.pick([2, 5, 1024]);
  }

  pick<T>(all: readonly T[]): T {
    return all[this.rig.random.below(all.length)];
  }

  change(): void {
    const { rig } = this, { disk, random } = rig, all = [...disk.tree().values()];
    const dirs = [disk.get(1), ...all.filter(isDirectory)], node = this.pick(all);
    const place = { parent: this.pick(dirs).ino, name: this.pick(NAMES) };
    const removeTree = ({ ino, links }: Node) => {
      for (const [name, child] of [...disk.get(ino).entries]) {
        removeTree({ ...disk.get(child), links: [{ parent: ino, name }] });
      }
      disk.remove(links[0]);
    };
    const make = [
      () => disk.create(place, { mode: S_IFDIR | this.pick([0o755, 0o755, 0o750, 0o711]) }),
      () =>
        disk.write(disk.create(place, { mode: 0o100644 }), 0, rig.bytes(1 + random.below(9000))),
    ];
    const others = [
      () => disk.rename(this.pick(node.links), place),
      () => disk.rename(this.pick(dirs.slice(1))?.links[0] ?? place, place),
      () => random.oneIn(2) ? removeTree(node) : disk.remove(this.pick(node.links)),
      () => isFile(node) && disk.link(node.ino, place),
      () => isFile(node) && disk.write(node.ino, node.size, rig.bytes(100)),
      () => Object.assign(disk.edit(node.ino), { uid: random.below(3), gid: random.below(3) }),
      () => isFile(node) && (disk.edit(node.ino).behindEnd = random.below(9) * BLOCK),
      () => isFile(node) && disk.opened.add(node.ino),
      () => disk.opened.size > 0 && disk.close(this.pick([...disk.opened])),
      () => disk.edit(node.ino).mode ^= this.pick([0o005, 0o050, 0o001, 0o400]),
    ];
    try {
      this.pick(node === undefined ? make : [...make, ...make, ...others])();
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
    }
    if (random.oneIn(5)) disk.commit();
  }

  async storm(): Promise<void> {
    const { rig } = this;
    let left = rig.random.below(80);
    const env = rig.env({
      step: () => {
        while (rig.random.oneIn(2)) this.change();
        if (left-- === 0) env.kill();
      },
    });
    await openArchive(env).then((archive) => ask(archive, { kind: "du", path: "", by: "user" }))
      .catch((e) => assert.equal(e, KILLED));
    if (rig.random.oneIn(2)) rig.disk.crash();
  }

  async compare(path: string, viewer: Viewer): Promise<number> {
    const archive = await this.rig.archive(), all = walked(this.rig.disk, path, viewer);
    const find = (filter = {}) => ask(archive, { kind: "find", path, filter }, viewer);
    if (all === null) {
      await assert.rejects(find(), /Permission denied/);
      return 0;
    }
    const pathsOf = (test: (node: Node) => boolean) =>
      [...all].filter(([, node]) => test(node)).map(([path]) => path).sort();
    const isOffline = (node: Node) => offlineBlocks(node) > 0;
    const isUncopied = (node: Node) => isFile(node) && node.size > 0 && !currentStamp(node);
    assert.deepEqual((await find()).paths, pathsOf(() => true));
    assert.deepEqual((await find({ offline: [1, 1e9] })).paths, pathsOf(isOffline));
    assert.deepEqual((await find({ uncopied: [1, 1] })).paths, pathsOf(isUncopied));
    const files = [...new Set(all.values())].filter(isFile);
    const bytes = (nodes: Node[]) => nodes.reduce((sum, { size }) => sum + size, 0);
    const unlinked = [...this.rig.disk.nodes.values()].filter((node) =>
      path === "" && node.links.length === 0 && allocatedBytes(node) > 0 &&
      [0, node.uid].includes(viewer.uid)
    );
    this.unlinked += unlinked.length;
    const usageOf = (
      holding: Node[],
      nodes = holding.filter((n) => n.links.length > 0),
    ): Usage => ({
      ...{ files: nodes.length, bytes: bytes(nodes) },
      allocatedBytes: holding.reduce((sum, node) => sum + allocatedBytes(node), 0),
      offlineFiles: nodes.filter(isOffline).length,
      offlineBytes: bytes(nodes.filter(isOffline)),
      uncopiedFiles: nodes.filter(isUncopied).length,
      uncopiedBytes: bytes(nodes.filter(isUncopied)),
    });
    const byUser = await ask(archive, { kind: "du", path, by: "user" }, viewer);
    const owned = [...Map.groupBy([...files, ...unlinked], ({ uid }) => `${uid}`)];
    assert.deepEqual(byUser.rows, new Map(owned.map(([uid, own]) => [uid, usageOf(own)])));
    const byDir = await ask(archive, { kind: "du", path, by: "dir" }, viewer);
    const total = usageOf([...files, ...unlinked]);
    assert.deepEqual([byDir.total, byUser.total], [total, total]);
    return files.length;
  }

  /** Returns how many files it has compared. */
  async run(): Promise<number> {
    const { rig } = this;
    await initArchive(rig.env());
    let snapshot = rig.disk.snapshot(), compared = 0;
    for (let round = 0; round < 8; round++) {
      for (let i = 0; i < 25; i++) this.change();
      if (round < 4 && rig.random.oneIn(2)) await rig.release({ wait: true });
      if (round === 4) snapshot = rig.disk.snapshot();
      for (let i = rig.random.below(3); i > 0; i--) await this.storm();
      if (round === 6) rig.disk = snapshot;
      for (let i = round === 6 ? 40 : 0; i > 0; i--) this.change();
      compared += await this.compare("", this.pick(VIEWERS));
      compared += await this.compare(
        this.pick(["", ...rig.disk.tree().keys()]),
        this.pick(VIEWERS),
      );
    }
    const rebuilds = rig.log.filter((line) => line.includes("built anew"));
    assert.deepEqual(rebuilds.map((line) => /gone back/.test(line)), [true], rebuilds.join());
    return compared;
  }
}

Deno.test(`${LIVES} lives: find and du tell root and users what a walk would`, async () => {
  let compared = 0, unlinked = 0;
  for (let seed = 1; seed <= LIVES; seed++) {
    const life = new Life(seed);
    compared += await life.run().catch((cause) => {
      throw new Error(`seed ${seed}`, { cause });
    });
    unlinked += life.unlinked;
  }
  assert.ok(compared > 50 * LIVES, `only ${compared} files`);
  assert.ok(unlinked > 0, "no file without a name");
});
