/**
 * Inspects the threads that send FUSE requests, through /proc. fs/fuse/ uses this to learn what a
 * request does not tell, such as the caller's pending signals and its system call.
 *
 * A thread's files in /proc, apart from its name and listings, are read on another thread, to avoid a
 * deadlock. Reading a process's status takes a reference to its memory. If the process exits
 * meanwhile, the reader drops the last reference and has to free that memory. The reader then waits
 * for the process's asynchronous I/O and dirty mappings, which only this mount can complete.
 */

import { ENOENT, ESRCH } from "../../format/errno.ts";
import type {
  Activity,
  AddressRange,
  CallerThreads,
  Fate,
  NfsServer,
  Purpose,
  ReadCall,
} from "../io/caller_threads.ts";
import { type BlockingCalls, SYS } from "./blocking_calls.ts";
import { cachedStatus } from "./file_identity.ts";
import { closeFd, cString, errno, libc, O_CLOEXEC, O_RDONLY } from "./libc.ts";
import { readArgumentsIn, sharedMappingsIn } from "./read_calls.ts";

const signals = (...numbers: number[]): bigint =>
  numbers.reduce((set, n) => set | 1n << BigInt(n - 1), 0n);

/** The signals that never end a process: CHLD, CONT, STOP, TSTP, TTIN, TTOU, URG and WINCH. */
const HARMLESS = signals(17, 18, 19, 20, 21, 22, 23, 28);
/**
 * The signals that we take as a request to end: HUP, INT, QUIT, ALRM and TERM. We go by the
 * signal's number because /proc does not show whether a handler has SA_RESTART, and so whether the
 * program wants its call to be interrupted.
 */
const ENDING = signals(1, 2, 3, 14, 15);
const STOP = signals(19);

/**
 * Matches the kernel function in which a thread waits for our reply, and the callers into which
 * that function may be inlined.
 */
const AWAITING_REPLY = /request_wait_answer|fuse_request_send|fuse_simple_request/;

/** The flag of a kernel thread in /proc/TID/stat. */
const PF_KTHREAD = 0x20_0000;

/**
 * F_OFD_GETLK, the first fcntl command for open file description locks. The commands for
 * process-owned (POSIX) locks have lower numbers.
 */
const FIRST_OFD_COMMAND = 36;

/** The numbers of fchmodat2, setxattrat and removexattrat, which are equal on all architectures. */
const NEW_CHANGES = [452, 463, 466];
/**
 * The numbers of system calls. `changes` has the forms of setxattr, removexattr, unlink, link,
 * rename, chmod, chown and utime that take a path. `opens` maps open and openat to the index of
 * their flags argument.
 */
const CALLS = Deno.build.arch === "aarch64"
  ? {
    changes: [5, 6, 14, 15, 35, 37, 38, 276, 53, 54, 88].concat(NEW_CHANGES),
    truncate: 45,
    fcntl: 25,
    opens: new Map([[56, 2]]),
  }
  : {
    changes: [188, 189, 197, 198, 87, 263, 86, 265, 82, 264, 316, 90, 268, 92, 94, 260]
      .concat(132, 235, 261, 280, NEW_CHANGES),
    truncate: 76,
    fcntl: 72,
    opens: new Map([[2, 1], [257, 2]]),
  };

/** Derives a thread's fate from the text of /proc/TID/status. Returns null if it is exiting. */
export function fateIn(status: string): Fate | null {
  const set = (name: string): bigint =>
    BigInt(`0x${new RegExp(`^${name}:\\s*(\\w+)`, "m").exec(status)?.[1] ?? 0}`);
  const ignored = set("SigIgn"), caught = set("SigCgt");
  const due = (set("SigPnd") | set("ShdPnd")) & ~set("SigBlk") & ~ignored;
  if ((due & ~caught & ~HARMLESS) !== 0n) return "dying";
  // A thread without memory (no VmSize) is exiting, unless it is a kernel thread. A kernel thread
  // is recognized by ignoring SIGSTOP, which no other thread can do.
  if (status !== "" && !/^VmSize:/m.test(status) && (ignored & STOP) === 0n) return null;
  return (due & ENDING) !== 0n ? "asked to end" : "lives";
}

