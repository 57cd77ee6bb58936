/** A volume, its targets, a spool and virtual time: all that processes of the archive run on. */

import { DatabaseSync } from "node:sqlite";
import { setImmediate } from "node:timers";
import { UTC } from "../../../archive/base/policy/times.ts";
import { AgentProgress } from "../../../archive/base/progress.ts";
import { ENOSPC } from "../../../format/errno.ts";
import { type ArchiveEnv, newId, type Spool, type SpoolFile } from "../../../archive/base/env.ts";
import { SpoolError } from "../../../archive/base/errors.ts";
import type { OpenSource } from "../../../archive/base/import_source.ts";
import type { StartTimer } from "../../../archive/base/liveness.ts";
import { Monitor } from "../../../archive/base/monitor.ts";
import type { Policy, Rule } from "../../../archive/base/policy/policy.ts";
import { SeededRandom } from "../../helpers/sim_reactor.ts";
import { ModelDisk } from "./disk.ts";
import { modelHashers } from "./hashers.ts";
import { ModelIndexes } from "./indexes.ts";
import { ModelPlace, modelTarget } from "./target.ts";
import { type ModelMount, modelVolume, type Step } from "./volume.ts";

export const rule = (prefix: string, copies: string[], release = true): Rule => (
  {
    matches: ({ path }) => path.startsWith(prefix),
    conditions: prefix,
    usesPath: prefix !== "",
    copies,
    release,
  }
);

/** What every step of a process throws once it was killed. */
export const KILLED = new Error("killed");

export class Site {
  #now = 1_800_000_000_000;
  /** Far from `now`, so that a test notices if the two clocks are mixed up. */
  monotonic = 1_000_000_000_000;
  readonly random: SeededRandom;
  readonly places: Record<string, ModelPlace>;
  readonly log: string[] = [];
  readonly indexes = new ModelIndexes();
  disk: ModelDisk;
  openSource: OpenSource = () => {
    throw new Error("this site has no source");
  };
  policy: Policy;
  hashers = modelHashers;
  spoolBytes = 2 ** 30;
  /** Entries of a walk at a time. */
  batch = 1024;
  /** No sleep is shorter, so that polling costs little. */
  leastSleepMs = 0;
  readonly #sleepers: { at: number; wake: () => void }[] = [];
  /** The turns of timers that were cancelled. No time passes in them. */
  #idleTurns = 0;

  constructor(names = ["a"], seed = 1) {
    this.random = new SeededRandom(seed);
    this.places = Object.fromEntries(names.map((name) => [name, new ModelPlace()]));
    this.disk = this.newDisk();
    this.policy = {
      text: null,
      settleMs: 0,
      copyWithinMs: Infinity,
      release: { above: 0.85, downTo: 0.7 },
      requests: { keepMs: 86_400_000, mostKeepMs: 30 * 86_400_000, perUser: 0.5, total: 0.7 },
      catalog: { targets: names, everyMs: 60_000, keepMs: 2 ** 40 },
      reclaim: { everyMs: null, graceMs: 7 * 86_400_000, waste: 0.05, paidMs: new Map() },
      verify: { everyMs: 90 * 86_400_000, bytesPerSecond: 10 << 20 },
      audit: { everyMs: 7 * 86_400_000, share: 0.1, cheapInodes: 10_000 },
      packBytes: 1 << 20,
      chunkBytes: 4 << 20,
      keepers: null,
      takeoverMs: 60_000,
      copyRate: Infinity,
      unaskedDownload: { billed: new Set(), bytes: 0 },
      writeWaitMs: 1_800_000,
      samFlags: false,
      rules: [rule("", names)],
    };
  }

  newDisk(): ModelDisk {
    return new ModelDisk(newId(this.random), () => this.now);
  }

