/**
 * Running the administrator's fence command, for `fence_run` and `scoutfs fenced` (cluster §18.2).
 * Runs take turns, since a power switch may allow one session only. But none holds up the next for
 * long, and none outlives its limit, even if we die: much later it could switch off a healthy host.
 */

import type { Log } from "../log.ts";
import { FENCE_LIMIT_MS } from "./requests.ts";
import { printable } from "../../format/text.ts";

export interface FenceCommand {
  /** An executable and its arguments. */
  readonly run: string;
  readonly args: readonly string[];
}

/** How long a run waits for the one before it, and how long it may take itself. */
const TIMES = { turnMs: 3_000, limitMs: FENCE_LIMIT_MS };
/** mount(8) starts its helpers without a search path. */
const SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/** So much of a command's output is logged, and so much of its end is given as its reason. */
const LOGGED_LINES = 50, LINE_CHARACTERS = 300, REASON_LINES = 2;
/** The wait for the last output of a command that has ended: a child of it may keep the pipe open. */
const DRAIN_MS = 200;
/** Our end must not kill a command, by SIGPIPE, between switching a host off and on. */
const LAUNCHER = ["sh", "-c", `trap '' PIPE; exec "$@" 2>&1`, "sh"];

export interface RunOptions {
  readonly stop?: AbortSignal;
  /** It goes when the request is withdrawn, which a command that gets no `stop` can look for. */
  readonly requestDir?: string;
  /** Gets the command's last lines as one, whenever they change. */
  readonly onWords?: (words: string) => void;
}

/** Why a command has not fenced, for people. `status` null: it still runs. */
export const failureText = (run: string, status: number | null, words: string): string =>
  `${run} ${status === null ? "has not ended" : `failed with status ${status}`}` +
  (words === "" ? "" : `: ${words}`);

export class FenceRunner {
  #last: Promise<number | null> = Promise.resolve(null);
  readonly #outputs = new Set<Promise<void>>();

  /** `log` also gets what the commands print. */
  constructor(private readonly log: Log, private readonly times = TIMES) {}

  /** The command's exit status; null if it was no longer `wanted` when its turn came, or `stop` ended it. */
  run(
    command: FenceCommand,
    rid: string,
    ip: string,
    wanted: () => boolean,
    options: RunOptions = {},
  ): Promise<number | null> {
    return this.#last = atMost(this.times.turnMs, this.#last)
      .then(() => wanted() ? this.#spawn(command, rid, ip, options) : null);
  }

  /** Waits for what commands have left running, such as switching a host on, but not for ever. */
  untilQuiet(): Promise<void> {
    return atMost(2 * this.times.limitMs, Promise.all(this.#outputs));
  }

  async #spawn(
    { run, args }: FenceCommand,
    rid: string,
    ip: string,
    { stop = new AbortController().signal, onWords = () => {}, requestDir = "" }: RunOptions,
  ): Promise<number | null> {
    const seconds = this.times.limitMs / 1000;
    try {
      // timeout(1) kills the whole process group, itself included.
      const child = new Deno.Command("timeout", {
        args: ["-s", "KILL", `${seconds}`, ...LAUNCHER, run, ...args],
        env: {
          PATH: [Deno.env.get("PATH"), SYSTEM_PATH].filter(Boolean).join(":"),
          SCOUTFS_FENCED_REQ_RID: rid,
          SCOUTFS_FENCED_REQ_IP: ip,
          ...requestDir && { SCOUTFS_FENCED_REQ_DIR: requestDir },
        },
        stdin: "null",
        stdout: "piped",
        stderr: "null",
        signal: stop,
      }).spawn();
      const output: Promise<void> = this.#listen(child.stdout, onWords)
        .catch((e) => this.log(`the output of fence command ${run} is lost: ${e}`))
        .finally(() => void this.#outputs.delete(output));
      this.#outputs.add(output);
      const { code, signal } = await child.status;
      await atMost(DRAIN_MS, output);
      if (stop.aborted) return null;
      if (signal === "SIGKILL") {
        this.log(`fence command ${run} was killed; its limit is ${seconds} s`);
      }
      return code;
    } catch (e) {
      const why = `could not run: ${e instanceof Error ? e.message : e}`;
      this.log(`fence command ${run} ${why}`);
      onWords(why);
      return 127;
    }
  }

  async #listen(output: ReadableStream<Uint8Array>, onWords: Log): Promise<void> {
    let last: string[] = [], count = 0;
    for await (const raw of linesOf(output)) {
      const line = printable(raw.slice(0, LINE_CHARACTERS).trim());
      if (line === "" || last.includes(line)) continue;
      if (count++ < LOGGED_LINES) this.log(`the fence command says: ${line}`);
      last = [...last, line].slice(-REASON_LINES);
      onWords(last.join(" / "));
    }
  }
}

async function* linesOf(output: ReadableStream<Uint8Array>): AsyncGenerator<string> {
  const decoder = new TextDecoder();
  let rest = "";
  for await (const bytes of output) {
    const lines = (rest + decoder.decode(bytes, { stream: true })).split("\n");
    rest = lines.pop()!.slice(0, LINE_CHARACTERS);
    yield* lines;
  }
  yield rest;
}

async function atMost(ms: number, work: Promise<unknown>): Promise<void> {
  const patience = Promise.withResolvers<void>(), timer = setTimeout(patience.resolve, ms);
  await Promise.race([work, patience.promise]).finally(() => clearTimeout(timer));
}
