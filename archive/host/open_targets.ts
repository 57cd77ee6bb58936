/**
 * The targets of a process whose configuration can change.
 *
 * Invariant: a target whose settings are the same stays open, with its drives and connections. One that
 * was replaced or taken out stays open too, for the work that is under way on it.
 */

import { isDeepStrictEqual } from "node:util";
import { ElsewhereTarget } from "../base/elsewhere.ts";
import type { Configured } from "../base/env.ts";
import type { Target } from "../base/target.ts";
import type { Config } from "../base/policy/config.ts";
import { type HostEnv, openTargets } from "./env.ts";

/** All that an open target depends on, but for the spool. */
function fingerprintOf({ targets }: Configured, config: Config, name: string): unknown {
  const target = targets.get(name);
  return [config.targets.get(name), target instanceof ElsewhereTarget && target.host];
}

/** Throws if what would be in force is unfit. `changed`: the targets that are new or have other settings. */
type Accept = (next: Configured, changed: Target[]) => Promise<void>;

export class OpenTargets implements AsyncDisposable {
  config: Config;
  inForce: Configured;
  readonly #opened = new AsyncDisposableStack();

  /** `owner` is as for `openTargets`. */
  constructor(private readonly env: Omit<HostEnv, "volume">, private readonly owner?: string) {
    const { config, policy, targets, spool } = env;
    [this.config, this.inForce] = [config, { policy, targets, spool }];
  }

  /** Puts `config` in force, unless `accept` throws. */
  async replace(config: Config, accept: Accept): Promise<void> {
    const { config: old, inForce, env: { monitor, signal } } = this;
    await using opening = new AsyncDisposableStack();
    const fresh = opening.use(openTargets(config, monitor, signal, this.owner));
    const isSame = (name: string) =>
      isDeepStrictEqual(fingerprintOf(fresh, config, name), fingerprintOf(inForce, old, name));
    const hasSameSpool = config.spool === old.spool && config.index === old.index;
    // It makes the directory, or says why it cannot.
    if (!hasSameSpool) fresh.spool.freeBytes();
    const targets = new Map(fresh.targets);
    for (const name of targets.keys()) {
      if (hasSameSpool && isSame(name)) targets.set(name, inForce.targets.get(name)!);
    }
    const next = { policy: config.policy, targets, spool: fresh.spool };
    await accept(next, [...targets.values()].filter(({ name }) => !isSame(name)));
    this.#opened.use(opening.move());
    [this.config, this.inForce] = [config, next];
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#opened.disposeAsync();
  }
}
