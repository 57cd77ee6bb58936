/**
 * One seeded life of a volume whose writers outrun the targets. On two nodes they write several times
 * what the data device holds, through the mounts' real throttle, while others read released files.
 * Meanwhile agents are killed or frozen, nodes and the whole cluster crash, the target goes away, and
 * files that cannot be released fill the device. Beside every long wait somebody saves small notes.
 * Each life opens with a wait that has a deadline of its own (doomed_waits.ts).
 *
 * Demanded: every wait ends; readers get no error; every file reads right in the end; and each ENOSPC
 * has one of three causes, which are counted: no agent, a target that stays away, or nothing to free.
 * In the end no work is left (amnesia.ts).
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { ENODATA, ENOENT, ENOLINK, ENOSPC } from "../../../format/errno.ts";
import { errnoOf } from "../../../fs/io/errors.ts";
import { runAgent } from "../../../archive/agent/run.ts";
import { openArchive } from "../../../archive/stored/state/home.ts";
import { isFile } from "../../../archive/stored/state/inodes.ts";
import { initArchive } from "../../../archive/stored/state/ownership.ts";
import { Rig } from "../agent/rig.ts";
import { allocatedBytes, BLOCK, OFFLINE } from "../model/disk.ts";
import { rule } from "../model/site.ts";
import { WritingNode } from "../model/writing_node.ts";
import { GRACE_MS } from "../../../archive/transfer/space/release_queue.ts";
import { RELEASABLE } from "../../../archive/stored/state/queues.ts";
import { requireNothingToDo } from "./amnesia.ts";
import { DoomedWait, newDoomedTally } from "./doomed_waits.ts";
import { newOpenFilesTally, OpenFiles } from "./open_files.ts";

const DEVICE = 1 << 20, TIMES = 5, WRITE = 2 * BLOCK;
const RESERVE = 0.05 * DEVICE;
const WRITE_WAIT_MS = 20_000, LEASE_MS = 10_000, TAKEOVER_MS = 5000;
/** No outage is longer, and no wait may outlast one by more than the others. */
const LONG_OUTAGE_MS = 40_000, LONGEST_WAIT_MS = LONG_OUTAGE_MS + WRITE_WAIT_MS + LEASE_MS;
/** For so long after its cause has gone, a mount may not have heard of that. */
const NEWS_MS = 2500;
/** The same for a target, which is left alone for a while after it has failed. */
const TARGET_PAUSE_MS = 30_000;
/** Readers go first: for so long what was staged for one is not to be had. */
const READERS_GRACE_MS = 3500;
/** A user sees that a file is back which she had removed. With it on the device, the life may never end. */
const NOTICED_MS = 60_000;

export const newCrowdedTally = () => ({
  waits: 0,
  notes: 0,
  reads: 0,
  agentsKilled: 0,
  agentsFrozen: 0,
  nodeCrashes: 0,
  clusterCrashes: 0,
  /** Outages that writers sat out. */
  shortOutages: 0,
  withoutAgent: 0,
  withoutTarget: 0,
  withNothingToFree: 0,
  ...newOpenFilesTally(),
  ...newDoomedTally(),
});

interface Node {
  writing: WritingNode;
  agent: { kill(): void; ended: Promise<unknown> } | null;
  frozen: PromiseWithResolvers<void> | null;
  readonly mount: { waiting: Set<number>; reading: Rig["disk"]["reading"]; failed: number[] };
}

export class CrowdedLife extends Rig {
  readonly #nodes: Node[] = [];
  /** Every file is a beginning of this, from a place that its name tells. */
  readonly #noise = this.bytes(3 * DEVICE);
  #written = 0;
  #count = 0;
  /** Until when each cause explains an ENOSPC, and from when. */
  #noAgent = { from: 0, until: 0 };
  #noTarget = { from: 0, until: 0 };
  #unfreeableAt = -Infinity;
  readonly #openFiles: OpenFiles;

