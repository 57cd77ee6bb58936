/**
 * Makes sync(2) wait for a mount's commit, on kernels before Linux 6.18, which send no SYNCFS.
 * serve.ts starts a relay for each mount there.
 *
 * The relay is a second FUSE filesystem, which has no mount point and only one file. It uses the
 * kernel's writeback cache, so the kernel keeps the file's mtime itself, and sync(2) sends a changed
 * mtime in a SETATTR and waits for the answer. We answer after the commit. The filesystem has the
 * flag `lazytime`, so the kernel's periodic writeback leaves the mtime alone for twelve hours.
 *
 * To change the mtime, a shell writes one byte to the file. The kernel sets the mtime, and then
 * sends a READ for the rest of the page. We fail that READ, so no page ever becomes dirty.
 *
 * Invariants:
 * - The file's inode is dirty again before a SETATTR is answered, so no sync(2) finds it clean.
 * - Only the shell has the file open. Closing it waits for a SETATTR, so a killed mount that had it
 *   open would wait for its own answer. As it is, the mount's death fails all requests.
 * - The relay is mounted after the volume. sync(2) visits filesystems in that order, so it has begun
 *   the write-outs of the volume's mapped files when the SETATTR comes.
 */

import { EIO, ETIMEDOUT } from "../../format/errno.ts";
import { Inode } from "../../format/items.ts";
import { S_IFDIR, S_IFREG } from "../../format/linux.ts";
import { sleep, waitAtMost } from "../io/env.ts";
import { FsError } from "../io/errors.ts";
import { type BlockingCalls, SYS } from "../sys/blocking_calls.ts";
import { closeFd, cString, libc, O_CLOEXEC, sysError } from "../sys/libc.ts";
import { PAGE_SIZE } from "../sys/memory.ts";
import { startScript } from "../sys/programs.ts";
import type { SystemReactor } from "../sys/reactor.ts";
import * as abi from "./abi.ts";
import type { HandlerTable } from "./handler.ts";
import { detachedMount } from "./mount.ts";
import { FuseSession, type Handler, NO_ANSWER } from "./session.ts";

/**
 * The shell's script. Its output is at first the relay's root directory. It writes to the file once
 * for each line of input, and ignores the signals that a service manager sends to all processes.
 */
const SCRIPT = "trap '' HUP INT TERM; cd /; exec 1<>/proc/self/fd/1/sync; " +
  "while read -r line; do echo; done";
const FILE_NODE = 2;
/** How long a new shell may take for its first write. */
const START_MS = 30_000;
/** If a later write takes longer than this, the shell counts as dead, and the relay is replaced. */
const WRITE_MS = 2_000;
/** The pause before another attempt to replace the relay. */
const RETRY_MS = 10_000;
/** The clock that advances together with the kernel's file times, once in each tick. */
const CLOCK_MONOTONIC_COARSE = 6;

export interface RelayParts {
  readonly reactor: SystemReactor;
  readonly calls: BlockingCalls;
  /** Makes all changes so far durable. */
  readonly commit: () => Promise<void>;
  readonly log: (line: string) => void;
}

export class SyncRelay {
  #file: DirtyFile | null = null;
  #isClosed = false;

  constructor(private readonly parts: RelayParts) {}

  /** Resolves once sync(2) waits for `commit`. Throws FsError. */
  async start(): Promise<void> {
    const file: DirtyFile = new DirtyFile(this.parts, {
      onSync: () => this.#synced(file),
      onEnd: () => void this.#replace(file),
    });
    try {
      await file.open();
    } catch (e) {
      file.close();
      throw e;
    }
    if (this.#isClosed) file.close();
    else this.#file = file;
  }

  close(): void {
    this.#isClosed = true;
    this.#file?.close();
  }

  async #synced(file: DirtyFile): Promise<void> {
    const isDirty = await file.touch(WRITE_MS);
    // A sync(2) that begins meanwhile finds this file clean, and goes on to the new one.
    if (!isDirty) await this.#replace(file);
    try {
      await this.parts.commit();
    } finally {
      if (!isDirty) file.close();
    }
  }

  /** Starts another file, because somebody has killed the shell or aborted the connection. */
  async #replace(file: DirtyFile): Promise<void> {
    if (this.#file !== file) return;
    this.#file = null;
    await this.#restart();
  }

  async #restart(): Promise<void> {
    if (this.#isClosed) return;
    try {
      await this.start();
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      this.parts.log(`error: sync does not commit this mount for now: ${e.message}`);
      this.parts.reactor.setTimer(RETRY_MS, () => void this.#restart());
    }
  }
}

interface FileEvents {
  /** The kernel has cleaned the inode, and waits for the result. */
  readonly onSync: () => Promise<void>;
  readonly onEnd: () => void;
}

/** One mount of the relay's filesystem, with the shell that writes to its file. */
class DirtyFile {
  /** What `close` has to do, in reverse order. */
  readonly #cleanups: (() => void)[] = [];
  #shellInput = -1;
  #onWrite = (): void => {};
  /** When the last write arrived, by the reactor's clock. */
  #writtenAt = -Infinity;

