/** Programs that write to a small model volume through the mounts' throttle, beside a running keeper. */

import assert from "node:assert/strict";
import type { Monitor } from "../../../archive/base/monitor.ts";
import type { Policy } from "../../../archive/base/policy/policy.ts";
import { errnoOf } from "../../../fs/io/errors.ts";
import { BLOCK } from "../model/disk.ts";
import { WritingNode } from "../model/writing_node.ts";
import { Rig } from "./rig.ts";

export const DEVICE = 1 << 20, RESERVE = DEVICE / 20, FILE = 4 * BLOCK, RATE = 64 << 10;

export class Crowd {
  readonly node: WritingNode;
  isOver = false;
  #count = 0;

  constructor(readonly rig: Rig, readonly monitor: Monitor) {
    this.node = new WritingNode(rig, "node");
  }

  /** Returns the milliseconds that it took. */
  async save(caller = { uid: 0, pid: 1 }, bytes = FILE, folder = "d"): Promise<number> {
    const { rig, node } = this, began = rig.now;
    const ino = rig.disk.put(`${folder}/${this.#count++}`, new Uint8Array(0));
    node.open.add(ino);
    try {
      for (let at = 0; at < bytes; at += FILE) await node.append(ino, rig.bytes(FILE), caller);
    } finally {
      node.open.delete(ino);
    }
    return rig.now - began;
  }

  /** Until the test is over, or `bytes` are written. */
  pour(caller = { uid: 0, pid: 1 }, bytes = Infinity) {
    const tally = { bytes: 0, longestMs: 0 };
    const done = (async () => {
      for (; !this.isOver && tally.bytes < bytes; tally.bytes += FILE) {
        const ms = await this.save(caller);
        tally.longestMs = Math.max(tally.longestMs, ms);
      }
    })();
    done.catch(() => {});
    return Object.assign(tally, { done });
  }

  /** Saves four notes a second on that node, each by a program of its own. */
  async trickle(node: WritingNode): Promise<void> {
    const { rig } = this;
    for (let pid = 100; !this.isOver; await rig.sleep(250)) {
      const ino = rig.disk.put(`notes/${pid}`, new Uint8Array(0));
      await node.append(ino, rig.bytes(100), { uid: 9, pid: pid++ }).catch(errnoOf);
    }
  }

  async until(isSo: () => unknown, mostMs = 60_000): Promise<void> {
    for (const end = this.rig.now + mostMs; !isSo(); await this.rig.sleep(250)) {
      assert.ok(this.rig.now < end, `${isSo}\n${this.rig.log.join("\n")}`);
    }
  }
}

export function crowdTest(
  name: string,
  policy: Partial<Policy>,
  body: (crowd: Crowd, rig: Rig) => Promise<void>,
  prepare: (rig: Rig) => Promise<void> = async () => {},
): void {
  Deno.test(name, async () => {
    const names = [...new Set(["a", ...policy.rules?.flatMap(({ copies }) => copies) ?? []])];
    const rig = await Rig.make(names, { settleMs: 600_000, copyRate: RATE, ...policy });
    await prepare(rig);
    rig.disk.capacity = DEVICE;
    await rig.whileRunning(async (monitor) => {
      rig.leastSleepMs = 50;
      await rig.sleep(1000);
      const crowd = new Crowd(rig, monitor);
      await rig.sleep(50);
      await body(crowd, rig).finally(() => {
        crowd.isOver = true;
        crowd.node.crash();
      });
    }, (what) => rig.step(what));
  });
}