/**
 * Returns the thread's name, or null if the thread has ended or is hidden from us. The name can be
 * read synchronously, because reading it takes no reference to the thread's memory, whereas reading
 * the status does.
 */
export function threadName(thread: number): string | null {
  try {
    return Deno.readTextFileSync(`/proc/${thread}/comm`).trimEnd();
  } catch {
    return null;
  }
}

/**
 * Yields the threads of the process to which `thread` belongs, the main thread first. Yields none
 * if `thread` has ended.
 */
function* threadsOf(thread: number): Generator<number> {
  try {
    for (const { name } of Deno.readDirSync(`/proc/${thread}/task`)) yield Number(name);
  } catch {
    // It has ended, or is hidden from us.
  }
}

/** Lists a thread's directory in /proc. Returns [] if the thread has ended, and null if hidden. */
function namesIn(dir: string): string[] | null {
  try {
    return Array.from(Deno.readDirSync(dir), ({ name }) => name);
  } catch (e) {
    return e instanceof Deno.errors.NotFound ? [] : null;
  }
}

/** /proc/loadavg stays open, because the mount may read it for every direct READ. */
let loadAverageFd = -1;
const loadAverage = new Uint8Array(128);

export class ProcThreads implements CallerThreads {
  /** `device` is the mount's MAJOR:MINOR. */
  constructor(private readonly calls: BlockingCalls, private readonly device: string) {}

  processOf(thread: number): number {
    const [leader = 0] = threadsOf(thread);
    return leader;
  }

  async fateOf(thread: number, process: number): Promise<Fate> {
    const own = await this.#fateOfThread(thread);
    if (own !== null || process === 0) return own ?? "lives";
    for (const other of [...threadsOf(process)]) {
      const fate = await this.#fateOfThread(other);
      if (fate !== null) return fate;
    }
    return "dying";
  }

