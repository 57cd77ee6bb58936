/**
 * Serves a `ReadOnlyTree` through FUSE, on the runtime's event loop. The mount must be read-only,
 * so that the kernel refuses all changes itself.
 *
 * Invariants:
 * - Nothing is kept for a node, so FORGET has nothing to do, and memory does not grow with the
 *   kernel's caches.
 * - The kernel caches no name of a directory that has a guard, since it shares its cache among users.
 * - A caller that is being killed gets its answer at once if it waits to open, read or seek in a
 *   file, or to read a listing. LOOKUP, OPENDIR and READLINK run to their end.
 */

import { setImmediate, setTimeout } from "node:timers/promises";
import { setI64, setU64 } from "../../format/bytes.ts";
import { SM_SIZE } from "../../format/constants.ts";
import { EACCES, EINVAL, ENODATA, ENOENT, ENXIO } from "../../format/errno.ts";
import { Inode } from "../../format/items.ts";
import { decodeRdev, S_IFLNK, S_IFMT } from "../../format/linux.ts";
import { bytesOfText, textOfBytes } from "../../format/text.ts";
import type { NodeAttributes, NodeTime, ReadOnlyTree, TreeFile } from "../io/read_only_tree.ts";
import { fateIn } from "../sys/caller_threads.ts";
import { RuntimeWatcher } from "../sys/runtime_watch.ts";
import * as abi from "./abi.ts";
import { putSized } from "./attr_handlers.ts";
import type { HandlerTable } from "./handler.ts";
import { answerInit, newestKernel } from "./init.ts";
import { type FuseRequest, OUT_BYTES } from "./request.ts";
import { type Answer, FuseSession, NO_ANSWER, type SessionOptions } from "./session.ts";
import { TreeListing } from "./tree_listing.ts";

/** How long the kernel may cache a name in the root directory. */
const ROOT_NAME_SEC = 1,
  /** The same for any other directory. A new guard takes effect within this time. */
  NAME_SEC = 60;
/** How often we check whether an interrupted caller is being killed. */
const LOOK_MS = 200;
const SEEK_DATA = 3, SEEK_HOLE = 4;
const NAME_MAX = 255;
/**
 * The features that we accept. ASYNC_DIO is left out because its callers cannot be killed until
 * their reads end. EXPORT_SUPPORT is left out because the nodes are not exported.
 */
const TAKEN = { minor: abi.KERNEL_MINOR, flags: ~(abi.ASYNC_DIO | abi.EXPORT_SUPPORT), flags2: 0 };

const inode = new Inode(new DataView(new ArrayBuffer(Inode.SIZE)));

function putTime(at: number, [sec, nsec]: NodeTime): void {
  setI64(inode.v, at, Math.max(Number.MIN_SAFE_INTEGER, Math.min(Number.MAX_SAFE_INTEGER, sec)));
  inode.v.setUint32(at + 8, nsec, true);
}

/** Converts attributes for the encoders of abi.ts. The result is valid until the next call. */
function inodeOf(from: NodeAttributes): Inode {
  // Add 1 for a symbolic link, because an `Inode`'s size includes the NUL after the target.
  const size = (from.mode & S_IFMT) === S_IFLNK ? from.size + 1 : from.size;
  if (Number.isSafeInteger(size)) inode.size = size;
  else inode.sizeBig = BigInt(size);
  inode.onlineBlocks = Math.ceil(from.dataBytes / SM_SIZE);
  inode.mode = from.mode;
  inode.nlink = from.nlink;
  inode.uid = from.uid;
  inode.gid = from.gid;
  inode.rdev = decodeRdev(from.rdev);
  putTime(Inode.ATIME, from.atime);
  putTime(Inode.MTIME, from.mtime);
  putTime(Inode.CTIME, from.ctime);
  putTime(Inode.CRTIME, from.crtime);
  return inode;
}

/** Returns a thread's supplementary groups, which a request does not carry. None if it is hidden. */
async function groupsOf(pid: number): Promise<number[]> {
  const status = await Deno.readTextFile(`/proc/${pid}/status`).catch(() => "");
  return /^Groups:(.*)/m.exec(status)?.[1].match(/\d+/g)?.map(Number) ?? [];
}

