/**
 * Processes that take flock and fcntl locks on a few files, and the judge of what they are told.
 *
 * A lock is certainly held from its grant until its holder begins to let go, or its host is fenced:
 * nobody may get one in its way meanwhile, nor be told that there is none. It is possibly held from
 * the request until the unlock has returned: a refusal needs such a one. No locker waits while it
 * holds a lock, so one that never ends shows a lost wake-up.
 */

import { EAGAIN, EINTR } from "../../format/errno.ts";
import * as abi from "../../fs/fuse/abi.ts";
import { sleep } from "../../fs/io/env.ts";
import type { SimNode } from "../helpers/sim_cluster.ts";
import type { SeededRandom } from "../helpers/sim_reactor.ts";
import type { Answer } from "./fuse_channel.ts";
import type { SimHost } from "./host.ts";
import type { OpenFile } from "./kernel.ts";

export const LOCK_FILES = ["lock0", "lock1"];
const F_WRLCK = 1, F_UNLCK = 2;
/** Ranges lie in so many bytes, or go to the end. */
const BYTES = 6;
/** Mostly enough for a new leader to fence whom it must, and to grant locks. */
const RECOVERY_MS = 10_000;
const END = 2n ** 63n - 1n;

interface Lock {
  readonly ino: number;
  readonly flock: boolean;
  readonly start: bigint;
  readonly end: bigint;
  readonly type: number;
}

interface Attempt extends Lock {
  readonly by: Locker;
  readonly node: SimNode;
  readonly asked: number;
  /** Since when it is certainly held; Infinity: it is not. */
  granted: number;
  over: number;
}

const text = (l: Lock): string =>
  `${l.flock ? "flock" : "fcntl"} ${"RWU"[l.type]} ${l.ino}:${l.start}-${
    l.end === END ? "" : l.end
  }`;

export class LockJudge {
  /** Proof that a run got there. */
  readonly counts = {
    locked: 0,
    refused: 0,
    tested: 0,
    interrupted: 0,
    inherited: 0,
    recovered: 0,
  };
  readonly attempts: Attempt[] = [];

  #rivals(a: Attempt): Attempt[] {
    return this.attempts.filter((b) =>
      b.over >= a.asked && b.by !== a.by && b.ino === a.ino && b.flock === a.flock &&
      b.start <= a.end && a.start <= b.end && (a.type === F_WRLCK || b.type === F_WRLCK)
    );
  }

  /** `a` was told that nothing is in its way: of locks that were granted before `moment`. */
  clear(a: Attempt, moment: number): void {
    for (const b of this.#rivals(a)) {
      if (b.granted > moment) continue;
      if (!b.node.cluster.fenced.has(b.node.rid)) throw new Error(`${text(a)} beside ${text(b)}`);
      this.counts.inherited++;
      b.granted = Infinity;
    }
  }

  refused(a: Attempt): void {
    if (this.#rivals(a).length === 0) throw new Error(`${text(a)} is refused without a reason`);
    this.counts.refused++;
  }
}

export interface LockerEnv {
  readonly host: SimHost;
  /** Differs from those of the host's other lockers. */
  readonly owner: number;
  readonly random: SeededRandom;
  readonly judge: LockJudge;
  readonly pauseMs: number;
  /** The longest that a lock is held. */
  readonly holdMs: number;
  readonly stopped: () => boolean;
  readonly note: (line: string) => void;
}

export class Locker {
  /** What it does right now, for whoever finds it stuck. */
  doing = "";
  /** On its open file. */
  #attempts: Attempt[] = [];

  constructor(private readonly env: LockerEnv) {}

