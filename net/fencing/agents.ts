/**
 * Who carries out fence requests on a real host (cluster §18): the directory tree that the
 * reference's daemon and scripts know, and a built-in hook with the daemon's contract: a command
 * that gets the request in its environment and says by its exit status whether the mount was
 * fenced.
 */

import { ipv4Text } from "../../format/block.ts";
import type { TimerId, Timers } from "../../fs/io/env.ts";
import { type FenceAgent, type FenceRequest } from "./requests.ts";
import { mountName, ridText } from "../../format/mount_name.ts";
import { type Log, withoutRepeats } from "../log.ts";
import { failureText, FenceRunner } from "./command.ts";

/** How often the files are looked at while a request is published. */
const POLL_MS = 200;
/** A failure ends the server, and the next one asks at once: a power switch must not be flooded. */
const FAILURE_PAUSE_MS = 5000;
/** Pages that are kept for requests on a full filesystem. A request has eight files of a page each. */
const RESERVE_BYTES = 32 * 4096;

interface Published {
  readonly request: FenceRequest;
  readonly dir: string;
  readonly answer: (ok: boolean) => void;
  answered: boolean;
}

/**
 * Publishes requests below `<root>/fs/scoutfs/f.XXXXXX.r.YYYYYY/fence/`. Any write to `fenced` or
 * `error` counts, whatever its content: files are stamped with the epoch when published, so that
 * any later time of modification is a write. A file that cannot be written never ends the server: other
 * agents need no files, and without an answer the request's limit decides.
 */
export class FenceDirectory implements FenceAgent {
  readonly dir: string;
  readonly #timers: Timers;
  readonly #log: Log;
  readonly #reserve: string;
  readonly #published = new Map<bigint, Published>();
  #timer: TimerId | null = null;

  /** `root` stands for /sys; `rid` is this mount's. Throws when the tree cannot be made. */
  constructor(timers: Timers, root: string, fsid: bigint, rid: bigint, log: Log = () => {}) {
    this.#timers = timers;
    this.#log = withoutRepeats(log);
    this.dir = `${root}/fs/scoutfs/${mountName(fsid, rid)}/fence`;
    this.#reserve = this.dir.replace(/fence$/, ".reserve");
    Deno.mkdirSync(this.dir, { recursive: true });
    this.#keepReserve();
  }

  publish(request: FenceRequest, answer: (ok: boolean) => void): void {
    const dir = `${this.dir}/${ridText(request.rid)}`;
    this.#tryTo(() => removeTree(this.#reserve));
    const failure = this.#tryTo(() => this.#write(request, dir));
    if (failure !== null) return void (request.why = `no daemon can see the request: ${failure}`);
    this.#published.set(request.rid, { request, dir, answer, answered: false });
    this.#arm();
  }

