/**
 * Starts the programs that the archive needs while its targets are open: the processes that answer
 * users' questions, `credentials_command`, `mtx` and `id`.
 *
 * A child of this process would begin by closing its copies of our descriptors. Closing a file can
 * wait for its server, so one directory target that hangs would hold up every child, and also every
 * `ps` on this host. The programs are therefore children of the *launcher*, a shell that is started
 * before any target is opened. It reads one script for each program, and reports the program's pid
 * and exit status. The program opens its ends of our pipes through /proc.
 *
 * Invariants:
 * - Every word of a script that comes from a caller is quoted, and no input is part of a script.
 * - The launcher ends with this process, and does not keep this process alive.
 */

import { spawn } from "node:child_process";
import { Socket } from "node:net";
import process from "node:process";
import { createInterface } from "node:readline";
import type { Readable, Writable } from "node:stream";
import { text } from "node:stream/consumers";
import { closeFd, libc, O_CLOEXEC, sysError } from "../../../fs/sys/libc.ts";

/** The shell's exit status for a program that is not installed. */
export const NOT_FOUND = 127;
/** The status of a program whose launcher was killed. It is that of a killed program. */
const LOST = 137;

export interface LaunchOptions {
  /** Variables in addition to those of this process. Other users cannot read them. */
  readonly env?: Readonly<Record<string, string>>;
  readonly cwd?: string;
  /** Kills the program when it aborts. */
  readonly signal?: AbortSignal;
}

export interface Program {
  readonly stdin: Writable;
  /** The caller must read or destroy both outputs. */
  readonly stdout: Readable;
  readonly stderr: Readable;
  /** The exit status, or 128 plus the number of a fatal signal. It never rejects. */
  readonly status: Promise<number>;
}

/** Receives the launcher's reports about one program. */
interface Watcher {
  started(pid: number): void;
  ended(status: number): void;
}

const quoted = (word: string): string => `'${word.replaceAll("'", "'\\''")}'`;

class Launcher {
  readonly #shell = spawn("/bin/sh", ["-s"], { cwd: "/", stdio: ["pipe", "pipe", "inherit"] });
  readonly #watchers = new Map<number, Watcher>();
  #lastId = 0;
  isGone = false;

  constructor() {
    const shell = this.#shell, gone = () => void (this.isGone = true);
    shell.on("error", gone).on("exit", gone).stdin.on("error", gone);
    createInterface(shell.stdout).on("line", (line) => this.#hear(line));
    shell.on("close", () => this.#watchers.forEach(({ ended }) => ended(LOST)));
    (shell.stdin as Socket).unref();
    this.#keepAlive();
  }

  #keepAlive(): void {
    for (const handle of [this.#shell, this.#shell.stdout as Socket]) {
      if (this.#watchers.size > 0) handle.ref();
      else handle.unref();
    }
  }

  #hear(line: string): void {
    const [id, event, number] = line.split(" "), watcher = this.#watchers.get(+id)!;
    if (event === "started") return watcher.started(+number);
    this.#watchers.delete(+id);
    this.#keepAlive();
    watcher.ended(+number);
  }

  /** `stdio` are our descriptors of the three pipe ends that the program gets. */
  run(command: readonly string[], stdio: number[], options: LaunchOptions, watcher: Watcher): void {
    const id = ++this.#lastId, us = `/proc/${Deno.readLinkSync("/proc/self")}`;
    const [input, output, errors] = stdio.map((fd) => `${us}/fd/${fd}`);
    const { env = {}, cwd = `${us}/cwd` } = options;
    const exports = Object.entries(env).map((pair) => `export ${quoted(pair.join("="))};`);
    this.#watchers.set(id, watcher);
    this.#keepAlive();
    // `jobs` makes the shell forget the programs that have ended.
    this.#shell.stdin.write(`(
      trap 'echo ${id} ended $?' EXIT
      exec 3<${input} 4>${output} 5>${errors} 2>/dev/null
      cd -P ${quoted(cwd)}; ${exports.join(" ")}
      exec ${command.map(quoted).join(" ")} <&3 >&4 2>&5 3<&- 4>&- 5>&- &
      exec 3<&- 4>&- 5>&-
      echo ${id} started $!
      wait $!
    ) & jobs >/dev/null\n`);
  }
}

let launcher: Launcher | undefined;

const runningLauncher = (): Launcher =>
  launcher?.isGone === false ? launcher : launcher = new Launcher();

/** A process that may launch a program must call this before it opens a target or a source. */
export function startLauncher(): void {
  runningLauncher();
}

/** Returns our end of a new pipe, and the program's. `theirs` closes the program's end. */
function pipe(isInput: boolean, theirs: DisposableStack): [Socket, number] {
  const ends = new Int32Array(2);
  if (libc.pipe2(new Uint8Array(ends.buffer), O_CLOEXEC) < 0) throw sysError("pipe");
  const [fd, other] = isInput ? ends.reverse() : ends;
  const socket = new Socket({ fd, readable: !isInput, writable: isInput });
  // A program may end without reading its input.
  socket.on("error", () => {});
  return [socket, theirs.adopt(other, closeFd)];
}

export function launch(command: readonly string[], options: LaunchOptions = {}): Program {
  using opening = new DisposableStack();
  const pipes = [true, false, false].map((isInput) => pipe(isInput, opening));
  const [[stdin], [stdout], [stderr]] = pipes, { signal } = options;
  const theirs = opening.move(), status = Promise.withResolvers<number>();
  let kill = () => {};
  runningLauncher().run(command, pipes.map(([, fd]) => fd), options, {
    started(pid) {
      theirs.dispose();
      kill = () => killIfRunning(pid);
      if (signal?.aborted) kill();
      else signal?.addEventListener("abort", kill);
    },
    ended(code) {
      theirs.dispose();
      signal?.removeEventListener("abort", kill);
      status.resolve(code);
    },
  });
  return { stdin, stdout, stderr, status: status.promise };
}

function killIfRunning(pid: number): void {
  try {
    process.kill(pid, "SIGKILL");
  } catch (e) {
    if ((e as { code?: string }).code !== "ESRCH") throw e;
  }
}

export interface Output {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** Runs a program without input, and returns what it has printed. */
export async function outputOf(
  command: readonly string[],
  options?: LaunchOptions,
): Promise<Output> {
  const program = launch(command, options);
  program.stdin.destroy();
  const [code, stdout, stderr] = await Promise.all([
    program.status,
    text(program.stdout),
    text(program.stderr),
  ]);
  return { code, stdout, stderr };
}
