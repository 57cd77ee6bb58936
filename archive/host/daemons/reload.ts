/**
 * Checks a changed configuration and applies it to a running agent. The daemon creates one
 * `Reloader` for each mount that it serves. An unchanged configuration is applied again when its
 * flaws (base/policy/flaws.ts) have changed.
 *
 * Invariant: no part of a new configuration is used until all of it has been checked.
 */

import { isDeepStrictEqual } from "node:util";
import { packStatus } from "../../service/status/pack_status.ts";
import { ElsewhereTarget } from "../../base/elsewhere.ts";
import type { Configured } from "../../base/env.ts";
import { runningAgents } from "../../stored/state/roster.ts";
import { type Config, withFlaws } from "../../base/policy/config.ts";
import { findFlaw, requireNoNewFlaw } from "../../base/policy/flaws.ts";
import type { Archive } from "../../stored/state/home.ts";
import { requireOwned } from "../../stored/state/ownership.ts";
import { EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { type HostEnv, withPlacesChecked } from "../env.ts";
import { OpenTargets } from "../open_targets.ts";

/** Says which host `keeper` must name, if only one host may be the keeper and none is chosen. */
function neededKeeper({ targets, policy: { keepers, catalog } }: Config): string | null {
  for (const [name, target] of keepers?.length === 1 ? [] : targets) {
    // A second host would mistake its own devices for the configured drives.
    if ("drives" in target) return `the host with the tapes of ${name}`;
    if ("s3" in target && !target.conditional_writes && catalog.targets.includes(name)) {
      return `one host, since two could overwrite each other's restore points on ${name}`;
    }
  }
  return null;
}

const keeperAdvice = (needed: string): string => `on all nodes, set keeper = "HOST" to ${needed}`;

/**
 * Throws if a target allows only one host as the keeper, `keeper` does not name one, and an agent
 * runs on another host. A single host does not need `keeper`.
 */
export async function requireOneKeeper(archive: Archive, config: Config): Promise<void> {
  const needed = neededKeeper(config);
  if (needed === null) return;
  const other = (await runningAgents(archive)).find(({ host }) => host !== Deno.hostname());
  if (other === undefined) return;
  throw new FsError(EINVAL, `an agent runs on ${other.host} too: ${keeperAdvice(needed)}`);
}

/** Returns the configuration as if `keeper` named `host`, if it has to name one and does not. */
export function yieldingTo(host: string | null, config: Config): Config {
  const needed = neededKeeper(config);
  if (host === null || needed === null) return config;
  const message = `keeper: this host leaves that role to ${host}: ${keeperAdvice(needed)}`;
  const policy = { ...config.policy, keepers: [host] };
  return withFlaws({ ...config, policy }, [{ kind: "keeper", name: host, message }]);
}

/** Whether the world can change what the configuration means, or has done so. */
export const canGoStale = (config: Config): boolean =>
  !!config.policy.flaws?.some(({ kind }) => kind !== "rules") || neededKeeper(config) !== null ||
  config.policy.rules.some(({ usesOwner }) => usesOwner);

/** Returns all that can differ between two readings of one file. */
const meaningOf = ({ policy }: Config) => [policy.flaws, policy.rules.map((r) => r.conditions)];

/**
 * Throws if one of the targets `names`, which the new configuration omits, still has packs. The
 * omission may be a mistake, such as a truncated configuration file. Reading data that only this
 * target holds would then fail with EIO.
 */
async function requireDrained(archive: Archive, names: readonly string[]): Promise<void> {
  if (names.length === 0) return;
  const { media } = await packStatus(archive);
  const inUse = media.find(({ target, packs }) => names.includes(target) && packs > 0);
  if (inUse === undefined) return;
  const advice = "drain it first, or send SIGHUP to do without them";
  throw new FsError(EINVAL, `target ${inUse.target} is left out, and has packs: ${advice}`);
}

export class Reloader implements AsyncDisposable {
  readonly #open: OpenTargets;
  /** The name in this agent's roster entry, which stays if the host is renamed. */
  readonly #host = Deno.hostname();

  constructor(private readonly env: HostEnv, private readonly archive: Archive) {
    this.#open = new OpenTargets(env, env.volume.fsid);
  }

  readonly inForce = (): Configured => this.#open.inForce;

  get config(): Config {
    return this.#open.config;
  }

  /**
   * The host to which this one leaves the keeper's role. That lasts even if the other agent stops,
   * since this host must not take its own drives for the target's.
   */
  get yieldsTo(): string | null {
    return findFlaw(this.config.policy, "keeper")?.name ?? null;
  }

  async #checked(parsed: Config): Promise<Config> {
    return (await withPlacesChecked(parsed, (await this.env.volume.mount.stat()).device)).config;
  }

  /** Applies a new reading of the configuration in force, whatever its flaws. */
  async refresh(parsed: Config): Promise<void> {
    await this.#replaceIfOther(yieldingTo(this.yieldsTo, await this.#checked(parsed)));
    await this.yieldIfDue();
  }

  /** Leaves the keeper's role to another host that has it, if only one host may. */
  async yieldIfDue(): Promise<void> {
    if (neededKeeper(this.config) === null) return;
    const keeper = (await runningAgents(this.archive)).find(({ role }) => role === "keeper");
    if (keeper === undefined || keeper.host === this.#host) return;
    await this.#replaceIfOther(yieldingTo(keeper.host, this.config));
  }

  async #replaceIfOther(config: Config): Promise<void> {
    if (isDeepStrictEqual(meaningOf(config), meaningOf(this.config))) return;
    await this.#open.replace(config, () => Promise.resolve());
  }

  /**
   * Applies `parsed`, unless a check fails or `lastStep` throws. `isAsked` is true after SIGHUP,
   * which allows omitting a target that still has packs.
   */
  async take(parsed: Config, isAsked: boolean, lastStep: () => Promise<void>): Promise<void> {
    const { monitor } = this.env, old = this.config;
    const config = yieldingTo(this.yieldsTo, await this.#checked(parsed));
    requireNoNewFlaw(config.policy, old.policy);
    // First enable the alerts for all targets of the new configuration. An earlier reload may have
    // omitted a target, which silenced its alerts. If that target is now refused, an alert has to
    // say why.
    for (const name of config.targets.keys()) monitor.takeIn(name);
    if (config.mount !== old.mount) {
      throw new FsError(EINVAL, `mount: this agent serves ${old.mount} until it is restarted`);
    }
    const leftOut = [...old.targets.keys()].filter((name) => !config.targets.has(name));
    if (!isAsked) await requireDrained({ ...this.archive, ...this.inForce() }, leftOut);
    await this.#open.replace(config, async (next, changed) => {
      const archive = { ...this.archive, ...next };
      await requireOneKeeper(archive, config);
      for (const target of changed) {
        if (!(target instanceof ElsewhereTarget)) await requireOwned(archive, target.name);
      }
      await lastStep();
    });
    for (const name of leftOut) monitor.leaveOut(name);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#open[Symbol.asyncDispose]();
  }
}
