/**
 * Running the administrator's fence command, for `fence_run` and `scoutfs fenced` (cluster §18.2).
 * Runs take turns, since a power switch may allow one session only. But none holds up the next for
 * long, and none outlives its limit, even if we die: much later it could switch off a healthy host.
 */

import type { Log } from "../log.ts";
import { FENCE_LIMIT_MS } from "./requests.ts";

export interface FenceCommand {
  /** An executable and its arguments. */
  readonly run: string;
  readonly args: readonly string[];
}

/** How long a run waits for the one before it, and how long it may take itself. */
const TIMES = { turnMs: 3_000, limitMs: FENCE_LIMIT_MS };
/** mount(8) starts its helpers without a search path. */
const SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

export class FenceRunner {
  #last: Promise<number | null> = Promise.resolve(null);

  constructor(
    private readonly log: Log,
    private readonly output: "inherit" | "null",
    private readonly times = TIMES,
  ) {}

  /** The command's exit status; null if it was no longer `wanted` when its turn came, or `stop` ended it. */
  run(
    command: FenceCommand,
    rid: string,
    ip: string,
    wanted: () => boolean,
    stop = new AbortController().signal,
  ): Promise<number | null> {
    const patience = Promise.withResolvers<void>();
    const timer = setTimeout(patience.resolve, this.times.turnMs);
    return this.#last = Promise.race([this.#last, patience.promise]).then(() => {
      clearTimeout(timer);
      return wanted() ? this.#spawn(command, rid, ip, stop) : null;
    });
  }

  async #spawn(
    { run, args }: FenceCommand,
    rid: string,
    ip: string,
    stop: AbortSignal,
  ): Promise<number | null> {
    const seconds = this.times.limitMs / 1000;
    try {
      // timeout(1) kills the whole process group, itself included.
      const { code, signal } = await new Deno.Command("timeout", {
        args: ["-s", "KILL", `${seconds}`, run, ...args],
        env: {
          PATH: [Deno.env.get("PATH"), SYSTEM_PATH].filter(Boolean).join(":"),
          SCOUTFS_FENCED_REQ_RID: rid,
          SCOUTFS_FENCED_REQ_IP: ip,
        },
        stdin: "null",
        stdout: this.output,
        stderr: this.output,
        signal: stop,
      }).output();
      if (stop.aborted) return null;
      if (signal === "SIGKILL") {
        this.log(`fence command ${run} was killed; its limit is ${seconds} s`);
      }
      return code;
    } catch (e) {
      this.log(`fence command ${run} could not run: ${e instanceof Error ? e.message : e}`);
      return 127;
    }
  }
}