  bytes(length: number): Uint8Array {
    const words = new Uint32Array(Math.ceil(length / 4));
    for (let i = 0, x = this.random.u32(); i < words.length; i++) {
      words[i] = x = Math.imul(x, 1664525) + 1013904223;
    }
    return new Uint8Array(words.buffer, 0, length);
  }

  /** A new process. After `kill` none of its steps has any effect. */
  env(
    {
      disk = this.disk,
      targets = Object.keys(this.places),
      step = (() => {}) as Step,
      mount = disk as ModelMount,
    } = {},
  ) {
    const stop = new AbortController(), { signal } = stop;
    const guarded: Step = async (what) => {
      signal.throwIfAborted();
      await step(what);
      signal.throwIfAborted();
    };
    const links = { startTimer: this.startTimer, signal, probes: new Set<() => void>() };
    const env: ArchiveEnv = {
      policy: this.policy,
      volume: modelVolume(disk, guarded, this.batch, mount),
      targets: new Map(
        targets.map((name) => [name, modelTarget(name, this.places[name], guarded, links)]),
      ),
      openSource: (address) => this.openSource(address),
      spool: this.#spool(),
      hashers: this.hashers,
      clock: {
        now: () => this.now,
        monotonic: () => this.monotonic,
        sleep: (ms) => this.sleep(ms).then(() => signal.throwIfAborted()),
      },
      zone: UTC,
      random: this.random,
      monitor: new Monitor((line) => void this.log.push(line)),
      progress: new AgentProgress(),
      signal,
    };
    return { ...env, kill: () => stop.abort(KILLED) };
  }

  /** The wall clock. Raising it lets time pass, and lowering it is a step of the clock. */
  get now(): number {
    return this.#now;
  }

  set now(time: number) {
    this.monotonic += Math.max(0, time - this.#now);
    this.#now = time;
  }

  /** Sets the wall clock forward or back, while no time passes. */
  stepClock(ms: number): void {
    this.#now += ms;
    for (const sleeper of this.#sleepers) sleeper.at += ms;
  }

  /** Time passes when nothing else can go on. */
  sleep(ms: number): Promise<void> {
    return new Promise((wake) => this.startTimer(Math.max(ms, this.leastSleepMs), wake));
  }

  readonly startTimer: StartTimer = (ms, wake) => {
    const sleepers = this.#sleepers, sleeper = { at: this.now + ms, wake };
    sleepers.push(sleeper);
    setImmediate(() => {
      if (this.#idleTurns > 0) return void this.#idleTurns--;
      const next = sleepers.sort((a, b) => a.at - b.at).shift()!;
      this.now = Math.max(this.now, next.at);
      next.wake();
    });
    const cancel = () => {
      if (!sleepers.includes(sleeper)) return;
      sleepers.splice(sleepers.indexOf(sleeper), 1);
      this.#idleTurns++;
    };
    return { [Symbol.dispose]: cancel };
  };

  /** Its locks exclude nobody, as on different hosts. */
  #spool(): Spool {
    return {
      freeBytes: () => this.spoolBytes,
      create: () => memoryFile(() => this.spoolBytes),
      database: () => new DatabaseSync(":memory:"),
      keptDatabase: (name) => this.indexes.open(name),
      lock: () => Promise.resolve({ [Symbol.dispose]() {} }),
    };
  }
}

export function memoryFile(limit = () => Infinity): SpoolFile {
  let bytes = new Uint8Array(0);
  return {
    write(data, offset) {
      const end = offset + data.length;
      if (end > limit()) return Promise.reject(new SpoolError(ENOSPC, "the spool is full"));
      if (end > bytes.length) {
        bytes = new Uint8Array(bytes.buffer.transfer(Math.max(end, 2 * bytes.length)));
      }
      return Promise.resolve(bytes.set(data, offset));
    },
    read: (into, offset) => Promise.resolve(into.set(bytes.subarray(offset, offset + into.length))),
    [Symbol.dispose]: () => void (bytes = new Uint8Array(0)),
  };
}