  async #fateOfThread(thread: number): Promise<Fate | null> {
    const status = await this.#read(`/proc/${thread}/status`);
    return status === null ? null : fateIn(status);
  }

  async activityOf(thread: number): Promise<Activity> {
    if (thread === 0) return "unknown";
    const place = await this.#read(`/proc/${thread}/wchan`);
    if (AWAITING_REPLY.test(place ?? "")) return "awaits reply";
    if (place !== "" && place !== "0") {
      // On some architectures wchan names the scheduler. The stack is reliable, but needs root.
      const stack = await this.#read(`/proc/${thread}/stack`) ?? "";
      return AWAITING_REPLY.test(stack) ? "awaits reply" : "other";
    }
    const status = await this.#read(`/proc/${thread}/status`) ?? "State: X";
    const state = /^State:\s*(\S)/m.exec(status)?.[1] ?? "S";
    return state === "R" ? "runs" : "SD".includes(state) ? "unknown" : "other";
  }

  async purposeOf(thread: number): Promise<Purpose> {
    const line = await this.#read(`/proc/${thread}/syscall`) ?? "";
    if (line.startsWith("running")) return { call: "unsettled" };
    const [nr, ...args] = line.split(" ");
    if (Number(nr) === CALLS.truncate) return { call: "truncate" };
    if (Number(nr) === CALLS.fcntl) {
      const command = Number(BigInt(args[1]) & 0xffff_ffffn);
      return { call: command < FIRST_OFD_COMMAND ? "process lock" : "description lock" };
    }
    const at = CALLS.opens.get(Number(nr));
    if (at !== undefined) return { call: "open", flags: Number(BigInt(args[at]) & 0x7fff_ffffn) };
    return { call: CALLS.changes.includes(Number(nr)) ? "change" : "other" };
  }

  async readCallOf(thread: number): Promise<ReadCall | "unsettled" | null> {
    const line = await this.#read(`/proc/${thread}/syscall`) ?? "";
    if (line.startsWith("running")) return "unsettled";
    const call = readArgumentsIn(line);
    if (call === null) return null;
    const file = await cachedStatus(this.calls, `/proc/${thread}/fd/${call.fd}`);
    if (file?.device !== this.device) return null;
    const info = await this.#read(`/proc/${thread}/fdinfo/${call.fd}`) ?? "";
    const flags = parseInt(/^flags:\s*(\d+)/m.exec(info)?.[1] ?? "", 8);
    // A call without an offset reads at the descriptor's position. That position is still the start
    // of the read, because it moves only when the call returns.
    const offset = call.offset ?? Number(/^pos:\s*(\d+)/m.exec(info)?.[1]);
    return Number.isNaN(offset + flags) ? null : { ...call, offset, flags, ino: file.ino };
  }

  newestPid(): number | null {
    if (loadAverageFd < 0) {
      loadAverageFd = libc.open(cString("/proc/loadavg"), O_RDONLY | O_CLOEXEC, 0);
    }
    const length = libc.pread(loadAverageFd, loadAverage, loadAverage.length, 0n);
    if (length <= 0) return null;
    return Number(String.fromCharCode(...loadAverage.subarray(0, length)).split(" ")[4]) || null;
  }

  async sharedMappingsOf(thread: number): Promise<AddressRange[]> {
    return sharedMappingsIn(await this.#read(`/proc/${thread}/maps`) ?? "", this.#hexDevice);
  }

  /** The mount's device number as /proc/locks and /proc/PID/maps spell it. */
  get #hexDevice(): string {
    return this.device.split(":").map((n) => Number(n).toString(16).padStart(2, "0")).join(":");
  }

  async nfsServerOf(thread: number): Promise<NfsServer | null> {
    if (threadName(thread) !== "nfsd") {
      return isGanesha(thread) ? "ganesha" : null;
    }
    const flags = Number((await this.#read(`/proc/${thread}/stat`))?.split(" ")[8]);
    return (flags & PF_KTHREAD) !== 0 ? "kernel" : null;
  }

  async isLocked(ino: number): Promise<boolean> {
    return (await this.#read("/proc/locks") ?? "").includes(` ${this.#hexDevice}:${ino} `);
  }

  /**
   * Looks for the inode in /proc's fdinfo files, since reading those never calls the filesystem.
   * Before Linux 5.14 they lack inode numbers, and any open descriptor then counts as a match.
   */
  async hasOpen(process: number, ino: number): Promise<boolean> {
    const threads = namesIn(`/proc/${process}/task`);
    if (threads === null) return true;
    // Check every thread, because an exiting thread shows no descriptors, and because a thread can
    // have a descriptor table of its own.
    for (const thread of threads) {
      const dir = `/proc/${process}/task/${thread}/fdinfo`, names = namesIn(dir);
      if (names === null) return true;
      for (const name of names) {
        const info = await this.#read(`${dir}/${name}`);
        if (info === null) continue;
        if (!info.includes("\nino:") || info.includes(`\nino:\t${ino}\n`)) return true;
      }
    }
    return false;
  }

  /** Returns the file's text, null if the thread has ended, or "" if the file cannot be read. */
  async #read(path: string): Promise<string | null> {
    const failed = (code: number) => code === ENOENT || code === ESRCH ? null : "";
    const fd = libc.open(cString(path), O_RDONLY | O_CLOEXEC, 0);
    if (fd < 0) return failed(errno());
    const buffer = new Uint8Array(4096), decoder = new TextDecoder();
    try {
      for (let text = "";;) {
        const n = await this.calls.call(SYS.read, [fd, buffer, buffer.length]);
        if (n <= 0) return n === 0 ? text : failed(-n);
        text += decoder.decode(buffer.subarray(0, n));
      }
    } finally {
      closeFd(fd);
    }
  }
}

function isGanesha(thread: number): boolean {
  const [leader = 0] = threadsOf(thread);
  return threadName(leader) === "ganesha.nfsd";
}

/** How long a result is cached. Thread ids are reused, so this must be short. */
const ANSWER_MS = 1000;

/**
 * Returns a function that recognizes the threads of the NFS server Ganesha. The function caches its
 * results, so that it is cheap enough to call at each open.
 */
export function ganeshaThreads(): (thread: number) => boolean {
  const known = new Map<number, boolean>();
  let since = 0;
  return (thread) => {
    if (performance.now() - since > ANSWER_MS) {
      known.clear();
      since = performance.now();
    }
    if (!known.has(thread)) known.set(thread, isGanesha(thread));
    return known.get(thread)!;
  };
}
