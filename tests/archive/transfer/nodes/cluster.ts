/** Agents on several nodes of a model site, which can be killed, frozen and given wrong clocks. */

import assert from "node:assert/strict";
import { runAgent } from "../../../../archive/agent/run.ts";
import type { ArchiveEnv } from "../../../../archive/base/env.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import { KILLED } from "../../model/site.ts";
import type { ModelMount, Step } from "../../model/volume.ts";
import type { Rig } from "../../agent/rig.ts";

export const YEAR_MS = 365 * 86_400_000;

export interface NodeOptions {
  readonly stageOnly?: boolean;
  /** Its locks hold on it alone. */
  readonly localLocks?: boolean;
  /** From its start on. */
  readonly step?: Step;
  readonly adapt?: (env: ArchiveEnv) => ArchiveEnv;
}

export class ModelNode {
  readonly mount: ModelMount;
  readonly env: ReturnType<Rig["env"]>;
  isKeeper = false;
  clockOffsetMs = 0;
  step: Step;
  #frozen: PromiseWithResolvers<void> | null = null;
  readonly #ended: Promise<unknown>;

  constructor(rig: Rig, readonly host: string, options: NodeOptions) {
    const { stageOnly = false, localLocks, adapt = (env) => env } = options;
    this.step = options.step ?? (() => {});
    this.mount = {
      waiting: new Set(),
      reading: new Set(),
      failed: [],
      ...localLocks && { scope: host },
    };
    const step: Step = async (what) => {
      await this.step(what);
      await this.#frozen?.promise;
    };
    const env = this.env = rig.env({ step, mount: this.mount });
    const clock = { ...env.clock, now: () => rig.now + this.clockOffsetMs };
    const onKeeping = (isKeeper: boolean) => void (this.isKeeper = isKeeper);
    this.#ended = openArchive(adapt({ ...env, clock }))
      .then((archive) => runAgent(archive, { host, stageOnly, onKeeping })).catch((e) => e);
  }

  get copied(): number {
    return this.env.monitor.done.copied.files;
  }

  get isFrozen(): boolean {
    return this.#frozen !== null;
  }

  freeze(): void {
    this.#frozen ??= Promise.withResolvers();
  }

  thaw(): void {
    this.#frozen?.resolve();
    this.#frozen = null;
  }

  async kill(): Promise<void> {
    this.env.kill();
    this.thaw();
    assert.equal(await this.#ended, KILLED);
  }
}

export class Cluster implements AsyncDisposable {
  readonly #nodes: ModelNode[] = [];

  constructor(private readonly rig: Rig) {
    rig.leastSleepMs = 100;
  }

  /** Returns when it has joined. */
  async start(host: string, options: NodeOptions = {}): Promise<ModelNode> {
    const node = new ModelNode(this.rig, host, options);
    this.#nodes.push(node);
    await this.rig.sleep(600);
    return node;
  }

  get keepers(): string[] {
    return this.#nodes.filter((node) => node.isKeeper).map((node) => node.host);
  }

  /** Returns the virtual milliseconds that it took. */
  async until(isSo: () => unknown, mostMs = 30_000): Promise<number> {
    const began = this.rig.now;
    while (!isSo()) {
      assert.ok(this.rig.now - began < mostMs, `not in time: ${isSo}\n${this.rig.log.join("\n")}`);
      await this.rig.sleep(100);
    }
    return this.rig.now - began;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#nodes.map((node) => node.kill()));
  }
}
