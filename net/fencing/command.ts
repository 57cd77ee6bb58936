/**
 * Runs the administrator's fence command, for `fence_run` and `scoutfs fenced` (cluster §18.2).
 *
 * Commands run one at a time, because a power switch may allow only one session. However, a command
 * waits only briefly for the previous one. Each command is killed at its time limit, even if this
 * process dies, because a late command could switch off a healthy host.
 */

import type { Log } from "../log.ts";
import { isOwnHost, OWN_HOST } from "./own_host.ts";
import { FENCE_LIMIT_MS } from "./requests.ts";
import { printable } from "../../format/text.ts";

export interface FenceCommand {
  /** An executable and its arguments. */
  readonly run: string;
  readonly args: readonly string[];
  /** The environment to run it in, instead of this process's. */
  readonly env?: Readonly<Record<string, string>>;
}

/**
 * `turnMs` limits how long a command waits for the previous command. `limitMs` limits how long a
 * command may run.
 */
const TIMES = { turnMs: 3_000, limitMs: FENCE_LIMIT_MS };
/**
 * Directories that are appended to the command's PATH, because mount(8) starts its helpers without
 * a PATH.
 */
const SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/** The maximum number of lines of a command's output that are logged. */
const LOGGED_LINES = 50,
  /** Longer lines of output are truncated to this many characters. */
  LINE_CHARACTERS = 300,
  /** The number of final lines of output that are reported as the reason for a failure. */
  REASON_LINES = 2;
/**
 * How long to wait for output after a command has exited. A child process may keep the pipe open.
 */
const DRAIN_MS = 200;
/**
 * A shell wrapper that starts the command with SIGPIPE ignored. If this process exits, the broken
 * output pipe must not kill the command after it has switched a host off, but not yet on again.
 */
const LAUNCHER = ["sh", "-c", `trap '' PIPE; exec "$@" 2>&1`, "sh"];

/** The status of a command that was not run, because it would have fenced this host. */
const NOT_RUN = -1;

export interface RunOptions {
  readonly stop?: AbortSignal;
  /**
   * The request's directory, which the command receives as SCOUTFS_FENCED_REQ_DIR. The directory is
   * removed when the request is withdrawn, so the command can check whether it is still needed.
   */
  readonly requestDir?: string;
  /** Receives the command's last lines of output, joined into one line, whenever they change. */
  readonly onWords?: (words: string) => void;
}

/** Explains why a command has not fenced the mount. `status` is null while it is still running. */
export function failureText(run: string, status: number | null, words: string): string {
  if (status === NOT_RUN) return OWN_HOST;
  return `${run} ${status === null ? "has not ended" : `failed with status ${status}`}` +
    (words === "" ? "" : `: ${words}`);
}

/**
 * Sends SIGTERM to timeout(1) and to its process group. If `timeout` gets the signal just after it
 * has started the command, it exits without passing the signal on.
 */
function terminate(pid: number): void {
  for (const receiver of [pid, -pid]) {
    try {
      Deno.kill(receiver, "SIGTERM");
    } catch (e) {
      if (!(e instanceof Deno.errors.NotFound)) throw e;
    }
  }
}

export class FenceRunner {
  #last: Promise<number | null> = Promise.resolve(null);
  readonly #outputs = new Set<Promise<void>>();

  /** The commands' output is also written to `log`. */
  constructor(private readonly log: Log, private readonly times = TIMES) {}

  /**
   * Runs the command and returns its exit status. Returns null if `wanted()` was false when the
   * command's turn came, or if `options.stop` aborted it. For this host's own address, the command
   * is not run, and counts as failed.
   */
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

  /**
   * Waits a limited time for the commands' child processes, which may be switching a host back on.
   */
  untilQuiet(): Promise<void> {
    return atMost(2 * this.times.limitMs, Promise.all(this.#outputs));
  }

  async #spawn(
    { run, args, env = Deno.env.toObject() }: FenceCommand,
    rid: string,
    ip: string,
    { stop = new AbortController().signal, onWords = () => {}, requestDir = "" }: RunOptions,
  ): Promise<number | null> {
    if (isOwnHost(ip)) {
      this.log(`fence command ${run} is not run for ${ip}: ${OWN_HOST}`);
      return NOT_RUN;
    }
    const seconds = this.times.limitMs / 1000;
    try {
      // timeout(1) kills the whole process group, itself included.
      const child = new Deno.Command("timeout", {
        args: ["-s", "KILL", `${seconds}`, ...LAUNCHER, run, ...args],
        clearEnv: true,
        env: {
          ...env,
          PATH: [env.PATH, SYSTEM_PATH].filter(Boolean).join(":"),
          SCOUTFS_FENCED_REQ_RID: rid,
          SCOUTFS_FENCED_REQ_IP: ip,
          ...requestDir && { SCOUTFS_FENCED_REQ_DIR: requestDir },
        },
        stdin: "null",
        stdout: "piped",
        stderr: "null",
      }).spawn();
      const cancel = () => terminate(child.pid);
      if (stop.aborted) cancel();
      stop.addEventListener("abort", cancel);
      const output: Promise<void> = this.#listen(child.stdout, onWords)
        .catch((e) => this.log(`the output of fence command ${run} is lost: ${e}`))
        .finally(() => void this.#outputs.delete(output));
      this.#outputs.add(output);
      const { code, signal } = await child.status;
      stop.removeEventListener("abort", cancel);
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
