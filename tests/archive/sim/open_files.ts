/**
 * Programs of a crowded life that keep a file open for writing while they do something else: a job with
 * its log, a computation that has reserved and mapped its result, and an editor that opens a file just as
 * it is about to be released.
 *
 * Demanded, until the file is closed or its node dies: none of it goes offline, it keeps what it has
 * reserved, and every store to its mapping arrives.
 */

import assert from "node:assert/strict";
import { ENOLINK, ENOSPC } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { RELEASABLE } from "../../../archive/stored/state/queues.ts";
import { allocatedBytes, BLOCK, offlineBlocks } from "../model/disk.ts";
import type { Site } from "../model/site.ts";
import type { WritingNode } from "../model/writing_node.ts";

const RESULT_BLOCKS = 8, MOST_IDLE_MS = 30_000, LOOK_MS = 500;
const CALLER = { uid: 8, pid: 8 };

/** Each counts only if its file was ready for a release while it was open. */
export const newOpenFilesTally = () => ({ logsKept: 0, mappingsKept: 0, lateOpens: 0 });

/** What these programs need of their life. */
export interface Surroundings {
  readonly site: Site;
  readonly tally: ReturnType<typeof newOpenFilesTally>;
  isOver(): boolean;
  someNode(): WritingNode;
  newPath(): string;
  /** Fails the life if an ENOSPC at this moment has no cause. */
  explain(path: string): void;
}

interface OpenFile {
  readonly node: WritingNode;
  readonly ino: number;
}

export class OpenFiles {
  readonly #paths: string[] = [];
  #edited: OpenFile | null = null;
  /** In half of the lives. It meets a fault first, and would hide what that does to the others. */
  readonly #hasEditor: boolean;
  /** Before `start`, no program would close a file that the editor has opened. */
  #isStarted = false;

  constructor(private readonly life: Surroundings) {
    this.#hasEditor = life.site.random.oneIn(2);
  }

  /** The programs, which end with the life. */
  start(): Promise<void>[] {
    this.#isStarted = true;
    const writers = [(file: OpenFile) => this.#log(file), (file: OpenFile) => this.#compute(file)];
    return [...writers.map((program) => this.#repeat(program)), this.#edit()];
  }

  /** Call it before each step of an agent. The open comes after all that the agent has checked. */
  beforeStep(what: string): void {
    const { disk, random } = this.life.site;
    const isIdle = this.#isStarted && this.#hasEditor && this.#edited === null;
    if (what !== "release" || !isIdle || !random.oneIn(20)) return;
    const open = disk.openForWriting, node = this.life.someNode();
    const [oldest] = [...disk.nodes.values()]
      .filter((file) => RELEASABLE.has(file) && offlineBlocks(file) === 0 && !open.has(file.ino))
      .sort((a, b) => RELEASABLE.timeOf(a) - RELEASABLE.timeOf(b));
    if (oldest === undefined || node.isDead || this.life.isOver()) return;
    node.open.add(oldest.ino);
    this.#edited = { node, ino: oldest.ino };
  }

  /** The life does not know what these files should hold. */
  removeAll(): void {
    const { disk } = this.life.site;
    for (const link of this.#paths.map((path) => disk.at(path))) {
      if (disk.lookup(link) !== null) disk.remove(link);
    }
  }

  async #repeat(program: (file: OpenFile) => Promise<void>): Promise<void> {
    const { life } = this, { site } = life;
    for (; !life.isOver(); await site.sleep(2000)) {
      const node = life.someNode(), path = life.newPath();
      const ino = site.disk.put(path, new Uint8Array(0));
      this.#paths.push(path);
      node.open.add(ino);
      try {
        await node.append(ino, site.bytes(BLOCK), CALLER);
        await program({ node, ino });
      } catch (e) {
        if (!(e instanceof FsError) || ![ENOSPC, ENOLINK].includes(e.errno)) throw e;
        if (e.errno === ENOSPC) life.explain(path);
      } finally {
        node.open.delete(ino);
      }
    }
  }

  async #log(file: OpenFile): Promise<void> {
    const { site, tally } = this.life;
    await file.node.fallocate(file.ino, BLOCK, { keepsSize: true }, CALLER);
    if (await this.#idle(file, "an open log")) tally.logsKept++;
    if (!this.life.isOver()) await file.node.append(file.ino, site.bytes(BLOCK), CALLER);
  }

  async #compute(file: OpenFile): Promise<void> {
    const { site, tally } = this.life, { node, ino } = file;
    for (let n = 1; n < RESULT_BLOCKS; n++) {
      await node.fallocate(ino, BLOCK, { keepsSize: false }, CALLER);
    }
    if (await this.#idle(file, "a mapped file")) tally.mappingsKept++;
    if (node.isDead) return;
    const result = site.bytes(RESULT_BLOCKS * BLOCK);
    site.disk.storeToMapping(ino, result);
    assert.deepEqual(site.disk.read(ino), result, `stores to inode ${ino} were lost`);
  }

  async #edit(): Promise<void> {
    const { life } = this;
    for (; !life.isOver() || this.#edited !== null; await life.site.sleep(LOOK_MS)) {
      const file = this.#edited;
      if (file === null) continue;
      if (await this.#idle(file, "a file that was just opened", 3000)) life.tally.lateOpens++;
      file.node.open.delete(file.ino);
      this.#edited = null;
    }
  }

  /** Watches the file for a while. Returns whether it was then in the queue for releasing. */
  async #idle({ node, ino }: OpenFile, what: string, mostMs = MOST_IDLE_MS): Promise<boolean> {
    const { site } = this.life, until = site.now + site.random.below(mostMs);
    for (let bytes = 0; !node.isDead && site.disk.nodes.has(ino); await site.sleep(LOOK_MS)) {
      const file = site.disk.get(ino);
      assert.equal(offlineBlocks(file), 0, `${what} was released: inode ${ino}`);
      assert.ok(allocatedBytes(file) >= bytes, `the reservation of ${what} was released: ${ino}`);
      bytes = allocatedBytes(file);
      if (site.now >= until || this.life.isOver()) return RELEASABLE.has(file);
    }
    return false;
  }
}
