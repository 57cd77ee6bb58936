/**
 * The opening of a crowded life: one program waits for space that can never come, or that comes only
 * after write_wait, while others write. Chance chooses the nodes, the other writers, and whether the
 * target `b`, which only `other/` uses, is away.
 *
 * Demanded: the wait ends by its own deadline and not before, with its own answer; a reader of the same
 * block gets its data; and the other writers get no error, nor are they stopped to save up room for a
 * wait that cannot end.
 */

import assert from "node:assert/strict";
import { ENOSPC } from "../../../format/errno.ts";
import { errnoOf } from "../../../fs/io/errors.ts";
import { readSpaceState } from "../../../archive/stored/state/space.ts";
import { readAt, waitToChange } from "../agent/readers.ts";
import type { Rig } from "../agent/rig.ts";
import { BLOCK } from "../model/disk.ts";
import type { WritingNode } from "../model/writing_node.ts";

export const newDoomedTally = () => ({
  appendsThatNeverFit: 0,
  appendsLargerThanDevice: 0,
  appendsBehindOpenFile: 0,
  appendsBehindOutage: 0,
  appendsBehindLongCopy: 0,
  writesBehindLongCopy: 0,
});
type Scene = keyof ReturnType<typeof newDoomedTally>;
const SCENES = Object.keys(newDoomedTally()) as Scene[];

/** The time in which a wait without any prospect must fail, and by which any wait may be late. */
const SOON_MS = 8000;
/** The device holds what the agents copy in this many times write_wait. */
const DEVICE_IN_WAITS = 3;

interface SceneNode {
  readonly writing: WritingNode;
  readonly mount: { readonly reading: Rig["disk"]["reading"] };
}

export class DoomedWait {
  readonly #scene: Scene;
  readonly #device: number;
  #table!: ReturnType<Rig["file"]>;
  #isOver = false;
  #count = 0;

  /** The rules must give `scratch/` no copies, `other/` copies on `b`, and all else copies on `a`. */
  constructor(
    private readonly rig: Rig,
    seed: number,
    private readonly tally: Record<Scene, number>,
  ) {
    const { copyRate, writeWaitMs } = rig.policy;
    this.#scene = SCENES[seed % SCENES.length];
    this.#device = DEVICE_IN_WAITS * writeWaitMs / 1000 * copyRate;
  }

  #share(share: number): number {
    return Math.round(share * this.#device / BLOCK) * BLOCK;
  }

  /** Call it before the agents start. */
  async prepare(): Promise<void> {
    const { rig } = this, { copyRate } = rig.policy;
    rig.disk.capacity = 2 ** 40;
    const size = this.#share(this.#scene === "appendsLargerThanDevice" ? 1.1 : 0.55);
    this.#table = rig.file("d/table", size);
    rig.set({ copyRate: Infinity });
    assert.equal(await rig.release({ wait: true }), "d/table done");
    rig.set({ copyRate });
    rig.disk.capacity = this.#device;
  }

