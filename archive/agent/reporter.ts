/**
 * The agent's jobs that supply `archive top` and `archive log`. They measure the agent's rates,
 * write its activity to the volume when `top` asks, and record its failures there.
 */

import { FsError } from "../../fs/io/errors.ts";
import { rethrowIfFatal } from "../base/errors.ts";
import { tapesOf } from "../base/media.ts";
import { Meter } from "../base/meter.ts";
import { SHARE } from "../base/pauses.ts";
import type { Agent } from "../agent.ts";
import type { Stager } from "../transfer/stage/stager.ts";
import { type Activity, RATES, writeActivity } from "../transfer/nodes/activity.ts";
import type { FailureLog } from "../transfer/nodes/failure_log.ts";
import type { AgentIdentity } from "../transfer/nodes/member.ts";
import { chore, type Job } from "./job.ts";

const LOOK_MS = 1000;
/**
 * A job's run is reported to `top` only once it has lasted this long. Shorter runs merely check
 * whether there is work.
 */
const LEAST_STEP_MS = 1000;
/** The most waiting readers in an answer to `top`, which must fit into one attribute. */
const MAX_WAITS = 50,
  /** The most awaited cartridges in an answer to `top`. */
  MAX_CARTRIDGES = 50;

const COPYING_STEPS = ["copying", "jobs"];

export class Reporter {
  readonly #meters = new Map<string, Meter>();
  /** The value of `top.asked` at the last check, or undefined before the first check. */
  #asked: string | null | undefined;
  /** The value of `progress.changes` at the last check. */
  #changes: number | null = null;
  /** Bytes that were read for copies which then failed. */
  #wastedBytes = 0;
  readonly #failing = new Set<string>();

  constructor(
    private readonly self: Pick<AgentIdentity, "host" | "pid"> & { readonly id: string },
    private readonly stager: Stager,
    private readonly failures: FailureLog,
  ) {}

  readonly jobs: readonly Job[] = [
    {
      name: "answering `top`",
      run: chore((agent) => this.#look(agent)),
      pace: { everyMs: LOOK_MS },
    },
    {
      name: "keeping failures",
      run: chore((agent) =>
        this.#try(agent, "keep its failures for `log`", this.failures.write(agent))
      ),
      pace: { everyMs: LOOK_MS, share: { none: SHARE.background } },
    },
  ];

  /**
   * Awaits `work`, and logs the first of consecutive failures. This raises no alert, because
   * whatever keeps an agent from writing to the volume raises its own.
   */
  async #try({ monitor }: Agent, what: string, work: Promise<void>): Promise<void> {
    const failure = await work.catch(rethrowIfFatal);
    if (!failure) return void this.#failing.delete(what);
    if (!this.#failing.has(what)) monitor.log(`the agent cannot ${what} now: ${failure.message}`);
    this.#failing.add(what);
  }

  async #look(agent: Agent): Promise<void> {
    const measured = this.#measure(agent), before = this.#asked;
    const { changes } = agent.progress;
    if (agent.progress.isIdleSince(this.#changes)) return;
    const asked = await agent.home.get("top.asked").catch(rethrowIfFatal);
    // Ignore the error. The job that watches the other agents reads the same inode, and raises the
    // alert.
    if (asked instanceof FsError) return;
    [this.#asked, this.#changes] = [asked, changes];
    if (asked === null || asked === before || before === undefined) return;
    const { host, pid, id } = this.self, { monitor, clock } = agent, now = clock.monotonic();
    const waits = this.stager.waits;
    const written = writeActivity(agent, id, {
      host,
      pid,
      asked,
      ...measured,
      steps: [...monitor.steps].map(([name, since]) => ({ name, ms: now - since }))
        .filter(({ ms }) => ms >= LEAST_STEP_MS),
      jobs: monitor.keeperJobs(),
      phases: [...monitor.phases].map(({ name, unit, count }) => ({ name, unit, count })),
      waits: waits.states(now).take(MAX_WAITS).toArray(),
      waitCount: waits.count,
    });
    await this.#try(agent, "answer `top`", written);
  }

  #measure({ monitor, clock, targets }: Agent) {
    const rateOf = (name: string, total: number): number => {
      const meter = this.#meters.get(name) ?? new Meter();
      this.#meters.set(name, meter);
      meter.add(clock.monotonic(), total);
      return meter.perSecond;
    };
    const unstamped = monitor.done.copied.bytes - monitor.stampedBytes;
    if (!COPYING_STEPS.some((name) => monitor.steps.has(name))) this.#wastedBytes = unstamped;
    const rates = RATES.map((name) => [name, rateOf(name, monitor.done[name].bytes)]);
    const libraries = [...targets].flatMap(([target, one]) => {
      const tapes = tapesOf(one);
      return tapes === null ? [] : { target, ...tapes.state() };
    });
    return {
      bytesPerSecond: Object.fromEntries(rates) as Activity["bytesPerSecond"],
      unfinishedBytes: Math.max(0, unstamped - this.#wastedBytes),
      drives: libraries.flatMap(({ target, drives }) =>
        drives.map(({ bytes, ...drive }) => (
          { target, ...drive, bytesPerSecond: rateOf(`${target} ${drive.path}`, bytes) }
        ))
      ),
      cartridges: libraries.flatMap(({ target, waiting }) =>
        waiting.map((cartridge) => ({ target, cartridge }))
      ).slice(0, MAX_CARTRIDGES),
    };
  }
}
