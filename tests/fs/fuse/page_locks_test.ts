/**
 * Dropping the kernel's pages while READs of them wait for us, against a model of the kernel's page
 * locks: whatever the order, a drop ends, and nothing that was answered before it stays.
 */

import assert from "node:assert/strict";
import { setImmediate } from "node:timers";
import { PageLocks } from "../../../fs/fuse/page_locks.ts";
import { SeededRandom } from "../../helpers/sim_reactor.ts";

const PAGE = 4096;

/** One file's pages: filled under some grant, or locked by an unanswered READ. */
class Pages {
  readonly filled = new Map<number, number>();
  readonly locked = new Set<number>();
  #waiting: (() => void)[] = [];

  constructor(private readonly random: SeededRandom) {}

  /** As the kernel: page after page, waiting for those that are locked. */
  async drop(from: number, to: number): Promise<void> {
    for (let page = Math.floor(from / PAGE); page < Math.min(64, to / PAGE); page++) {
      while (this.random.oneIn(4)) await null;
      while (this.locked.has(page)) await new Promise<void>((go) => this.#waiting.push(go));
      this.filled.delete(page);
    }
  }

  lock(first: number, count: number): boolean {
    for (let p = first; p < first + count; p++) {
      if (this.locked.has(p) || this.filled.has(p)) return false;
    }
    for (let p = first; p < first + count; p++) this.locked.add(p);
    return true;
  }

  answer(first: number, count: number, grant: number): void {
    for (let p = first; p < first + count; p++) {
      this.locked.delete(p);
      this.filled.set(p, grant);
    }
    for (const go of this.#waiting.splice(0)) go();
  }
}

/** Lets everything that can go on do so. */
const settle = (): Promise<void> => new Promise((resolve) => setImmediate(() => resolve()));

Deno.test("pages are dropped around READs that wait for the lock that is being lost", async () => {
  for (let seed = 1; seed <= 100; seed++) {
    const random = new SeededRandom(seed);
    const pages = new Pages(random);
    const locks = new PageLocks((_ino, from, to) => pages.drop(from, to));
    let grant = 1;
    const parked: (() => void)[] = [];
    const read = (held: boolean): void => {
      const first = random.below(60), count = 1 + random.below(4);
      if (!pages.lock(first, count)) return;
      if (!held) return pages.answer(first, count, grant);
      // It reaches us some time after its pages were locked.
      const arrive = (): void => {
        const answering = locks.wait(7, first * PAGE, count * PAGE);
        parked.push(() => {
          answering();
          pages.answer(first, count, grant);
        });
      };
      if (random.oneIn(2)) arrive();
      else void Promise.resolve().then(() => null).then(arrive);
    };
    for (let i = 0; i < 40; i++) read(false);
    for (let round = 0; round < 3; round++) {
      for (let i = random.below(5); i > 0; i--) read(true);
      let dropped = false;
      void locks.drop(7).then(() => dropped = true);
      for (let i = random.below(6); i > 0; i--) {
        while (random.oneIn(2)) await null;
        read(true);
      }
      await settle();
      assert.ok(dropped, `seed ${seed}: the drop waits for READs that wait for it`);
      assert.deepEqual([...pages.filled.keys()], [], `seed ${seed}: pages of the lost grant stay`);
      grant++;
      for (const answer of parked.splice(0)) answer();
      await settle();
    }
  }
});
