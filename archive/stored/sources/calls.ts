/**
 * Makes the system calls that list and read the source of an import, so that a hanging file server
 * holds up nothing else. Each call runs in another thread, under the `Liveness`
 * of the filesystem that it is on. A source can span several filesystems, and a silent one stops only
 * its own files. Only a listing calls a local disk directly, because that is several times faster.
 */

import { dirname, resolve } from "node:path";
import { AT_FDCWD, O_DIRECTORY, O_PATH } from "../../../format/linux.ts";
import { type Opened, openWith } from "../../../fs/live/descriptor.ts";
import { callInThread, callInThreadBriefly } from "../../../fs/sys/call_threads.ts";
import { O_CLOEXEC } from "../../../fs/sys/libc.ts";
import { type MountEntry, mountTable } from "../../../fs/sys/mount_table.ts";
import {
  type CallArgument,
  callHere,
  type CallName,
  type SystemCalls,
} from "../../../fs/sys/system_calls.ts";
import { SourceAwayError } from "../../base/errors.ts";
import { Liveness, SilenceError, type StartTimer } from "../../base/liveness.ts";
import { slowestMs } from "../../base/slowest.ts";

/** How long the mount table is cached. Each staged file needs it for several calls. */
const TABLE_MS = 1000;
const STATFS_BYTES = 120;

/** The types of filesystems that have no server. */
const LOCAL = new Set(
  "bcachefs btrfs exfat ext2 ext3 ext4 f2fs iso9660 ntfs3 tmpfs udf vfat xfs zfs".split(" "),
);

type Mount = Pick<MountEntry, "target" | "device"> & { readonly type?: string };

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

const PROC_FD = "/proc/self/fd/";

/** Returns the path that a call acts on. `paths` has the path of each open descriptor. */
function pathOf(name: CallName, args: readonly CallArgument[], paths: Map<number, string>): string {
  const entry = name === "openat" || name === "statx" || name === "readlinkat" ? args[1] : "";
  const link = [args[0], entry].find((arg) => typeof arg === "string" && arg.startsWith(PROC_FD));
  const linked = typeof link === "string" && paths.get(Number(link.slice(PROC_FD.length)));
  if (linked) return linked;
  const at = paths.get(args[0] as number)!;
  return entry === "" ? at : resolve(at, entry as string);
}

export class SourceCalls {
  readonly #calls: SystemCalls;
  readonly #deadlineMs: number;
  /** The filesystems that have been called, by their device and mount point. */
  readonly #known = new Map<string, Liveness>();
  #table: { readonly mounts: ReadonlyMap<string, Mount>; readonly at: number } | null = null;

  constructor(private readonly options: Options = {}) {
    this.#calls = options.calls ?? callInThread;
    this.#deadlineMs = options.deadlineMs ?? 60_000;
  }

  /**
   * Opens `/` for a reader of the source at `directory`. The reader must open all else from there
   * with `openAt`, and follow no link.
   */
  openToRead(directory: string): Promise<Opened> {
    return openWith(this.#watching(this.#calls, directory), "/", O_PATH | O_DIRECTORY);
  }

  /** Opens a source for a listing, which makes its calls one after another. */
  openToList(path: string, flags: number): Promise<Opened> {
    const calls = this.options.calls ?? callInThreadBriefly;
    return openWith(this.#watching(calls, resolve(path), true), path, flags);
  }

  /** Wraps `calls` for one user of the source at `directory`. Silence is a `SourceAwayError`. */
  #watching(calls: SystemCalls, directory: string, mayBlock = false): SystemCalls {
    const paths = new Map([[AT_FDCWD, "."]]);
    const watched = (path: string, name: CallName, args: readonly CallArgument[]) =>
      name === "close"
        ? this.#close(calls(name, args), path)
        : this.#call(calls, path, name, args).catch((e) => this.#away(e, path, directory));
    return async (name, args) => {
      const path = pathOf(name, args, paths);
      // The first call may follow a symbolic link to any filesystem.
      const isDirect = mayBlock && args[0] !== AT_FDCWD &&
        LOCAL.has(this.#mountAt(path).type ?? "");
      const result = await (isDirect ? callHere(name, args) : watched(path, name, args));
      if (name === "openat" && result >= 0) paths.set(result, path);
      return result;
    };
  }

  #away(e: unknown, path: string, directory: string): never {
    if (!(e instanceof SilenceError)) throw e;
    const isPartial = this.#livenessAt(directory).refusal(directory) === null &&
      isBelow(path, directory);
    throw new SourceAwayError(`source ${isPartial ? path : directory}: ${e.message}`, isPartial);
  }

  /**
   * Asks the filesystem that `path` is on, and all that are mounted below `path`, at once. Returns
   * the reason for each that is silent, by its mount point or by `path`.
   */
  async silentAt(path: string): Promise<Map<string, string>> {
    const below = this.mountsBelow(path);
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

  #call(
    calls: SystemCalls,
    path: string,
    name: CallName,
    args: readonly CallArgument[],
  ): Promise<number> {
    const call = () => calls(name, args).then((n) => n < 0 ? Promise.reject(new Failed(n)) : n);
    return this.#livenessAt(path).call(call, {
      path,
      deadlineMs: this.#deadlineMs,
      graceMs: name === "pread" ? slowestMs((args[1] as Uint8Array).length) : 0,
      discard: (fd) => name === "openat" && void this.#calls("close", [fd]),
    }).catch((e) => e instanceof Failed ? e.result : Promise.reject(e));
  }

  /** Waits for a `close` call that has begun, unless its filesystem is silent. */
  async #close(closed: Promise<number>, path: string): Promise<number> {
    const inTime = this.#livenessAt(path).call(() => closed, {
      path,
      deadlineMs: this.#deadlineMs,
    });
    return await inTime.catch((e) => e instanceof SilenceError ? 0 : Promise.reject(e));
  }

  /** Returns the topmost mount at each mount point. */
  /** Returns the mount points below a directory. It asks no filesystem. */
  mountsBelow(path: string): string[] {
    return [...this.#mounts().keys()].filter((at) => isBelow(at, path));
  }

  #mounts(): ReadonlyMap<string, Mount> {
    const { mounts = mountTable } = this.options, at = performance.now();
    if (this.#table === null || at - this.#table.at > TABLE_MS) {
      this.#table = { mounts: new Map(mounts().map((mount) => [mount.target, mount])), at };
    }
    return this.#table.mounts;
  }

  #mountAt(path: string): Mount {
    const mounts = this.#mounts();
    while (!mounts.has(path) && path !== dirname(path)) path = dirname(path);
    // In a chroot, the table may have no entry for `/`.
    return mounts.get(path) ?? { target: "/", device: "" };
  }

  #livenessAt(path: string): Liveness {
    const { startTimer, deadlineMs } = this.options, { target, device } = this.#mountAt(path);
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
