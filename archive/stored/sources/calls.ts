/**
 * Makes the system calls with which directory.ts reads the source of an import, so that a hanging
 * file server holds up nothing else. Each call runs in another thread, under the `Liveness` of the
 * filesystem that it is on. A source can span several filesystems, and a silent one stops only its
 * own files. A listing makes its many calls itself, so open.ts first asks which filesystems answer.
 */

import { resolve } from "node:path";
import { AT_FDCWD, O_PATH } from "../../../format/linux.ts";
import { callInThread } from "../../../fs/sys/call_threads.ts";
import { O_CLOEXEC } from "../../../fs/sys/libc.ts";
import { type MountEntry, mountTable } from "../../../fs/sys/mount_table.ts";
import type { CallArgument, CallName, SystemCalls } from "../../../fs/sys/system_calls.ts";
import { SourceAwayError } from "../../base/errors.ts";
import { Liveness, SilenceError, type StartTimer } from "../../base/liveness.ts";
import { slowestMs } from "../../base/slowest.ts";

/** How long the mount table is cached. Each staged file needs it for several calls. */
const TABLE_MS = 1000;
const STATFS_BYTES = 120;

type Mount = Pick<MountEntry, "target" | "device">;

interface Options {
  readonly calls?: SystemCalls;
  /** The time after which a call is given up, even if its filesystem answers other calls. */
  readonly deadlineMs?: number;
  readonly mounts?: () => readonly Mount[];
  readonly startTimer?: StartTimer;
}

/**
 * The negative result of a call. It passes through `Liveness` as a failure, since a soft NFS mount
 * returns an errno when its server has not answered.
 */
class Failed {
  constructor(readonly result: number) {}
}

export const isBelow = (path: string, directory: string): boolean =>
  path !== directory && path.startsWith(directory.replace(/\/?$/, "/"));

export class SourceCalls {
  readonly #calls: SystemCalls;
  readonly #deadlineMs: number;
  /** The filesystems that have been called, by their device and mount point. */
  readonly #known = new Map<string, Liveness>();
  #table: { readonly mounts: readonly Mount[]; readonly at: number } | null = null;

  constructor(private readonly options: Options = {}) {
    this.#calls = options.calls ?? callInThread;
    this.#deadlineMs = options.deadlineMs ?? 60_000;
  }

  /**
   * Returns the calls for one reader of the source at `directory`. `root` is the reader's
   * descriptor of `/`. The reader must open all else from there with `openat`, and follow no link.
   */
  callsFrom(root: number, directory: string): SystemCalls {
    const paths = new Map([[root, "/"]]);
    return async (name, args) => {
      const fd = args[0] as number, at = paths.get(fd)!;
      if (name === "close") return await this.#close(fd, at);
      const path = name === "openat" ? resolve(at, args[1] as string) : at;
      const result = await this.#call(path, name, args).catch((e: unknown) => {
        if (!(e instanceof SilenceError)) throw e;
        const isPartial = this.#livenessAt(directory).refusal(directory) === null &&
          isBelow(path, directory);
        throw new SourceAwayError(
          `source ${isPartial ? path : directory}: ${e.message}`,
          isPartial,
        );
      });
      if (name === "openat" && result >= 0) paths.set(result, path);
      return result;
    };
  }

  /**
   * Asks the filesystem that `path` is on, and all that are mounted below `path`, at once. Returns
   * the reason for each that is silent, by its mount point or by `path`.
   */
  async silentAt(path: string): Promise<Map<string, string>> {
    const below = this.#mounts().map(({ target }) => target).filter((at) => isBelow(at, path));
    const silent = new Map<string, string>();
    await Promise.all([path, ...below].map(async (at) => {
      const ask = () => this.#probe(at);
      await this.#livenessAt(at).call(ask, { path: at, deadlineMs: this.#deadlineMs }).catch(
        (e) => {
          if (!(e instanceof SilenceError)) throw e;
          silent.set(at, e.message);
        },
      );
    }));
    return silent;
  }

  #call(path: string, name: CallName, args: readonly CallArgument[]): Promise<number> {
    const call = () =>
      this.#calls(name, args).then((n) => n < 0 ? Promise.reject(new Failed(n)) : n);
    return this.#livenessAt(path).call(call, {
      path,
      deadlineMs: this.#deadlineMs,
      graceMs: name === "pread" ? slowestMs((args[1] as Uint8Array).length) : 0,
      discard: (fd) => name === "openat" && void this.#calls("close", [fd]),
    }).catch((e) => e instanceof Failed ? e.result : Promise.reject(e));
  }

  /** Closes the descriptor in any case, but does not wait for a silent filesystem. */
  async #close(fd: number, path: string): Promise<number> {
    const closed = this.#calls("close", [fd]);
    const inTime = this.#livenessAt(path).call(() => closed, {
      path,
      deadlineMs: this.#deadlineMs,
    });
    return await inTime.catch((e) => e instanceof SilenceError ? 0 : Promise.reject(e));
  }

  /** Returns the mounts, each after those that it lies in or covers. */
  #mounts(): readonly Mount[] {
    const { mounts = mountTable } = this.options, at = performance.now();
    if (this.#table === null || at - this.#table.at > TABLE_MS) {
      this.#table = { mounts: mounts().toSorted((a, b) => a.target.length - b.target.length), at };
    }
    return this.#table.mounts;
  }

  #livenessAt(path: string): Liveness {
    const { startTimer, deadlineMs } = this.options;
    const mount = this.#mounts().findLast(({ target }) => target === path || isBelow(path, target));
    // In a chroot, the table may have no entry for `/`.
    const { target, device } = mount ?? { target: "/", device: "" };
    const key = `${device} ${target}`;
    if (!this.#known.has(key)) {
      const probe = () => this.#probe(target);
      this.#known.set(key, new Liveness({ probe, isInKernel: true, deadlineMs, startTimer }));
    }
    return this.#known.get(key)!;
  }

  /** Calls `fstatfs`, which a network filesystem passes to its server. */
  async #probe(path: string): Promise<void> {
    const fd = await this.#calls("openat", [AT_FDCWD, path, O_PATH | O_CLOEXEC, 0]);
    if (fd < 0) return;
    await this.#calls("fstatfs", [fd, new Uint8Array(STATFS_BYTES)]);
    await this.#calls("close", [fd]);
  }
}

/** What this process knows about the filesystems of its sources. */
export const SOURCE_CALLS = new SourceCalls();
