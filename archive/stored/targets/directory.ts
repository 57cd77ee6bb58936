/**
 * A target that stores its objects as files in a directory, either local or on a file server. To
 * store an object, it writes a file below `.incoming`, syncs the file, renames it without replacing
 * anything, and syncs the directories above it.
 *
 * Invariants:
 * - Only `prepare` creates the root directory. A missing root may mean that its filesystem is not
 *   mounted.
 * - Only `prepare`, or storing a label, may make the first write in a root. A root without labels
 *   may be a mount point with nothing mounted on it, or a new disk that replaces a failed one.
 *   Running jobs must leave such a root empty.
 * - No call blocks the event loop, and the target never occupies more than its share of the
 *   runtime's threads. So a hanging server cannot hold up the calls on other filesystems.
 * - A folder that hangs alone, as on one branch of a pool, leaves the other folders in use.
 */

import { statfs } from "node:fs/promises";
import { basename, dirname } from "node:path";
import {
  EACCES,
  EBADMSG,
  EDQUOT,
  EEXIST,
  EFBIG,
  EINVAL,
  EIO,
  EISDIR,
  ELOOP,
  ENODATA,
  ENOENT,
  ENOSPC,
  ENOSYS,
  ENOTDIR,
  EOPNOTSUPP,
  EPERM,
  EROFS,
  ESTALE,
  EUCLEAN,
  EXDEV,
} from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { alignedBuffer } from "../../../fs/live/buffers.ts";
import { cString, O_NONBLOCK, O_RDONLY } from "../../../fs/sys/libc.ts";
import { PAGE } from "../../../fs/sys/memory.ts";
import { rethrowIfFatal, TargetError } from "../../base/errors.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import { type CallBytes, DirectoryDraft, type IncomingFile } from "./directory_draft.ts";
import { PackFolders } from "./directory_folders.ts";
import { type WatchedDirectory, watchedDirectory } from "./directory_liveness.ts";
import { CREATE_NEW, DiskFile, errnoOfCall, reasonOfCall } from "./disk_file.ts";
import { checkedKey, isKey } from "../../base/keys.ts";
import { abandonIncomingName, isAbandoned, takeIncomingName } from "./incoming_names.ts";
import { probeKey, proveTarget } from "./probe.ts";
import { ScopedReader } from "./scope.ts";
import { type Liveness, type LivenessOptions, SilenceError } from "../../base/liveness.ts";
import { KeyedSlots } from "../../base/keyed_slots.ts";
import { slowestMs } from "../../base/slowest.ts";
import type { ByteSource, Draft, ReadOptions, RemovableTarget } from "../../base/target.ts";

const CHUNK = 4 << 20;
/**
 * A read of a range up to this size gets a buffer of its own size, unless the read is `uncached`.
 * Many small reads run at once, and allocating a pair of 4 MiB buffers for each would cost more
 * than the read.
 */
const SMALL_READ = 1 << 20;
/**
 * How many buffer pairs are kept for reuse: one for each concurrent read of the catalog. Allocating
 * a pair costs more than reading the head of a restore point.
 */
const SPARE_PAIRS = 8;
const INCOMING = ".incoming", LABELS = "labels/";
const OF_ONE_PACK = /^(packs|manifests)\/[0-9a-f]{2}\/[0-9a-f]{10}[\w.]*$/;
const SWEEP_MS = 60_000;
/**
 * The runtime has 32 threads for blocking calls. The directory targets of a configuration share this
 * many, and need one more each for their probes. The rest is left for the spool and for name lookups.
 */
const SHARED_THREADS = 20;
/** The fraction of a target's threads that the calls in one folder may occupy. */
const FOLDER_SHARE = 3 / 4;
/**
 * The longest time for which a call that transfers data outlasts the server's silence. A probe can be
 * queued behind a few megabytes of that data, but not behind all of it.
 */
const MOST_GRACE_MS = slowestMs(2 * CHUNK);
const AT_FDCWD = -100, RENAME_NOREPLACE = 1;