  constructor(private readonly seed: number, private readonly tally = newCrowdedTally()) {
    super(["a", "b"], seed);
    this.#openFiles = new OpenFiles({
      site: this,
      tally,
      isOver: () => this.#isOver,
      someNode: () => this.#pick(this.#nodes).writing,
      newPath: () => `d/${this.#count++}`,
      explain: (path) => this.#explain(path),
    });
    this.leastSleepMs = 100;
    this.set({
      settleMs: 600_000,
      copyRate: this.#pick([64, 128, 256]) << 10,
      writeWaitMs: WRITE_WAIT_MS,
      takeoverMs: TAKEOVER_MS,
      chunkBytes: 4 * BLOCK,
      rules: [
        rule("kept/", ["a"], false),
        rule("scratch/", []),
        rule("other/", ["b"]),
        rule("", ["a"]),
      ],
      catalog: { ...this.policy.catalog, targets: ["a"] },
    });
  }

  #pick<T>(all: readonly T[]): T {
    return all[this.random.below(all.length)];
  }

  get #isOver(): boolean {
    return this.#written >= TIMES * DEVICE;
  }

  async run(): Promise<void> {
    await initArchive(this.env());
    const doomed = new DoomedWait(this, this.seed, this.tally);
    await doomed.prepare();
    for (const host of ["one", "two"]) {
      const mount = { waiting: new Set<number>(), reading: new Set<never>(), failed: [] };
      this.#nodes.push({ writing: new WritingNode(this, host), agent: null, frozen: null, mount });
      await this.#startAgent(this.#nodes.at(-1)!);
    }
    await this.sleep(2000);
    const all: Promise<unknown>[] = [];
    try {
      await doomed.run(this.#nodes);
      for (const { mount } of this.#nodes) mount.failed.length = 0;
      await this.#resize(DEVICE);
      all.push(this.#trickle(), this.#watch());
      if (this.seed % 4 === 1) await Promise.race([...all, this.#writeTooMuch()]);
      all.push(...[0, 1, 1].map((nr, pid) => this.#write(this.#nodes[nr], pid)));
      all.push(...this.#openFiles.start(), this.#read(), this.#disturb());
      await Promise.all(all);
    } finally {
      this.#written = Infinity;
      for (const node of this.#nodes) node.writing.crash();
      await Promise.allSettled(all);
      for (const node of this.#nodes) await this.#killAgent(node);
    }
    assert.deepEqual(this.#nodes.flatMap(({ mount }) => mount.failed), [], "readers got errors");
    this.disk.capacity = 2 ** 40;
    this.now += this.policy.settleMs;
    await this.once();
    await requireNothingToDo(this);
    this.#openFiles.removeAll();
    assert.doesNotMatch(await this.stage(), /failed|later/);
    for (const [path, node] of this.disk.tree()) {
      if (!isFile(node)) continue;
      const expected = this.#contents(path, 0, node.size);
      assert.equal(Buffer.compare(this.disk.read(node.ino), expected), 0, path);
    }
  }

  #contents(path: string, offset: number, length: number): Uint8Array {
    const from = Number(path.split("/")[1]) + offset;
    return this.#noise.subarray(from, from + length);
  }

  async #startAgent(node: Node): Promise<void> {
    const step = (what: string) => {
      this.#openFiles.beforeStep(what);
      return node.frozen?.promise;
    };
    const env = this.env({ mount: node.mount, step });
    const ended = runAgent(await openArchive(env), { host: node.writing.host }).catch((e) => e);
    node.agent = { kill: env.kill, ended };
  }

  async #killAgent(node: Node): Promise<void> {
    node.agent?.kill();
    node.frozen?.resolve();
    await node.agent?.ended;
    node.agent = node.frozen = null;
  }

  // ---- users ----

  async #write(node: Node, pid: number): Promise<void> {
    while (!this.#isOver) {
      const isHuge = this.random.oneIn(120),
        folder = isHuge ? this.#pick(["d", "kept", "scratch"]) : "d";
      const path = `${folder}/${this.#count++}`, ino = this.disk.put(path, new Uint8Array(0));
      const size = isHuge ? 2 * DEVICE : this.#pick([1, 1, 2, 4, 12]) * WRITE, { writing } = node;
      writing.open.add(ino);
      const errno = await this.#fill(writing, ino, path, size, pid).then(() => 0, errnoOf);
      writing.open.delete(ino);
      assert.notEqual(errno, ENODATA, `${path} was released between two writes`);
      assert.ok([0, ENOSPC, ENOLINK, ENOENT].includes(errno), `${path}: error ${errno}`);
      if (errno === ENOSPC) this.#explain(path);
      // As a user would, or the device would stay full.
      if (isHuge) this.#remove(ino, path);
      if (errno !== 0) await this.sleep(2000);
    }
  }

  /**
   * A file that can never fit, alone with the notes: an outage or another bulk writer could end its wait.
   * The device is larger meanwhile, since the usual one has a budget for only three notes.
   */
  async #writeTooMuch(): Promise<void> {
    const [{ writing }] = this.#nodes, path = `d/${this.#count++}`, data = this.bytes(4 * WRITE);
    await this.#resize(8 * DEVICE);
    const ino = this.disk.put(path, new Uint8Array(0));
    writing.open.add(ino);
    let errno = 0;
    while (errno === 0) {
      this.#waits.set(ino, this.now);
      errno = await writing.append(ino, data).then(() => 0, errnoOf);
    }
    this.#waits.delete(ino);
    assert.equal(errno, ENOSPC);
    this.#explain(path);
    writing.open.delete(ino);
    this.#remove(ino, path);
    await this.#resize(DEVICE);
  }

  async #resize(bytes: number): Promise<void> {
    this.disk.capacity = bytes;
    await this.sleep(NEWS_MS);
  }

  /** Each note is saved by a program of its own. It goes on after the end, for as long as others wait. */
  async #trickle(): Promise<void> {
    const node = this.#pick(this.#nodes);
    for (let pid = 100; !this.#isOver || this.#waits.size > 0; pid++) {
      await this.sleep(100 + this.random.below(400));
      if (this.#written === Infinity) return;
      const leastMs = this.disk.capacity > DEVICE ? -1 : 1000;
      if (!this.#waits.values().some((since) => this.now - since > leastMs)) continue;
      const path = `d/${this.#count++}`,
        ino = this.disk.put(path, new Uint8Array(0)),
        { writing } = node;
      writing.open.add(ino);
      this.#waits.set(ino, this.now);
      const errno = await writing.append(ino, this.#contents(path, 0, BLOCK), { uid: 9, pid }).then(
        () => 0,
        errnoOf,
      );
      this.#waits.delete(ino);
      writing.open.delete(ino);
      assert.ok([0, ENOSPC, ENOLINK, ENOENT].includes(errno), `${path}: error ${errno}`);
      if (errno === ENOSPC) this.#explain(path);
      if (errno === 0) this.tally.notes++;
    }
  }

  /** A crash can bring these back. */
  readonly #removed = new Map<number, { path: string; at: number }>();

  #remove(ino: number, path: string): void {
    if (this.disk.nodes.has(ino)) this.disk.remove(this.disk.at(path));
    this.#removed.set(ino, { path, at: this.now });
  }

  async #fill(
    writing: WritingNode,
    ino: number,
    path: string,
    size: number,
    pid: number,
  ) {
    for (let at = 0; at < size && !this.#isOver; at += WRITE) {
      const began = this.now, data = this.#contents(path, at, WRITE);
      this.#waits.set(ino, began);
      try {
        await writing.append(ino, data, { uid: pid % 2, pid });
        this.#written += size > DEVICE ? 0 : WRITE;
      } finally {
        this.#waits.delete(ino);
      }
      if (this.now > began) this.tally.waits++;
    }
  }

  /** When each wait of a writer or reader began. */
  readonly #waits = new Map<unknown, number>();

  #explain(path: string): void {
    const within = ({ from, until }: { from: number; until: number }) =>
      this.now >= from && this.now <= until;
    if (within(this.#noAgent)) this.tally.withoutAgent++;
    else if (within(this.#noTarget)) this.tally.withoutTarget++;
    else if (this.now - this.#unfreeableAt <= NEWS_MS) this.tally.withNothingToFree++;
    else this.#failure ??= `${path} met ENOSPC at ${this.now} while space was being made`;
  }

  #failure: string | null = null;

  async #watch(): Promise<void> {
    for (; !this.#isOver || this.#waits.size > 0; await this.sleep(200)) {
      assert.equal(this.#failure, null, this.#failure!);
      for (const [who, since] of this.#waits) {
        assert.ok(
          this.now - since < LONGEST_WAIT_MS,
          `the wait of ${who} since ${since} does not end`,
        );
      }
      for (const [ino, { path, at }] of this.#removed) {
        if (this.now - at > NOTICED_MS) this.#remove(ino, path);
      }
      const full = this.disk.capacity / DEVICE * (DEVICE - RESERVE);
      if (this.disk.usedBytes >= full && this.#heldBytes() >= full) this.#unfreeableAt = this.now;
    }
    assert.equal(this.#failure, null, this.#failure!);
  }

  /** What writers cannot get. Nor do they wait for the last bit of what was staged within a minute. */
  #heldBytes(): number {
    let held = 0, staged = 0;
    for (const [path, node] of this.disk.tree()) {
      const bytes = allocatedBytes(node), sparedMs = RELEASABLE.timeOf(node) - this.now;
      const isOpen = this.#nodes.some(({ writing }) => writing.open.has(node.ino));
      const isStaged = sparedMs > 0 && sparedMs <= GRACE_MS;
      if (!path.startsWith("d/") || isOpen) held += bytes;
      else if (isStaged && GRACE_MS - sparedMs < READERS_GRACE_MS) held += bytes;
      else if (isStaged) staged += bytes;
    }
    return held + Math.min(staged, RESERVE / 2);
  }

  async #read(): Promise<void> {
    for (; !this.#isOver; await this.sleep(1500)) {
      const offline = [...this.disk.tree().values()].filter(({ blocks }) =>
        blocks.get(0) === OFFLINE
      );
      if (offline.length === 0) continue;
      const { ino } = this.#pick(offline), { mount } = this.#pick(this.#nodes);
      mount.reading.add({ ino, offset: 0, uid: 7 });
      this.#waits.set(`the reader of ${ino}`, this.now);
      while (mount.reading.size > 0 && this.#written < Infinity) await this.sleep(100);
      this.#waits.delete(`the reader of ${ino}`);
      this.tally.reads++;
    }
  }

  // ---- failures ----

  async #disturb(): Promise<void> {
    const { tally, places: { a } } = this, nodes = this.#nodes;
    const events = [
      async () => {
        const node = this.#pick(nodes);
        tally.agentsKilled++;
        await this.#killAgent(node);
        await this.sleep(this.#pick([500, 15_000]));
        await this.#startAgent(node);
      },
      async () => {
        const node = this.#pick(nodes), frozen = node.frozen = Promise.withResolvers();
        tally.agentsFrozen++;
        await this.sleep(this.#pick([2000, 20_000]));
        node.frozen = null;
        frozen.resolve();
      },
      async () => {
        const isLong = this.random.oneIn(2), ms = isLong ? LONG_OUTAGE_MS : LEASE_MS / 2;
        if (isLong) {
          this.#noAgent = { from: this.now + LEASE_MS - NEWS_MS, until: this.now + ms + NEWS_MS };
        } else tally.shortOutages++;
        // A killed agent of the model ends only after its sleep, which must not lengthen the outage.
        await Promise.all([this.sleep(ms), ...nodes.map((node) => this.#killAgent(node))]);
        for (const node of nodes) await this.#startAgent(node);
      },
      async () => {
        const isLong = this.random.oneIn(2), ms = isLong ? LONG_OUTAGE_MS : WRITE_WAIT_MS / 4;
        const until = this.now + ms + TARGET_PAUSE_MS;
        if (isLong) this.#noTarget = { from: this.now + WRITE_WAIT_MS - NEWS_MS, until };
        else tally.shortOutages++;
        a.fault = this.#pick(["away", "unmounted", "full", "silent"] as const);
        await this.sleep(ms);
        a.fault = null;
        // Outages that follow each other are one long one.
        await this.sleep(isLong ? TARGET_PAUSE_MS : 2 * ms);
      },
      async () => {
        tally.nodeCrashes++;
        await this.#reboot([this.#pick(nodes)], () => {});
      },
      async () => {
        tally.clusterCrashes++;
        await this.#reboot(nodes, () => this.disk.crash());
      },
    ];
    while (!this.#isOver) {
      await this.sleep(3000 + this.random.below(5000));
      await this.#pick(events)();
    }
  }

  async #reboot(nodes: readonly Node[], lose: () => void): Promise<void> {
    for (const { writing, mount } of nodes) {
      writing.crash();
      mount.reading.clear();
      mount.waiting.clear();
    }
    for (const node of nodes) await this.#killAgent(node);
    lose();
    await this.sleep(3000);
    for (const node of nodes) {
      node.writing = new WritingNode(this, node.writing.host);
      await this.#startAgent(node);
    }
  }
}