  constructor(private readonly parts: RelayParts, private readonly events: FileEvents) {}

  /** Mounts, and resolves when the inode is dirty. Call `close` even if this throws. */
  async open(): Promise<void> {
    const { reactor, calls, log } = this.parts, ends = new Int32Array(2);
    // Have a thread ready, so that the mount point exists only for a moment.
    await calls.call(SYS.gettid, []);
    if (libc.pipe2(new Uint8Array(ends.buffer), O_CLOEXEC) !== 0) throw sysError("pipe");
    const [input, output] = ends;
    let endShell = (): void => {};
    this.#shellInput = output;
    // The shell can end only after the connection has, since it waits for a SETATTR as it exits.
    this.#cleanups.push(() => closeFd(input), () => closeFd(output), () => endShell());
    const { fd, detached } = detachedMount(calls);
    const session = new FuseSession(reactor, fd, {
      handlers: this.#handlers(),
      onInterrupt: () => {},
      log,
      onEnd: () => {
        this.events.onEnd();
        this.close();
      },
    });
    this.#cleanups.push(() => closeFd(fd), () => session.close());
    const root = await detached;
    try {
      // If the session has ended meanwhile, `input` is closed.
      if (this.#cleanups.length === 0) throw new FsError(EIO, "the relay's connection was aborted");
      endShell = startScript(SCRIPT, input, root);
    } finally {
      closeFd(root);
    }
    if (!await this.touch(START_MS)) throw new FsError(ETIMEDOUT, "/bin/sh does not answer");
  }

  /** Has the shell make the inode dirty. Returns false if that has not happened within `ms`. */
  async touch(ms: number): Promise<boolean> {
    const { reactor } = this.parts, { promise, resolve } = Promise.withResolvers<void>();
    // A write within the same tick as the last one would leave the mtime as it is.
    while (lastTick() <= this.#writtenAt) await sleep(reactor, 1);
    if (this.#cleanups.length === 0) return false;
    const before = this.#writtenAt;
    this.#onWrite = resolve;
    libc.write(this.#shellInput, cString("\n"), 1);
    await waitAtMost(reactor, ms, promise);
    return this.#writtenAt !== before;
  }

  close(): void {
    for (const cleanUp of this.#cleanups.splice(0).reverse()) cleanUp();
  }

  #handlers(): HandlerTable {
    const table: HandlerTable = [], root = attributes(S_IFDIR | 0o700);
    const file = attributes(S_IFREG | 0o600);
    const attributesOf: Handler = ({ ino, out }) =>
      abi.putAttrOut(out.view, 0, ino, ino === FILE_NODE ? file : root);
    table[abi.INIT] = answerInit;
    table[abi.LOOKUP] = (req) => abi.putEntry(req.out.view, 0, FILE_NODE, file);
    table[abi.GETATTR] = attributesOf;
    table[abi.OPEN] = (req) => abi.putOpen(req.out.view, 0, 0, 0);
    table[abi.FORGET] = table[abi.BATCH_FORGET] = () => NO_ANSWER;
    table[abi.READ] = () => {
      this.#writtenAt = this.parts.reactor.now();
      this.#onWrite();
      return -EIO;
    };
    table[abi.SETATTR] = (req) => this.events.onSync().then(() => attributesOf(req));
    return table;
  }
}

const answerInit: Handler = (req) => {
  const { view, bytes } = req.out;
  bytes.fill(0, 0, abi.INIT_OUT);
  view.setUint32(0, abi.KERNEL_MAJOR, true);
  view.setUint32(4, abi.LEAST_MINOR, true);
  view.setUint32(12, abi.WRITEBACK_CACHE, true);
  view.setUint32(24, 1, true); // Times count in nanoseconds.
  return abi.INIT_OUT;
};

function attributes(mode: number): Inode {
  const inode = Inode.alloc();
  inode.mode = mode;
  inode.uid = Deno.uid()!;
  inode.gid = Deno.gid()!;
  inode.size = PAGE_SIZE;
  inode.nlink = 1;
  return inode;
}

/** Returns the time of the kernel's last tick, in the milliseconds of the reactor's clock. */
function lastTick(): number {
  const time = new BigInt64Array(2);
  libc.clock_gettime(CLOCK_MONOTONIC_COARSE, new Uint8Array(time.buffer));
  return Number(time[0]) * 1000 + Number(time[1]) / 1e6;
}