const OTHER_FILESYSTEM = "set directory to a place on another filesystem, or serve this one by S3";
const FULL = "make room there, or run `scoutfs archive reclaim`";
const FORBIDDEN = "root must be allowed to use directory (NFS: root_squash)";
/** The advice that an error message gives for each errno. */
const ADVICE: Readonly<Record<number, string>> = {
  [ENOENT]: "is it mounted? Check directory; `scoutfs archive init` creates a new one",
  [ENOTDIR]: "directory must name a directory",
  [EACCES]: FORBIDDEN,
  [EPERM]: FORBIDDEN,
  [EROFS]: "mount it for writing, or change directory",
  [ENOSPC]: FULL,
  [EDQUOT]: FULL,
  [EFBIG]: "set pack_size to less than the largest file of that filesystem",
  [ESTALE]: "if all files fail so, mount the filesystem again",
  [EUCLEAN]: "check that filesystem",
};
/** The errors that indicate bad blocks or a bad inode. */
const OF_LOST_BYTES = [EIO, EBADMSG, EUCLEAN, ENODATA];
/** The errors that a single file can give while the rest of its filesystem works. */
const OF_A_FILE = [...OF_LOST_BYTES, ESTALE, EACCES, EPERM, EISDIR, ELOOP];
/**
 * The errors of `link` on filesystems without hard links. rclone and other FUSE mounts return EIO.
 */
const NO_LINKS = [EPERM, EOPNOTSUPP, ENOSYS, EINVAL, EXDEV, EIO];

/** A failed system call on the target. `callErrno` is 0 if the call has got no reply. */
class CallError extends TargetError {
  constructor(target: string, message: string, readonly callErrno: number) {
    super(target, "unavailable", message, callErrno === 0);
  }
}

/** The filesystem cannot serve as a target. The message explains why, which an errno could not. */
class Unsuitable extends Error {}

function explained(e: unknown): string {
  if (e instanceof Unsuitable) return e.message;
  const advice = ADVICE[errnoOfCall(e)];
  return advice === undefined ? reasonOfCall(e) : `${reasonOfCall(e)}; ${advice}`;
}

const { symbols: { renameat2 } } = Deno.dlopen("libc.so.6", {
  renameat2: {
    parameters: ["i32", "buffer", "i32", "buffer", "u32"],
    result: "i32",
    nonblocking: true,
    optional: true,
  },
});

/**
 * Gives the file `from` the name `to` without replacing an existing file. It tries
 * `RENAME_NOREPLACE`, and then a hard link. Both ways are needed, because NFS lacks that kind of
 * rename, and SMB may lack hard links.
 */
async function giveName(from: string, to: string): Promise<void> {
  const result = await renameat2?.(
    AT_FDCWD,
    cString(from),
    AT_FDCWD,
    cString(to),
    RENAME_NOREPLACE,
  );
  if (result === 0) return;
  await Deno.link(from, to).catch(async (e) => {
    if (!NO_LINKS.includes(errnoOfCall(e))) throw e;
    // The rename may have failed only because the name exists. If so, report EEXIST.
    if (await Deno.lstat(to).catch(except(ENOENT)) !== null) throw new FsError(EEXIST);
    const why = "the filesystem allows neither a hard link nor a rename that does not replace";
    const unless = errnoOfCall(e) === EIO ? "unless it is failing, " : "";
    throw new Unsuitable(`${why} (${reasonOfCall(e)}); ${unless}${OTHER_FILESYSTEM}`);
  });
}

/**
 * Returns a `catch` handler that turns the expected `errno` into null, and rethrows all other
 * errors.
 */
const except = (errno: number) => (e: unknown): null => {
  if (errnoOfCall(e) !== errno) throw e;
  return null;
};

/**
 * Prevents an unhandled rejection for a call that the caller awaits only later. If the caller fails
 * first, it does not await the call at all.
 */
function ahead<T>(call: Promise<T>): Promise<T> {
  call.catch(() => {});
  return call;
}

async function syncDirectory(path: string): Promise<void> {
  using directory = await DiskFile.open(path, O_RDONLY);
  // A file server that commits each directory change by itself may not support `fsync` on
  // directories.
  await directory.sync().catch(except(EINVAL));
}