class Handlers {
  readonly table: HandlerTable = [];
  /**
   * The generation of all nodes. It is random, so that an NFS handle from an earlier mount matches
   * no node of this one.
   */
  readonly #generation = crypto.getRandomValues(new Uint32Array(1))[0];
  readonly #listings = new Map<number, TreeListing>();
  readonly #files = new Map<number, TreeFile>();
  #lastHandle = 0;

  constructor(private readonly tree: ReadOnlyTree) {
    const { table } = this;
    table[abi.INIT] = (req) => answerInit(req, true, newestKernel(), TAKEN, true);
    table[abi.FORGET] = table[abi.BATCH_FORGET] = () => NO_ANSWER;
    table[abi.STATFS] = ({ out }) => {
      const none = { blocks: 0, bfree: 0, bavail: 0, files: 0, ffree: 0 };
      return abi.putStatfs(out.view, 0, { ...none, bsize: SM_SIZE, namelen: NAME_MAX });
    };
    this.#addInodes();
    this.#addDirectories();
    this.#addFiles();
  }

  #addInodes(): void {
    const { table, tree } = this;
    table[abi.GETATTR] = ({ out, node }) =>
      abi.putAttrOut(out.view, 0, node, inodeOf(tree.attributes(node)));
    table[abi.STATX] = ({ out, node }) =>
      abi.putStatx(out.view, 0, node, inodeOf(tree.attributes(node)));
    table[abi.READLINK] = async (req) => {
      const target = bytesOfText(await tree.readLink(req.node));
      req.out.bytes.set(target);
      return target.length;
    };
    table[abi.GETXATTR] = (req) => {
      const value = tree.xattrs(req.node).get(textOfBytes(req.name(8)));
      return value === undefined ? -ENODATA : putSized(req, req.u32(0), bytesOfText(value));
    };
    table[abi.LISTXATTR] = (req) => {
      // Hide the names of `trusted.` attributes from ordinary users. The kernel hides only their
      // values.
      const names = [...tree.xattrs(req.node).keys()]
        .filter((name) => req.uid === 0 || !name.startsWith("trusted."));
      return putSized(req, req.u32(0), bytesOfText(names.map((name) => `${name}\0`).join("")));
    };
  }

  #addDirectories(): void {
    const { table, tree } = this;
    const lookup = (req: FuseRequest, name: string) => {
      const found = tree.lookup(req.node, name);
      const answer = (child: NodeAttributes | null) =>
        child === null ? -ENOENT : this.#putEntry(req, 0, child, this.#nameSecIn(req.node));
      return found instanceof Promise ? found.then(answer) : answer(found);
    };
    table[abi.LOOKUP] = (req) => {
      const name = textOfBytes(req.name(0));
      if (req.uid === 0) return lookup(req, name);
      return this.#admits(req, "search").then((may) => may ? lookup(req, name) : -EACCES);
    };
    table[abi.OPENDIR] = async (req) =>
      req.uid === 0 || await this.#admits(req, "list")
        ? this.#putOpen(req, this.#listings, new TreeListing(await tree.list(req.node)), 0)
        : -EACCES;
    table[abi.READDIR] = table[abi.READDIRPLUS] = (req) =>
      this.#putListing(req, this.#listings.get(req.u64(0))!, req.position(8), req.u32(16));
    table[abi.RELEASEDIR] = (req) => {
      this.#listings.delete(req.u64(0));
      return 0;
    };
  }

  async #admits({ node, uid, gid, pid }: FuseRequest, wanted: "search" | "list"): Promise<boolean> {
    await this.tree.refresh();
    const guard = this.tree.guardOf(node);
    return guard === null || guard({ uid, gids: [gid, ...await groupsOf(pid)] }, wanted);
  }

  async #mayOpen({ node, uid, gid, pid }: FuseRequest): Promise<boolean> {
    await this.tree.refresh();
    return this.tree.mayOpen(node, { uid, gids: [gid, ...await groupsOf(pid)] });
  }

  #nameSecIn(dir: number): number {
    return dir === abi.ROOT_NODE ? ROOT_NAME_SEC : this.tree.guardOf(dir) === null ? NAME_SEC : 0;
  }

  #addFiles(): void {
    const { table, tree } = this;
    table[abi.OPEN] = async (req) => {
      if (req.uid !== 0 && !await req.cancel.unless(this.#mayOpen(req))) return -EACCES;
      const file = await req.cancel.unless(tree.open(req.node, req.uid));
      return this.#putOpen(req, this.#files, file, abi.FOPEN_KEEP_CACHE);
    };
    table[abi.READ] = async (req) => {
      const reading = this.#files.get(req.u64(0))!.read(req.u64(8), req.u32(16));
      req.parts.add(await req.cancel.unless(reading));
      return 0;
    };
    table[abi.LSEEK] = async (req) => {
      const file = this.#files.get(req.u64(0))!, whence = req.u32(16);
      if (whence !== SEEK_DATA && whence !== SEEK_HOLE) return -EINVAL;
      const seeking = file.seek(req.position(8), whence === SEEK_DATA ? "data" : "hole");
      const found = await req.cancel.unless(seeking);
      if (found === null) return -ENXIO;
      req.out.view.setBigUint64(0, BigInt(found), true);
      return abi.LSEEK_OUT;
    };
    table[abi.RELEASE] = (req) => {
      this.#files.delete(req.u64(0));
      return 0;
    };
  }

  #putOpen<T>(req: FuseRequest, handles: Map<number, T>, opened: T, flags: number): number {
    const handle = ++this.#lastHandle;
    handles.set(handle, opened);
    req.undo = () => handles.delete(handle);
    return abi.putOpen(req.out.view, 0, handle, flags);
  }

  #putEntry(
    { out: { view } }: FuseRequest,
    at: number,
    child: NodeAttributes,
    nameSec: number,
  ): number {
    const length = abi.putEntry(view, at, child.node, inodeOf(child));
    setU64(view, at + 8, this.#generation);
    setU64(view, at + 16, nameSec);
    return length;
  }

  #putListing(req: FuseRequest, listing: TreeListing, position: number, size: number): Answer {
    const entries = listing.entriesAt(position);
    if (entries === null) {
      return req.cancel.unless(setImmediate())
        .then(() => this.#putListing(req, listing, position, size));
    }
    const { view, bytes } = req.out, room = Math.min(size, OUT_BYTES);
    const lead = abi.direntLead(req.opcode), nameSec = this.#nameSecIn(req.node);
    let at = 0;
    for (const { name: text, node, mode, attributes } of entries) {
      const name = bytesOfText(text), type = (mode & S_IFMT) >> 12;
      if (at + lead + abi.align8(abi.DIRENT + name.length) > room) break;
      if (lead > 0 && attributes !== undefined) this.#putEntry(req, at, attributes, nameSec);
      else bytes.fill(0, at, at + lead);
      at += lead;
      at += abi.putDirent(view, bytes, at, node, ++position, type, name, 0, name.length);
    }
    return at;
  }
}

/**
 * Cancels an interrupted request if its caller is being killed or asked to end. The kernel reports
 * a caller's first signal without saying which it is, and cannot restart a call that we fail. So
 * other signals must not end a wait. waiting_callers.ts does the same for a volume.
 */
async function cancelIfEnding(session: FuseSession, { pid, unique }: FuseRequest): Promise<void> {
  while (session.parked(unique) !== undefined) {
    // If we cannot see the thread, we must assume that the signal is fatal.
    const fate = await Deno.readTextFile(`/proc/${pid}/status`).then(fateIn, () => null);
    if (fate !== "lives") return session.parked(unique)?.cancel.cancel();
    await setTimeout(LOOK_MS);
  }
}

/** Begins to serve the mount whose descriptor is `fd`. */
export function serveReadOnly(
  fd: number,
  tree: ReadOnlyTree,
  options: Pick<SessionOptions, "log" | "onEnd">,
): FuseSession {
  const watcher = new RuntimeWatcher(() => session.parkedCount > 0);
  const session: FuseSession = new FuseSession(watcher, fd, {
    ...options,
    handlers: new Handlers(tree).table,
    onInterrupt: (req) => void cancelIfEnding(session, req),
  });
  return session;
}