  /** Leaves the volume empty, and the targets working. */
  async run(nodes: readonly SceneNode[]): Promise<void> {
    const { rig } = this, { disk, random, places: { b } } = rig;
    const someNode = () => nodes[random.below(nodes.length)], others: Promise<void>[] = [];
    const isAway = this.#scene === "appendsBehindOutage" || !random.oneIn(4);
    if (isAway) b.fault = "away";
    // The keeper learns of the outage by this file.
    rig.file("other/small", BLOCK);
    const hasBulk = !this.#scene.endsWith("LongCopy") && !random.oneIn(4);
    const open = someNode().writing.open, blocker = this.#putBlocker(open);
    others.push(this.#writeFiles(someNode().writing, { pid: () => 100 + this.#count, blocks: 1 }));
    if (hasBulk) others.push(this.#writeFiles(someNode().writing, { pid: () => 99, blocks: 16 }));
    if (!this.#scene.endsWith("LongCopy")) others.push(this.#watchReserve());
    try {
      await Promise.race([...others, this.#waitAndJudge(someNode())]);
    } finally {
      this.#isOver = true;
      open.delete(blocker);
      b.fault = null;
      disk.capacity = 2 ** 40;
      await Promise.allSettled(others);
    }
    await Promise.all(others);
    for (const path of disk.tree().keys()) if (path.includes("/")) disk.remove(disk.at(path));
    disk.commit();
    this.tally[this.#scene]++;
  }

  /** Creates the file that occupies the space which the wait needs. Returns its inode. */
  #putBlocker(open: Set<number>): number {
    const put = (path: string, share: number) => this.rig.file(path, this.#share(share)).ino;
    switch (this.#scene) {
      case "appendsLargerThanDevice":
        return put("scratch/blocker", 0.2);
      case "appendsThatNeverFit":
        return put("scratch/blocker", 0.55);
      case "appendsBehindOutage":
        return put("other/blocker", 0.55);
      case "appendsBehindLongCopy":
        return put("d/blocker", 0.6);
      case "writesBehindLongCopy":
        put("scratch/blocker", 0.3);
        return put("d/blocker", 0.6);
      case "appendsBehindOpenFile": {
        const ino = put("d/blocker", 0.55);
        open.add(ino);
        return ino;
      }
    }
  }

  async #waitAndJudge({ writing, mount: { reading } }: SceneNode): Promise<void> {
    const { rig } = this, { writeWaitMs } = rig.policy, scene = this.#scene;
    const isDoomed = !scene.endsWith("LongCopy");
    // Let the other writers fill the device, and the keeper meet the outage.
    await rig.sleep(isDoomed ? 10_000 + rig.random.below(10_000) : 1000);
    const [leastMs, mostMs] = !isDoomed
      ? [writeWaitMs, 2 * DEVICE_IN_WAITS * writeWaitMs]
      : scene.includes("Behind")
      ? [writeWaitMs, writeWaitMs + SOON_MS]
      : [0, SOON_MS];
    const began = rig.now;
    let result: { errno: number; ms: number } | undefined;
    const wait = scene === "writesBehindLongCopy"
      ? this.#write(writing, "d/waiting", this.#share(0.2) / BLOCK, 1).then(() => 0, errnoOf)
      : waitToChange(rig, this.#table, { reading, isOver: () => this.#isOver });
    wait.then((errno) => result = { errno, ms: rig.now - began });
    if (isDoomed) assert.equal(await readAt(rig, this.#table, 0, { reading }), 0, "its reader");
    for (; result === undefined; await rig.sleep(200)) {
      assert.ok(rig.now - began <= mostMs, `${scene}: the wait has outlasted its deadline`);
    }
    assert.equal(
      result.errno,
      isDoomed ? ENOSPC : 0,
      `${scene}: a wrong answer after ${result.ms} ms`,
    );
    assert.ok(result.ms >= leastMs, `${scene}: the wait has ended after only ${result.ms} ms`);
  }

  async #write(writing: WritingNode, path: string, blocks: number, pid: number): Promise<void> {
    const { rig } = this, ino = rig.disk.put(path, new Uint8Array(0));
    writing.open.add(ino);
    try {
      for (; blocks > 0 && !this.#isOver; blocks -= 8) {
        await writing.append(ino, rig.bytes(Math.min(blocks, 8) * BLOCK), { uid: pid % 2, pid });
      }
    } finally {
      writing.open.delete(ino);
    }
  }

  async #writeFiles(writing: WritingNode, { pid, blocks }: { pid: () => number; blocks: number }) {
    for (; !this.#isOver; await this.rig.sleep(blocks > 1 ? 0 : 500)) {
      const errno = await this.#write(writing, `d/beside${this.#count++}`, blocks, pid())
        .then(() => 0, errnoOf);
      assert.equal(errno, 0, `${this.#scene}: another writer got a wrong answer`);
    }
  }

  async #watchReserve(): Promise<void> {
    const archive = await this.rig.archive();
    for (; !this.#isOver; await this.rig.sleep(1000)) {
      const reserve = (await readSpaceState(archive)).forecast?.reserve ?? 0;
      assert.ok(reserve < this.#share(0.1), `${this.#scene}: writers must save up room in vain`);
    }
  }
}