async function makeRoot(path: string): Promise<void> {
  if (await Deno.stat(path).catch(except(ENOENT)) !== null) return;
  await makeRoot(dirname(path));
  await Deno.mkdir(path, { mode: 0o700 });
  await syncDirectory(dirname(path));
}

const entriesOf = (path: string) => Array.fromAsync(Deno.readDir(path));

interface CallOptions extends CallBytes {
  /**
   * The file that the call counts for, if it is not the call's own path. While the call is overdue,
   * that file is silent, and with a second such file its folder is (base/liveness.ts).
   */
  readonly scope?: string;
}

/** Returns the scope of a call that acts on the contents of `folder`. */
const inside = (folder: string): string => `${folder}/.`;

export interface DirectoryOptions extends Pick<LivenessOptions, "onLateProbe"> {
  /** The number of directory targets in the configuration. */
  readonly directories?: number;
  /** The time after which a call is given up, even if the filesystem answers other calls. */
  readonly deadlineMs?: number;
}

export class DirectoryTarget implements RemovableTarget {
  readonly isCold = false;
  readonly readCost = "request";
  /** Buffer pairs for reuse. One buffer of a pair is in I/O while the caller uses the other. */
  readonly #sparePairs: Uint8Array[][] = [];
  readonly #reader = new ScopedReader({
    hasCache: true,
    read: (key, options) => this.#read(key, options),
    sizeOf: (key) => this.#sizeOf(key),
    firstKeys: (prefix, count) => this.#firstKeys(prefix, count),
    mayBeOfObject: (e) => e instanceof CallError && OF_A_FILE.includes(e.callErrno),
    isLoss: (e) => e instanceof CallError && OF_LOST_BYTES.includes(e.callErrno),
  });
  readonly #folders = new PackFolders();
  readonly #watched: WatchedDirectory;
  readonly #threadCount: number;
  /** Each mount of the directory has its own threads, since those of a detached mount are lost. */
  readonly #threads = new WeakMap<Liveness, KeyedSlots<string>>();
  readonly #deadlineMs: number;
  readonly #stopListening: () => void;
  #sweptAt = -Infinity;

  constructor(
    readonly name: string,
    private readonly root: string,
    { directories = 1, deadlineMs = 60_000, onLateProbe = () => {} }: DirectoryOptions = {},
  ) {
    this.#deadlineMs = deadlineMs;
    this.#threadCount = Math.max(1, Math.floor(SHARED_THREADS / directories) - 1);
    const { listeners } = this.#watched = watchedDirectory(root, deadlineMs);
    listeners.add(onLateProbe);
    this.#stopListening = () => listeners.delete(onLateProbe);
  }

  get liveness(): Liveness {
    return this.#watched.liveness;
  }

  async prepare(): Promise<void> {
    await this.#call("create", this.root, makeRoot);
    await this.#makeDirectories(`${INCOMING}/`);
    await proveTarget(this, probeKey(), `it overwrites files; ${OTHER_FILESYSTEM}`);
  }

  async store(key: string, source: ByteSource): Promise<void> {
    const path = this.#pathOf(key), incoming = await this.#beginIncoming(path);
    try {
      await this.#fill(incoming, source);
      await incoming.publish(key);
    } finally {
      await incoming.discard();
    }
  }

  async beginDraft(roomBytes: number): Promise<Draft | null> {
    const draft = await this.#beginDraft(roomBytes).catch(rethrowIfFatal);
    return draft instanceof FsError ? null : draft;
  }

  async #beginDraft(roomBytes: number): Promise<Draft | null> {
    await this.#sweep();
    const { bavail, bsize } = await this.#call("read", this.root, (path) => statfs(path));
    if (bavail * bsize < roomBytes) return null;
    const incoming = await this.#beginIncoming(`${this.root}/${INCOMING}`);
    const draft = new DirectoryDraft(incoming);
    if (await draft.canRewrite()) return draft;
    await draft.discard();
    return null;
  }

  /**
   * Creates a temporary file below `.incoming`. Error messages name `path` rather than that file.
   */
  async #beginIncoming(path: string): Promise<IncomingFile> {
    const labels = `${this.root}/${LABELS}`;
    if (await this.#find(`${this.root}/${INCOMING}`, Deno.stat, "write to") === null) {
      if (!path.startsWith(labels)) await this.#call("read", labels, Deno.stat);
      await this.#makeDirectories(`${INCOMING}/`);
    }
    if (performance.now() - this.#sweptAt >= SWEEP_MS) await this.#sweep();
    const name = takeIncomingName(), temporary = `${this.root}/${INCOMING}/${name}`;
    const open = () => DiskFile.open(temporary, CREATE_NEW);
    const scope = this.#incomingScope;
    const file = await this.#call("write", path, open, { scope }).catch((e) => {
      abandonIncomingName(name);
      throw e;
    });
    return {
      file,
      call: (work, bytes) => this.#call("write", path, work, { ...bytes, scope }),
      publish: (key) => this.#publish(temporary, key),
      discard: async () => {
        this.#close(file, scope);
        abandonIncomingName(name);
        // If the file cannot be removed now, `#sweep` removes it later.
        await this.#remove(temporary).catch(() => {});
      },
    };
  }

  /**
   * The path under which `Liveness` tracks the calls on all new files. Once one of these calls is
   * overdue, the others fail at once, so a target whose writes hang causes only one timeout.
   */
  get #incomingScope(): string {
    return inside(`${this.root}/${INCOMING}`);
  }

  async #publish(temporary: string, key: string): Promise<void> {
    const path = this.#pathOf(key);
    await this.#makeDirectories(key);
    const rename = () => giveName(temporary, path).catch(except(EEXIST));
    const named = await this.#call("write", path, rename);
    // Sync even if the object already existed, because the process that stored it may have died
    // before its sync.
    await this.sync(key);
    if (named === null) throw new TargetError(this.name, "exists", `${path} exists already`);
  }

  /** Syncs only the directories, because a file is synced before it gets its final name. */
  async sync(key: string): Promise<void> {
    for (const directory of this.#directoriesTo(key).reverse()) {
      await this.#call("sync", directory, syncDirectory, { scope: inside(directory) });
    }
  }

  async #fill({ file, call }: IncomingFile, source: ByteSource): Promise<void> {
    const pair = this.#takePair();
    let writing = Promise.resolve();
    for (let at = 0; at < source.size; pair.reverse()) {
      const left = source.size - at, offset = at;
      const chunk = pair[0].subarray(0, Math.min(CHUNK, left - left % PAGE || left));
      await source.read(chunk, offset);
      await writing;
      // Direct I/O does not fill the host's page cache, and leaves little for `fsync` to wait for.
      file.setDirect(chunk.length % PAGE === 0);
      writing = ahead(call(() => file.write(chunk, offset), { moved: chunk.length }));
      at += chunk.length;
    }
    await writing;
    this.#keepPair(pair);
    await call(() => file.sync().then(() => file.close()), { unsynced: source.size });
  }

  /** Returns the directories on the path to `key`, beginning with the root. */
  #directoriesTo(key: string): string[] {
    return key.split("/").map((_, i, names) => [this.root, ...names.slice(0, i)].join("/"));
  }

  async #makeDirectories(key: string): Promise<void> {
    const paths = this.#directoriesTo(key);
    for (let i = 1; i < paths.length; i++) {
      const make = () => Deno.mkdir(paths[i], { mode: 0o700 }).catch(except(EEXIST));
      await this.#call("write to", paths[i - 1], make, { scope: inside(paths[i]) });
    }
  }

  /** Removes the half-written files that crashes and outages have left in `.incoming`. */
  async #sweep(): Promise<void> {
    this.#sweptAt = performance.now();
    const incoming = `${this.root}/${INCOMING}`, folder = await this.#find(incoming, Deno.stat);
    if (folder === null) return;
    // A file server sets mtimes by its own clock. If that clock is behind ours, files that are
    // still being written would look old. So measure their age from the folder's mtime, which the
    // server has also set, if that is earlier than our own time.
    const before = Math.min(Date.now(), Number(folder.mtime)) - DAY_MS;
    for (const { name } of await this.#find(incoming, entriesOf, "list") ?? []) {
      // A leftover file that cannot be removed must not prevent packs from being stored.
      await this.#removeIfLeft(name, before).catch(rethrowIfFatal);
    }
  }

  async #removeIfLeft(name: string, before: number): Promise<void> {
    const path = `${this.root}/${INCOMING}/${name}`, info = await this.#find(path, Deno.lstat);
    if (info?.isFile && (isAbandoned(name) || Number(info.mtime) < before)) {
      await this.#remove(path);
    }
  }

  sizeOf(key: string): Promise<number> {
    return this.#reader.sizeOf(key);
  }

  async #sizeOf(key: string): Promise<number> {
    const path = this.#pathOf(key);
    return (await this.#find(path, Deno.stat) ?? this.#missing(path)).size;
  }

  read(key: string, options?: ReadOptions): AsyncIterable<Uint8Array> {
    return this.#reader.read(key, options);
  }

  async *#read(key: string, { range, uncached }: ReadOptions): AsyncIterable<Uint8Array> {
    const path = this.#pathOf(key), open = () => DiskFile.open(path, O_RDONLY | O_NONBLOCK);
    const file = await this.#find(path, open) ?? this.#missing(path);
    using _open = { [Symbol.dispose]: () => this.#close(file, path) };
    if (!uncached && range !== undefined && range.length <= SMALL_READ) {
      const into = new Uint8Array(range.length);
      const length = await this.#call(
        "read",
        path,
        () => file.read(into, range.offset),
        { moved: into.length },
      );
      return yield* length > 0 ? [into.subarray(0, length)] : [];
    }
    if (uncached) await this.#call("read", path, () => file.dropCache());
    const unit = file.setDirect(uncached === true) ? PAGE : 1, pair = this.#takePair();
    const start = range?.offset ?? 0, end = start + (range?.length ?? Infinity);
    // Read even a short range in several steps, so that the caller can verify the first bytes while
    // the rest is being read.
    const step = end - start <= CHUNK ? SMALL_READ : CHUNK;
    const fetch = (at: number) => {
      const into = pair.reverse()[0].subarray(
        0,
        Math.min(step, Math.ceil((end - at) / unit) * unit),
      );
      const read = async () => into.subarray(0, await file.read(into, at));
      return ahead(this.#call("read", path, read, { moved: into.length }));
    };
    let at = start - start % unit;
    for (let next: Promise<Uint8Array> | null = fetch(at); next !== null; at += step) {
      const chunk: Uint8Array = await next;
      next = chunk.length === step && at + step < end ? fetch(at + step) : null;
      const wanted = chunk.subarray(Math.max(0, start - at), end - at);
      if (wanted.length > 0) yield wanted;
    }
    this.#keepPair(pair);
  }

  /** Does nothing, because a directory has no cold objects. */
  thaw(): Promise<void> {
    return Promise.resolve();
  }

  list(prefix: string, after = ""): AsyncIterable<string> {
    return OF_ONE_PACK.test(prefix)
      ? this.#listPack(prefix, after)
      : this.#listFolder("", prefix, after);
  }

  async *#listPack(prefix: string, after: string): AsyncIterable<string> {
    const folder = dirname(prefix),
      find = (path: string) => this.#folders.find(path, basename(prefix));
    const names =
      await this.#find(`${this.root}/${folder}`, find, "read", `${this.root}/${prefix}`) ?? [];
    yield* names.map((name) => `${folder}/${name}`).filter((key) => key > after);
  }

  async #firstKeys(prefix: string, count: number): Promise<string[]> {
    const keys: string[] = [];
    for await (const key of this.list(prefix)) if (keys.push(key) === count) break;
    return keys;
  }

  async *#listFolder(folder: string, prefix: string, after: string): AsyncIterable<string> {
    const entries = await this.#find(`${this.root}/${folder}`, entriesOf);
    const keys = (entries ?? []).filter(({ name }) => isKey(name))
      .map(({ name, isDirectory }) => folder + name + (isDirectory ? "/" : ""))
      .filter((key) =>
        key.endsWith("/")
          ? key.startsWith(prefix) || prefix.startsWith(key)
          : key.startsWith(prefix) && key > after
      );
    for (const key of keys.sort()) {
      if (key.endsWith("/")) yield* this.#listFolder(key, prefix, after);
      else yield key;
    }
  }

  async remove(key: string): Promise<void> {
    const path = this.#pathOf(key);
    await this.#find(path, Deno.remove, "remove");
    // Sync even if the file was already gone, because the process that removed it may have died
    // before its sync.
    await this.#find(dirname(path), syncDirectory, "sync", path);
  }

  #pathOf(key: string): string {
    return `${this.root}/${checkedKey(this.name, key)}`;
  }

  #missing(path: string): never {
    throw new TargetError(this.name, "missing", `${path} is missing`);
  }

  /**
   * Runs `call` on `path`. Returns null if `path` does not exist, and throws if the root is missing
   * too.
   */
  async #find<T>(
    path: string,
    call: (path: string) => Promise<T>,
    verb = "read",
    scope = path,
  ): Promise<T | null> {
    const found = await this.#call(verb, path, () => call(path).catch(except(ENOENT)), { scope });
    if (found === null) await this.#call("read", this.root, Deno.stat);
    return found;
  }

  /** Removes a file below `.incoming`. */
  #remove(path: string): Promise<unknown> {
    const remove = () => Deno.remove(path).catch(except(ENOENT));
    return this.#call("remove", path, remove, { scope: this.#incomingScope });
  }

  /** Runs a filesystem call unless the server is silent, and converts its failure to a `CallError`. */
  #call<T>(
    verb: string,
    path: string,
    call: (path: string) => Promise<T>,
    { moved = 0, unsynced = 0, scope = path }: CallOptions = {},
  ): Promise<T> {
    // A call that is given up while it waits for a thread must not run later.
    const givenUp = new AbortController();
    return this.liveness.call(() => this.#inThread(scope, () => call(path), givenUp.signal), {
      path: scope,
      deadlineMs: this.#deadlineMs * (1 + Math.floor(slowestMs(unsynced) / this.#deadlineMs)),
      graceMs: Math.min(slowestMs(moved + unsynced), MOST_GRACE_MS),
      abort: (reason) => givenUp.abort(reason),
      discard: (result) => result instanceof DiskFile && this.#close(result, scope),
    }).catch((e) => {
      const [why, errno] = e instanceof SilenceError
        ? [e.message, 0]
        : [explained(e), errnoOfCall(e)];
      throw new CallError(this.name, `cannot ${verb} ${path}: ${why}`, errno);
    });
  }

  /** Closes a file in the background. That takes a thread, since it can wait for the server. */
  #close(file: DiskFile, scope: string): void {
    void this.#inThread(scope, () => file.close());
  }

  #inThread<T>(scope: string, work: () => Promise<T>, givenUp?: AbortSignal): Promise<T> {
    const { liveness } = this, count = this.#threadCount;
    if (!this.#threads.has(liveness)) {
      this.#threads.set(liveness, new KeyedSlots(Math.ceil(FOLDER_SHARE * count), count));
    }
    return this.#threads.get(liveness)!.run(dirname(scope), givenUp, work);
  }

  #takePair(): Uint8Array[] {
    return this.#sparePairs.pop() ?? [alignedBuffer(CHUNK), alignedBuffer(CHUNK)];
  }

  /**
   * Keeps a buffer pair for reuse. Never call this after a failure, because a pending call may
   * still use the pair.
   */
  #keepPair(pair: Uint8Array[]): void {
    if (this.#sparePairs.length < SPARE_PAIRS) this.#sparePairs.push(pair);
  }

  [Symbol.dispose](): void {
    this.#stopListening();
    this.#sparePairs.length = 0;
  }
}
