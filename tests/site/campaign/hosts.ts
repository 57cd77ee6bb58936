/**
 * Which hosts take work, and whose failures a fault explains.
 *
 * Invariant: a failure is excused only if the mount of that very host went down during the work. A hang
 * never is.
 */

import { pause } from "../../../fs/sys/pause.ts";
import { Hang, type Host, until } from "../site.ts";
import type { Dice } from "./dice.ts";

/** Work has failed on a host that went down under it. */
export class Interrupted extends Error {}

export class Hosts {
  readonly #withdrawn = new Set<Host>();
  readonly #running = new Set<{ readonly host: Host; isStruck: boolean }>();

  constructor(readonly all: readonly Host[], private readonly ended: AbortSignal) {}

  /** Does the work on a host that is up, as soon as there is one. */
  async use<T>(dice: Dice, work: (host: Host) => Promise<T>): Promise<T> {
    const up = () => this.all.filter((host) => !this.#withdrawn.has(host));
    while (up().length === 0 && !this.ended.aborted) await pause(250);
    this.ended.throwIfAborted();
    const run = { host: dice.pick(up()), isStruck: false };
    this.#running.add(run);
    try {
      return await work(run.host);
    } catch (cause) {
      const isExcused = run.isStruck && !(cause instanceof Hang);
      throw new (isExcused ? Interrupted : Error)(`on ${run.host.name}`, { cause });
    } finally {
      this.#running.delete(run);
    }
  }

  /** `act` takes the hosts down under their work, and up again. */
  strike<T>(hosts: readonly Host[], act: () => Promise<T>): Promise<T> {
    for (const run of this.#running) run.isStruck ||= hosts.includes(run.host);
    return this.#without(hosts, act);
  }

  /** `act` begins when their work has ended. */
  withdraw(hosts: readonly Host[], act: () => Promise<void>): Promise<void> {
    const isIdle = () => !this.#running.values().some(({ host }) => hosts.includes(host));
    return this.#without(hosts, () => until("the hosts are idle", isIdle).then(act));
  }

  async #without<T>(hosts: readonly Host[], act: () => Promise<T>): Promise<T> {
    for (const host of hosts) this.#withdrawn.add(host);
    const result = await act();
    for (const host of hosts) {
      await host.mounted();
      await host.until("systemctl is-active smbd && systemctl is-active scoutfs-archive");
      this.#withdrawn.delete(host);
    }
    return result;
  }
}