  #keepReserve(): void {
    this.#tryTo(() => Deno.writeFileSync(this.#reserve, new Uint8Array(RESERVE_BYTES)));
  }

  /** Returns why it failed, or null. */
  #tryTo(access: () => void): string | null {
    try {
      access();
      return null;
    } catch (e) {
      if (!(e instanceof Error && "code" in e)) throw e;
      this.#log(`warning: the files of fence requests are out of date: ${e.message}`);
      return e.message;
    }
  }

  #write(request: FenceRequest, dir: string): void {
    const making = `${this.dir}/.${ridText(request.rid)}`;
    Deno.mkdirSync(making, { recursive: true });
    const file = (name: string, mode: number, content: string): void => {
      Deno.writeTextFileSync(`${making}/${name}`, content, { mode });
      Deno.chmodSync(`${making}/${name}`, mode);
    };
    file("elapsed_secs", 0o444, "0");
    file("ipv4_addr", 0o444, ipv4Text(request.ip));
    file("reason", 0o444, request.reason);
    file("rid", 0o444, ridText(request.rid));
    for (const name of ["fenced", "error"]) {
      file(name, 0o644, "0");
      Deno.utimeSync(`${making}/${name}`, 0, 0);
    }
    Deno.renameSync(making, dir); // a reader sees all files or none
  }

  withdraw(rid: bigint): void {
    this.#published.delete(rid);
    for (const name of [ridText(rid), `.${ridText(rid)}`]) {
      this.#tryTo(() => removeTree(`${this.dir}/${name}`));
    }
    if (this.#published.size === 0) this.#keepReserve();
  }

  /** Takes the tree away; the mount ends. */
  close(): void {
    if (this.#timer !== null) this.#timers.clearTimer(this.#timer);
    for (const rid of [...this.#published.keys()]) this.withdraw(rid);
    removeTree(this.dir.slice(0, -"/fence".length));
  }

  /**
   * Removes what mounts left behind that died without `close`: a daemon must not act on requests
   * that nobody waits for, since by now the address may belong to a living mount.
   */
  static removeLeftovers(root: string, fsid: bigint, dead: readonly bigint[]): void {
    for (const rid of dead) removeTree(`${root}/fs/scoutfs/${mountName(fsid, rid)}`);
  }

  #arm(): void {
    if (this.#timer !== null || this.#published.size === 0) return;
    this.#timer = this.#timers.setTimer(POLL_MS, () => {
      this.#timer = null;
      for (const p of [...this.#published.values()]) this.#tryTo(() => this.#look(p));
      this.#arm();
    });
  }

  #look(p: Published): void {
    if (!exists(p.dir)) return; // taken away by somebody: the 30 s limit decides
    this.#tryTo(() => this.#showElapsed(p));
    if (p.answered) return;
    const fenced = written(`${p.dir}/fenced`);
    const error = written(`${p.dir}/error`);
    // `scoutfs fenced` leaves its command's words there.
    const why = exists(`${p.dir}/why`) ? Deno.readTextFileSync(`${p.dir}/why`) : "";
    if (why !== "") p.request.why = why;
    if (!fenced && !error) return;
    p.answered = true;
    this.#tryTo(() => Deno.writeTextFileSync(`${p.dir}/${error ? "error" : "fenced"}`, "1"));
    p.answer(!error);
  }

  #showElapsed(p: Published): void {
    const secs = Math.floor((this.#timers.now() - p.request.createdAt) / 1000);
    const making = `${p.dir}/.elapsed_secs`;
    Deno.writeTextFileSync(making, String(secs));
    Deno.chmodSync(making, 0o444);
    Deno.renameSync(making, `${p.dir}/elapsed_secs`);
  }
}

function exists(path: string): boolean {
  try {
    Deno.statSync(path);
    return true;
  } catch (e) {
    if (e instanceof Deno.errors.NotFound) return false;
    throw e;
  }
}

function removeTree(path: string): void {
  if (exists(path)) Deno.removeSync(path, { recursive: true });
}

/** Whether somebody wrote the file since it was stamped with the epoch. */
function written(path: string): boolean {
  const { mtime } = Deno.statSync(path);
  return mtime !== null && mtime.getTime() !== 0;
}

/** Runs a command per request, as scoutfs-fenced does (cluster §18.2). */
export class FenceHook implements FenceAgent {
  readonly #runner: FenceRunner;
  readonly #live = new Map<bigint, { request: FenceRequest; stop: AbortController }>();
  #quiet = Promise.resolve();

  /** `command` and `args` as the daemon's SCOUTFS_FENCED_RUN and SCOUTFS_FENCED_RUN_ARGS. */
  constructor(
    private readonly command: string,
    private readonly args: readonly string[],
    private readonly log: Log,
    /** Waits for what the runtime's own loop settles, where another loop runs (Reactor). */
    private readonly outside: <T>(p: Promise<T>) => Promise<T> = (p) => p,
    private readonly failurePauseMs = FAILURE_PAUSE_MS,
  ) {
    this.#runner = new FenceRunner(log);
  }

  publish(request: FenceRequest, answer: (ok: boolean) => void): void {
    const { rid, ip } = request, command = { run: this.command, args: this.args };
    const stop = new AbortController(), wanted = () => this.#live.has(rid);
    this.#live.set(rid, { request, stop });
    const before = request.why === undefined ? "" : ` (before it, ${request.why})`;
    let words = "";
    const explain = (status: number | null) => {
      request.why = failureText(this.command, status, words) + before;
    };
    explain(null);
    const ran = this.#runner.run(command, ridText(rid), ipv4Text(ip), wanted, {
      stop: stop.signal,
      onWords: (latest) => {
        words = latest;
        explain(null);
      },
    });
    const quiet = this.outside(ran.then(() => this.#runner.untilQuiet()));
    this.#quiet = this.#quiet.then(() => quiet);
    void this.outside(ran).then((status) => {
      if (status === null) return;
      if (status === 0) return answer(true);
      explain(status);
      this.log(`fence command ${this.command} failed with status ${status}`);
      void this.outside(new Promise((resolve) => setTimeout(resolve, this.failurePauseMs)))
        .then(() => answer(false));
    });
  }

  /** Waits for the commands so far and for what they have left running, each within its limit. */
  untilQuiet(): Promise<void> {
    return this.#quiet;
  }

  /** Where the proof came from elsewhere, the command could only switch off a host that is back. */
  withdraw(rid: bigint): void {
    const live = this.#live.get(rid);
    if (live?.request.state === "fenced") live.stop.abort();
    this.#live.delete(rid);
  }
}