  get #now(): number {
    return this.env.host.cluster.world.now;
  }

  async run(): Promise<void> {
    const { host: { kernel, node: { reactor } }, random, stopped, pauseMs } = this.env;
    while (!stopped()) {
      this.doing = "open to lock";
      const node = (await kernel.lookup(abi.ROOT_NODE, LOCK_FILES[random.below(2)]))!;
      const file = await kernel.open(node, true);
      for (let turns = 1 + random.below(6); turns > 0 && !stopped(); turns--) {
        const lock = this.#choose(node.ino);
        await this.#use(file, lock);
        if (turns === 1) break;
        await this.#letGo(() => this.#call(file, abi.SETLK, { ...lock, type: F_UNLCK }, () => {}));
        await sleep(reactor, random.below(pauseMs));
      }
      await this.#letGo(() => kernel.close(file, this.env.owner));
      kernel.put(node);
      this.doing = "";
      await sleep(reactor, random.below(pauseMs));
    }
  }

  #choose(ino: number): Lock {
    const { random } = this.env, flock = random.oneIn(3), type = random.below(2);
    const start = flock ? 0n : BigInt(random.below(BYTES));
    const end = flock || random.oneIn(5) ? END : start + BigInt(random.below(3));
    return { ino, flock, start, end, type };
  }

  async #use(file: OpenFile, lock: Lock): Promise<void> {
    const { random } = this.env;
    if (!lock.flock && random.oneIn(5)) return await this.#test(file, lock);
    if (!await this.#take(file, random.oneIn(3) ? abi.SETLK : abi.SETLKW, lock)) return;
    await this.#hold();
    if (!random.oneIn(3)) return;
    // The other mode. Linux gives up a shared flock before it tries.
    if (lock.flock || lock.type === F_WRLCK) this.#doubt();
    await this.#take(file, abi.SETLK, { ...lock, type: F_WRLCK - lock.type });
    await this.#hold();
  }

  /** Through a change of leader, which takes longer than most locks are held. */
  async #hold(): Promise<void> {
    const { random, holdMs, judge, host: { node } } = this.env, { client, reactor } = node;
    const term = client.serverTerm;
    await sleep(reactor, random.below(holdMs));
    while (client.state !== "active" && !this.env.stopped()) await sleep(reactor, 100);
    if (client.serverTerm === term) return;
    await sleep(reactor, random.below(RECOVERY_MS));
    judge.counts.recovered++;
  }

  #attempt(lock: Lock): Attempt {
    const { node } = this.env.host;
    return { ...lock, by: this, node, asked: this.#now, granted: Infinity, over: Infinity };
  }

  async #take(file: OpenFile, opcode: number, lock: Lock): Promise<boolean> {
    const { judge, random, host, pauseMs, note } = this.env, attempt = this.#attempt(lock);
    judge.attempts.push(attempt);
    this.#attempts.push(attempt);
    const { reactor } = host.node, signalled = opcode === abi.SETLKW && random.oneIn(4);
    const signal = () => host.kernel.channel.interrupt(this.env.owner);
    const timer = signalled ? reactor.setTimer(random.below(pauseMs), signal) : null;
    await this.#call(file, opcode, lock, ({ errno }) => {
      note(`${this.doing}: errno ${errno}`);
      if (timer !== null) reactor.clearTimer(timer);
      if (errno === EINTR && signalled) judge.counts.interrupted++;
      else if (errno === EAGAIN && opcode === abi.SETLK) judge.refused(attempt);
      else if (errno !== 0) throw new Error(`${this.doing}: errno ${errno}`);
      else {
        judge.clear(attempt, attempt.granted = this.#now);
        judge.counts.locked++;
      }
    });
    if (attempt.granted === Infinity) attempt.over = this.#now;
    return attempt.granted !== Infinity;
  }

  #test(file: OpenFile, lock: Lock): Promise<void> {
    const { judge } = this.env, attempt = this.#attempt(lock);
    return this.#call(file, abi.GETLK, lock, ({ errno, view }) => {
      if (errno !== 0) throw new Error(`${this.doing}: errno ${errno}`);
      if (view.getUint32(16, true) === F_UNLCK) judge.clear(attempt, attempt.asked);
      else judge.refused(attempt);
      judge.counts.tested++;
    });
  }

  #doubt(): void {
    for (const attempt of this.#attempts) attempt.granted = Infinity;
  }

  async #letGo(how: () => Promise<void>): Promise<void> {
    this.env.note(this.doing = "lets go");
    this.#doubt();
    await how();
    for (const attempt of this.#attempts) attempt.over = Math.min(attempt.over, this.#now);
    this.#attempts = [];
  }

  #call(file: OpenFile, opcode: number, lock: Lock, now: (a: Answer) => void): Promise<void> {
    const { owner, host } = this.env, view = new DataView(new ArrayBuffer(48));
    this.doing = `${["test", "try", "wait for"][opcode - abi.GETLK]} ${text(lock)}`;
    view.setUint32(4, file.nr, true);
    view.setUint32(8, owner, true);
    view.setBigUint64(16, lock.start, true);
    view.setBigUint64(24, lock.end, true);
    view.setUint32(32, lock.type, true);
    view.setUint32(40, lock.flock ? abi.LK_FLOCK : 0, true);
    return host.kernel.channel.call(opcode, lock.ino, new Uint8Array(view.buffer), now, owner);
  }
}
