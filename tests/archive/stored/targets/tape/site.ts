/** A model site whose targets `lto` and `lto2` are the cartridges A… and B… of one library. */

import assert from "node:assert/strict";
import { runAgent } from "../../../../../archive/agent/run.ts";
import type { ArchiveEnv } from "../../../../../archive/base/env.ts";
import type { Target } from "../../../../../archive/base/target.ts";
import type { Monitor } from "../../../../../archive/base/monitor.ts";
import { adopt } from "../../../../../archive/transfer/restore/adopt.ts";
import { restore } from "../../../../../archive/transfer/restore/restore.ts";
import { openArchive } from "../../../../../archive/stored/state/home.ts";
import { isFile } from "../../../../../archive/stored/state/inodes.ts";
import { initArchive } from "../../../../../archive/stored/state/ownership.ts";
import { TapeAdmin } from "../../../../../archive/stored/targets/tape/admin.ts";
import { TapeTarget } from "../../../../../archive/stored/targets/tape/target.ts";
import { Rig } from "../../../agent/rig.ts";
import { KILLED, type Site } from "../../../model/site.ts";
import type { Step } from "../../../model/volume.ts";
import { ModelLibrary } from "./library.ts";

export const MIB = 1 << 20, MINUTE = 60_000, HOUR = 60 * MINUTE;
const LETTERS: Record<string, string> = { lto: "A", lto2: "B" };

export interface Layout {
  readonly targets?: string[];
  /** Of each tape target. */
  readonly cartridges?: number;
  readonly capacity?: number;
  readonly drives?: number;
  readonly hasChanger?: boolean;
}

interface AdminOptions {
  readonly name?: string;
  readonly dryRun?: boolean;
  /** Replaces the target's `barcodes`. */
  readonly owns?: (barcode: string) => boolean;
}

export class TapeSite extends Rig implements AsyncDisposable {
  readonly library: ModelLibrary;
  /** No sleep of a process is shorter, so that polling costs little. The drives' are exact. */
  pollMs = 1000;
  writeDrives: number | null = null;
  /** What stands between the archive and each target, except for `target` and `admin`. */
  wrap = (target: Target, _env: ArchiveEnv): Target => target;
  readonly #kills: (() => void)[] = [];

  constructor(layout: Layout = {}) {
    const { targets = ["lto"], cartridges = 4, capacity = 8 * MIB, drives = 1 } = layout;
    super(targets);
    const barcodes = targets.filter((name) => name in LETTERS).flatMap((name) =>
      Array.from({ length: cartridges }, (_, i) => LETTERS[name] + `${i + 1}`.padStart(2, "0"))
    );
    const time = { now: () => this.now, sleep: (ms: number) => this.sleep(ms) };
    this.library = new ModelLibrary(time, { barcodes, capacity, drives }, layout.hasChanger);
  }

  /** With labelled cartridges and an archive. */
  static async begin(layout: Layout = {}): Promise<TapeSite> {
    const site = new TapeSite(layout);
    for (const name of Object.keys(site.places).filter((name) => name in LETTERS)) {
      await site.admin((admin) => admin.label([], false), { name });
    }
    await initArchive(site.env());
    await site.endAll();
    return site;
  }

  override env(options: Parameters<Site["env"]>[0] = {}) {
    const env = super.env(options), { signal } = env, targets = new Map(env.targets);
    const clock = {
      ...env.clock,
      sleep: (ms: number) => env.clock.sleep(Math.max(ms, this.pollMs)),
    };
    const step: Step = async (what) => {
      signal.throwIfAborted();
      await options.step?.(what);
      signal.throwIfAborted();
    };
    for (const name of targets.keys().filter((name) => name in LETTERS)) {
      const host = this.library.host(name, step, signal);
      const owns = (barcode: string) => barcode.startsWith(LETTERS[name]);
      const writeDrives = this.writeDrives ?? host.drives.length;
      targets.set(
        name,
        new TapeTarget({ ...env, clock, name, host, owns, saveEveryMs: 24 * HOUR, writeDrives }),
      );
    }
    for (const [name, target] of targets) targets.set(name, this.wrap(target, env));
    this.#kills.push(env.kill);
    const create = () => {
      const file = env.spool.create(), { library } = this;
      const write: typeof file.write = (...args) => library.uncharged(() => file.write(...args));
      const read: typeof file.read = (...args) => library.uncharged(() => file.read(...args));
      return { ...file, write, read };
    };
    return { ...env, clock, targets, spool: { ...env.spool, create } };
  }

  /** The tape target of a new process. */
  target(name = "lto"): TapeTarget {
    const { wrap } = this;
    this.wrap = (target) => target;
    const { targets } = this.env({ step: (what) => this.step(what) });
    this.wrap = wrap;
    return targets.get(name) as TapeTarget;
  }

  /** Returns what it told. */
  async admin(
    work: (admin: TapeAdmin) => Promise<unknown>,
    { name = "lto", dryRun = false, owns }: AdminOptions = {},
  ) {
    using target = this.target(name);
    if (owns) Object.assign(target.cartridgeSet.env, { owns });
    const lines: string[] = [];
    const admin = new TapeAdmin(
      target.cartridgeSet,
      target.writer,
      dryRun,
      ({ result, message }) => {
        lines.push(`${result}: ${message}`);
      },
    );
    await target.attempt(() => work(admin));
    return lines.join("\n");
  }

  /** Barcodes with their states. */
  async states(): Promise<string> {
    let text = "";
    await this.admin(async (admin) => {
      text = (await admin.list()).map(({ barcode, state }) => `${barcode} ${state}`).join(", ");
    });
    return text;
  }

  files(count: number, size: number, folder = "d") {
    return Array.from({ length: count }, (_, i) => this.file(`${folder}/${1e6 + i}`, size));
  }

  async withAgent<T>(work: (monitor: Monitor) => Promise<T>): Promise<T> {
    const env = this.env({ step: (what) => this.step(what) });
    const ended = runAgent(await openArchive(env)).catch((e) => e);
    const result = await work(env.monitor).finally(env.kill);
    assert.equal(await ended, KILLED);
    return result;
  }

  /** Returns how long it took. */
  async until(isSo: () => boolean, mostMs = HOUR): Promise<number> {
    const began = this.now;
    while (!isSo()) {
      assert.ok(this.now - began < mostMs, `${isSo} does not come true:\n${this.log.join("\n")}`);
      await this.sleep(this.pollMs);
    }
    return this.now - began;
  }

  /** The volume and the host of the drives are gone. */
  async loseAll(): Promise<void> {
    await this.endAll();
    this.disk = this.newDisk();
    this.library.records.clear();
  }

  /** Returns the problems. */
  async restoreAll(): Promise<string[]> {
    const problems: string[] = [];
    await restore(this.env(), { all: true }, ({ kind, message }) => {
      if (kind !== "restored" && kind !== "note") problems.push(message);
    });
    await adopt(this.env());
    return problems;
  }

  /** Of all files, by path. */
  contents(): Map<string, Uint8Array> {
    const files = this.disk.tree().entries().filter(([, node]) => isFile(node));
    return new Map(files.map(([path, { ino }]) => [path, this.disk.read(ino)]));
  }

  killAll(): void {
    for (const kill of this.#kills.splice(0)) kill();
  }

  /** Kills all processes, and puts the cartridges back. */
  async endAll(): Promise<void> {
    this.killAll();
    await this.sleep(2 * MINUTE);
    this.library.rest();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.endAll();
  }
}
