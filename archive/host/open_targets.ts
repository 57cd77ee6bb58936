/**
 * Manages the open targets of a daemon across reloads of its configuration.
 *
 * Invariant: a target whose settings are unchanged stays open, and keeps its drives and
 * connections. Changing the directory of the spool or of the index replaces all targets. A target
 * that was replaced or removed also stays open, because running work may still use it.
 */

import { isDeepStrictEqual } from "node:util";
import { ElsewhereTarget } from "../base/elsewhere.ts";
import type { Configured } from "../base/env.ts";
import type { Target } from "../base/target.ts";
import type { Config } from "../base/policy/config.ts";
import { barredDirectories, type HostEnv, openTargets } from "./env.ts";

/** Returns all settings that an open target depends on, except the spool. */
function fingerprintOf({ targets }: Configured, config: Config, name: string): unknown {
  const target = targets.get(name);
  return [config.targets.get(name), target instanceof ElsewhereTarget && target.host];
}

/**
 * Checks the `next` configuration, and throws to reject it. `changed` lists the targets that are
 * new or have different settings.
 */
type Accept = (next: Configured, changed: Target[]) => Promise<void>;

export class OpenTargets implements AsyncDisposable {
  config: Config;
  inForce: Configured;
  readonly #opened = new AsyncDisposableStack();

  /** `owner` is passed on to `openTargets`. */
  constructor(private readonly env: Omit<HostEnv, "volume">, private readonly owner?: string) {
    const { config, policy, targets, spool } = env;
    [this.config, this.inForce] = [config, { policy, targets, spool }];
  }

  /** Switches to `config`, unless `accept` throws. */
  async replace(config: Config, accept: Accept): Promise<void> {
    const { config: old, inForce, env: { monitor, signal } } = this;
    await using opening = new AsyncDisposableStack();
    const fresh = opening.use(openTargets(config, monitor, signal, this.owner));
    const isSame = (name: string) =>
      isDeepStrictEqual(fingerprintOf(fresh, config, name), fingerprintOf(inForce, old, name));
    const hasMoved = config.spool !== old.spool || config.index !== old.index;
    // Test a new spool: `freeBytes` creates the directory, or throws the reason why it cannot.
    if (hasMoved) fresh.spool.freeBytes();
    const hasSameSpool = !hasMoved &&
      isDeepStrictEqual(barredDirectories(config), barredDirectories(old));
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
