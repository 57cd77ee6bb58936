/**
 * A model of what the Linux kernel does in front of a FUSE mount: inodes with attributes and pages,
 * and the locks that its requests are made under. It is what decides whether a mount can deadlock
 * with its own kernel, and what its processes see.
 *
 * - Pages that a READ shall fill are locked until the answer; dropping a page waits for its lock,
 *   and for a dirty one to be written out.
 * - Before Linux 6.16 a write-out carries a copy of its page, and the page is clean at once. Only the
 *   next store to that page, a READ of it, and a call that stops the write-outs wait for the copy.
 * - A change of size, fsync, a flushing close and the punching of a hole stop the write-outs: they wait
 *   for those under way, and hold later ones back. A change of size does so until its answer.
 * - Direct writes and changes of size of one file exclude each other; so do changes of a directory.
 * - Attributes of an answer count only if none were taken back since the request was made.
 * - A file's size changes only by such attributes, by writes and short reads, and by a notification
 *   that raises it. RWF_APPEND and asynchronous reads use it without asking.
 * - Read-ahead that fails is followed by a READ of the one page that is wanted.
 * - Before Linux 6.6 direct I/O ignores the pages, and other writes go through them. Before 6.18
 *   inodes are not pruned.
 */

import { setU64 } from "../../format/bytes.ts";
import { EINVAL, ENOENT } from "../../format/errno.ts";
import { sleep } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import * as abi from "../../fs/fuse/abi.ts";
import { HIDDEN_NAME } from "../../fs/fuse/hidden_tree.ts";
import type { Refresher } from "../../fs/fuse/in_use.ts";
import { answerInit, type KernelFeatures, newestKernel } from "../../fs/fuse/init.ts";
import { offerOf } from "../../fs/fuse/kernels.ts";
import { bufferOf, FuseRequest } from "../../fs/fuse/request.ts";
import type { KernelNotifier, QueueNotifier } from "../../fs/fuse/notify.ts";
import { PROBES } from "../../fs/fuse/size_probes.ts";
import { PUNCH_MODE } from "../../fs/ops/fallocate.ts";
import type { SimReactor } from "../helpers/sim_reactor.ts";
import { Dentries } from "./dentries.ts";
import { Aborted, type Answer, FuseChannel } from "./fuse_channel.ts";
import { Threads } from "./threads.ts";

export const PAGE = 4096;
const O_RDWR = 2;
const F_WRLCK = 1, F_UNLCK = 2;
const FATTR_UID = 1 << 1;
const FATTR_SIZE = 1 << 3;

interface Page {
  /** First word of its contents; what files hold is told apart by that. */
  value: number;
  locked: boolean;
  dirty: boolean;
  /** The file ended before it, and the kernel kept an older size. Stores to it are undefined. */
  beyondEnd?: boolean;
}

/** An inode that the kernel knows. */
export class Node {
  lookups = 0;
  /** Open files, and whoever else is at it. */
  users = 0;
  size = 0;
  uid = 0;
  /** The attributes need not be asked for. */
  valid = false;
  /** Attributes of requests made before this moment do not count. */
  version = 0;
  readonly pages = new Map<number, Page>();
  /** Pages being written out. */
  writing = 0;
  /** A call has stopped the write-outs. */
  stopped = false;
  /** The pages whose copies are not yet written, also those that are held back. */
  readonly copies = new Set<number>();
  #busy = false;
  #waiters: (() => void)[] = [];

  constructor(readonly ino: number) {}

  /** Something changed that others may wait for. */
  wake(): void {
    for (const go of this.#waiters.splice(0)) go();
  }

  async until(condition: () => boolean): Promise<void> {
    while (!condition()) await new Promise<void>((go) => this.#waiters.push(go));
  }

  /** Runs `body` when no write-out is under way, and holds new ones back until it has ended. */
  async withoutWriteOuts(body: () => Promise<void>): Promise<void> {
    this.stopped = true;
    await this.until(() => this.writing === 0);
    try {
      await body();
    } finally {
      this.stopped = false;
      this.wake();
    }
  }

  /** Under the inode's own lock. */
  async exclusive<T>(body: () => Promise<T>): Promise<T> {
    await this.until(() => !this.#busy);
    this.#busy = true;
    try {
      return await body();
    } finally {
      this.#busy = false;
      this.wake();
    }
  }
}

export interface OpenFile {
  readonly node: Node;
  readonly flags: number;
  readonly direct: boolean;
  /** The upper half of its handle. */
  readonly nr: number;
  readonly flushed: boolean;
}

/** `answer` has the flags of the mount's answer to the open. */
function openFile(node: Node, flags: number, nr: number, answer: number): OpenFile {
  const flushed = (answer & abi.FOPEN_NOFLUSH) === 0;
  return { node, flags, direct: (answer & abi.FOPEN_DIRECT_IO) !== 0, nr, flushed };
}

const encoder = new TextEncoder();
const names = (fixed: number, ...all: string[]): { args: Uint8Array; view: DataView } => {
  const text = encoder.encode(all.map((n) => `${n}\0`).join(""));
  const args = new Uint8Array(fixed + text.length);
  args.set(text, fixed);
  return { args, view: new DataView(args.buffer) };
};
const fields = (bytes: number): { args: Uint8Array; view: DataView } => names(bytes);

function check(a: Answer): Answer {
  if (a.errno !== 0) throw new FsError(a.errno);
  return a;
}

/** What the mount makes of the INIT of a release. */
function featuresOf(release: string | null): KernelFeatures {
  const features = newestKernel(PAGE);
  if (release === null) return features;
  const { minor, flags, flags2 } = offerOf(release);
  const words = new Uint32Array(32);
  words.set([abi.KERNEL_MAJOR, minor, 0, flags, flags2], abi.IN_HEADER / 4);
  const req = new FuseRequest(
    bufferOf(new Uint8Array(words.buffer)),
    bufferOf(new Uint8Array(PAGE)),
  );
  req.decode(words[0] = words.byteLength);
  answerInit(req, true, features);
  return features;
}

export class Kernel implements KernelNotifier, QueueNotifier, Refresher {
  readonly channel: FuseChannel;
  readonly names: Dentries<Node>;
  readonly features: KernelFeatures;
  readonly threads = new Threads();
  readonly #nodes = new Map<number, Node>();
  readonly #copiesPages: boolean;
  #version = 1;

  constructor(private readonly host: SimReactor, release: string | null) {
    this.features = featuresOf(release);
    this.#copiesPages = release !== null;
    this.channel = new FuseChannel(host);
    this.names = new Dentries(host);
    this.#nodes.set(abi.ROOT_NODE, new Node(abi.ROOT_NODE)).get(abi.ROOT_NODE)!.users = 1;
  }

  node(ino: number): Node {
    let node = this.#nodes.get(ino);
    if (node === undefined) this.#nodes.set(ino, node = new Node(ino));
    return node;
  }

  // ---- what processes call ----

  /** Looks a name up; the inode is in use until `put`. Null when there is no such name. */
  async lookup(dir: number, name: string): Promise<Node | null> {
    const kept = this.names.kept(dir, name);
    if (kept !== null) {
      kept.users++;
      return kept;
    }
    const asked = this.#version;
    return await this.names.ask(
      dir,
      (thread, enter) =>
        this.channel.call(abi.LOOKUP, dir, names(0, name).args, (a) => {
          if (a.errno === ENOENT) return null;
          const node = this.#entry(check(a), asked);
          enter(name, node, a.view);
          return node;
        }, thread),
    );
  }

  /** As `lookup` of a name that is never kept, by a given thread. */
  lookupAs(thread: number, dir: number, name: string): Promise<Node | null> {
    const asked = this.#version;
    const found = (a: Answer) => a.errno === ENOENT ? null : this.#entry(check(a), asked);
    return this.channel.call(abi.LOOKUP, dir, names(0, name).args, found, thread);
  }

  /** An ioctl whose pointers lead into `memory`; gives its result and structure. */
  async ioctl(
    node: Node,
    cmd: number,
    input: Uint8Array,
    memory = new Uint8Array(),
  ): Promise<{ result: number; output: Uint8Array }> {
    const { args, view } = fields(abi.IOCTL_IN + input.length);
    view.setUint32(0, O_RDWR, true);
    view.setUint32(12, cmd, true);
    view.setUint32(24, input.length, true);
    view.setUint32(28, PAGE, true);
    args.set(input, abi.IOCTL_IN);
    const { view: out } = await this.threads.withMemory(
      memory,
      (thread) => this.channel.call(abi.IOCTL, node.ino, args, check, thread),
    );
    return { result: out.getInt32(0, true), output: new Uint8Array(out.buffer, abi.IOCTL_OUT) };
  }

  /** Reads the beginning of a directory, and keeps the inodes that come with it. */
  async list(dir: number): Promise<void> {
    const asked = this.#version;
    const { args, view } = fields(40);
    view.setUint32(16, PAGE, true);
    await this.names.ask(
      dir,
      (thread, enter) =>
        this.channel.call(abi.READDIRPLUS, dir, args, (a) => {
          const { buffer, byteLength } = check(a).view;
          for (let at = 0; at < byteLength;) {
            const view = new DataView(buffer, at),
              length = view.getUint32(abi.ENTRY_OUT + 16, true);
            const name = new Uint8Array(buffer, at + abi.ENTRY_OUT + abi.DIRENT, length);
            at = abi.align8(name.byteOffset + length);
            if (view.getBigUint64(0) === 0n) continue;
            const node = this.#entry({ ...a, view }, asked);
            enter(String.fromCharCode(...name), node, view);
            this.put(node);
          }
        }, thread),
    );
  }

  put(node: Node): void {
    node.users--;
  }

  /** Creates a file (or directory) that must not be there. */
  async create(dir: number, name: string, directory = false): Promise<Node> {
    const asked = this.#version;
    return await this.node(dir).exclusive(async () => {
      const { args, view } = names(directory ? 8 : 16, name);
      view.setUint32(0, 0o100644, true);
      if (!directory) view.setUint32(4, 0, true);
      const opcode = directory ? abi.MKDIR : abi.MKNOD;
      return await this.channel.call(opcode, dir, args, (a) => this.#entry(check(a), asked));
    });
  }

  /** open(2) with O_CREAT and O_RDWR of a file that must not be there. */
  createOpen(dir: number, name: string): Promise<OpenFile> {
    const asked = this.#version, { args, view } = names(16, name);
    view.setUint32(0, O_RDWR, true);
    view.setUint32(4, 0o100644, true);
    return this.node(dir).exclusive(() =>
      this.channel.call(abi.CREATE, dir, args, (a) => {
        const node = this.#entry(check(a), asked);
        const [nr, answer] = [4, 8].map((at) => a.view.getUint32(abi.ENTRY_OUT + at, true));
        return openFile(node, O_RDWR, nr, answer);
      })
    );
  }

  async unlink(dir: number, name: string): Promise<void> {
    await this.node(dir).exclusive(() =>
      this.channel.call(abi.UNLINK, dir, names(0, name).args, (a) => {
        check(a);
        this.names.remove(dir, name);
      })
    );
  }

  async rename(dir: number, name: string, newDir: number, newName: string): Promise<void> {
    const { args, view } = names(8, name, newName);
    setU64(view, 0, newDir);
    const [first, second] = dir < newDir ? [dir, newDir] : [newDir, dir];
    const move = () =>
      this.channel.call(abi.RENAME, dir, args, (a) => {
        check(a);
        this.names.move(dir, name, newDir, newName);
      });
    await this.node(first).exclusive(() =>
      first === second ? move() : this.node(second).exclusive(move)
    );
  }

  async open(node: Node, writing: boolean): Promise<OpenFile> {
    const flags = writing ? O_RDWR : 0;
    const { args, view } = fields(8);
    view.setUint32(0, flags, true);
    const [nr, answer] = await this.names.ask(
      node.ino,
      (thread) =>
        this.channel.call(abi.OPEN, node.ino, args, (a) => {
          node.users++;
          return [4, 8].map((at) => check(a).view.getUint32(at, true));
        }, thread),
    );
    if ((answer & (abi.FOPEN_DIRECT_IO | abi.FOPEN_KEEP_CACHE)) === 0) await this.#drop(node);
    return openFile(node, flags, nr, answer);
  }

  /** `owner`: the process, as its file locks know it. */
  async close(file: OpenFile, owner = 0): Promise<void> {
    await this.writeOut(file.node);
    const { args, view } = fields(24);
    view.setUint32(4, file.nr, true);
    view.setUint32(16, owner, true);
    if (file.flushed) {
      await file.node.exclusive(() => this.#awaitWriteOuts(file.node));
      await this.channel.call(abi.FLUSH, file.node.ino, args, check);
    }
    await file.node.until(() => file.node.copies.size === 0);
    file.node.users--;
    view.setUint32(8, file.flags, true);
    await this.channel.call(abi.RELEASE, file.node.ino, args, check);
  }

  /** read(2) of one page; 0 behind the end and in holes. */
  async read(file: OpenFile, page: number, thread = 0): Promise<number> {
    const { node } = file;
    if (!file.direct) return await this.#cached(file, page, (p) => p.value);
    if (this.features.mapsDirectIo) await this.#writeDirty(node, page);
    if (node.copies.has(page)) await node.exclusive(() => this.#awaitWriteOuts(node));
    return await this.channel.call(
      abi.READ,
      node.ino,
      this.#readArgs(file, page, 1, abi.READ_LOCKOWNER),
      (a) => valueAt(check(a).data, 0),
      thread,
    );
  }

  canMap(file: OpenFile): boolean {
    return this.features.mapsDirectIo || !file.direct;
  }

  /** A load from a mapping. */
  async load(file: OpenFile, page: number): Promise<number> {
    return await this.#cached(file, page, (p) => p.value);
  }

  /** A store to a shared mapping: false behind the end of the file. */
  async store(file: OpenFile, page: number, value: number, stored: () => void): Promise<boolean> {
    const { node } = file;
    const done = await this.#cached(file, page, (p) => {
      if (p.beyondEnd) return 0;
      if (node.copies.has(page)) return -2;
      p.value = value;
      p.dirty = true;
      stored();
      return -1;
    });
    if (done !== -2) return done === -1;
    await node.until(() => !node.copies.has(page));
    return await this.store(file, page, value, stored);
  }

  /** write(2) of one page. */
  write(file: OpenFile, page: number, value: number, thread = 0): Promise<void> {
    return file.node.exclusive(() => this.#write(file, page, value, thread));
  }

  /** pwritev2(2) of one page with RWF_APPEND, of which the request tells nothing. */
  appendAtOwnSize(file: OpenFile, value: number): Promise<void> {
    return file.node.exclusive(() => this.#write(file, file.node.size / PAGE, value, 0));
  }

  /** A read by AIO or io_uring, or the source of copy_file_range(2). */
  async readAsynchronously(file: OpenFile, page: number): Promise<number> {
    return page * PAGE >= file.node.size ? 0 : await this.read(file, page);
  }

  /** fallocate(2) with FALLOC_FL_PUNCH_HOLE, of one page. */
  async punch({ node }: OpenFile, page: number, thread = 0): Promise<void> {
    const { args, view } = fields(32);
    setU64(view, 8, page * PAGE);
    setU64(view, 16, PAGE);
    view.setUint32(24, PUNCH_MODE, true);
    await node.exclusive(async () => {
      await this.writeOut(node);
      await this.#awaitWriteOuts(node);
      await this.channel.call(abi.FALLOCATE, node.ino, args, check, thread);
    });
  }

  /** flock(2): takes the exclusive lock, or frees it. */
  async flock(file: OpenFile, owner: number, takes: boolean): Promise<void> {
    const { args, view } = fields(48);
    view.setUint32(4, file.nr, true);
    view.setUint32(8, owner, true);
    view.setBigUint64(24, 2n ** 63n - 1n, true);
    view.setUint32(32, takes ? F_WRLCK : F_UNLCK, true);
    view.setUint32(40, abi.LK_FLOCK, true);
    await this.channel.call(abi.SETLKW, file.node.ino, args, check, owner);
  }

  /** For judges: what the mount says, of which the kernel learns nothing. */
  trueSize(node: Node): Promise<number> {
    const sizeIn = (a: Answer) => check(a).view.getUint32(16 + 8, true);
    return this.channel.call(abi.GETATTR, node.ino, fields(16).args, sizeIn);
  }

  async #write(file: OpenFile, page: number, value: number, thread: number): Promise<void> {
    const { node, direct } = file;
    if (!direct) await this.#copyToPage(node, page, value);
    else if (this.features.mapsDirectIo) await this.#drop(node, page, page + 1);
    if (node.copies.has(page)) await this.#awaitWriteOuts(node);
    const args = writeArgs(file.flags, page * PAGE, PAGE, value, direct ? abi.WRITE_LOCKOWNER : 0);
    await this.channel.call(abi.WRITE, node.ino, args, (a) => {
      check(a);
      node.size = Math.max(node.size, (page + 1) * PAGE);
    }, thread);
  }

  async #copyToPage(node: Node, index: number, value: number): Promise<void> {
    const isFree = () => !node.pages.get(index)?.locked;
    while (!isFree()) await node.until(isFree);
    const page = node.pages.get(index) ?? { value, locked: false, dirty: false };
    page.value = value;
    node.pages.set(index, page);
  }

  async truncate(node: Node, pages: number): Promise<void> {
    await node.exclusive(async () => {
      await node.withoutWriteOuts(() =>
        this.#setattr(node, FATTR_SIZE, (v) => setU64(v, 16, pages * PAGE))
      );
      await this.#drop(node);
    });
  }

  async chown(node: Node, uid: number): Promise<void> {
    await node.exclusive(() => this.#setattr(node, FATTR_UID, (v) => v.setUint32(76, uid, true)));
  }

  /** The owner, as fstat(2) tells it. */
  async owner(node: Node): Promise<number> {
    if (!node.valid) await this.#getattr(node);
    return node.uid;
  }

  async fsync({ node }: OpenFile): Promise<void> {
    await node.exclusive(async () => {
      await this.writeOut(node);
      await this.#awaitWriteOuts(node);
      await this.channel.call(abi.FSYNC, node.ino, fields(16).args, check);
    });
  }

  /** Under the inode's lock. The thread that has waited may not run again at once. */
  async #awaitWriteOuts(node: Node): Promise<void> {
    if (node.copies.size + node.writing === 0) return;
    await node.withoutWriteOuts(() => sleep(this.host, this.host.world.random.below(5)));
  }

  /** Begins to write out what mappings made dirty, as munmap(2) does. */
  async writeOut(node: Node): Promise<void> {
    for (const page of [...node.pages.keys()]) await this.#writeDirty(node, page);
  }

  /** Memory is short: an inode that nobody uses is forgotten. */
  async shrink(): Promise<void> {
    const idle = [...this.#nodes.values()].find((n) => n.users === 0);
    if (idle !== undefined) await this.#evict(idle);
  }

  // ---- inside ----

  #entry(a: Answer, asked: number): Node {
    const ino = a.view.getUint32(0, true) + a.view.getUint32(4, true) * 0x1_0000_0000;
    const known = this.#nodes.has(ino);
    const node = this.node(ino);
    node.lookups++;
    node.users++;
    this.#attributes(node, a, 40, known ? asked : Infinity);
    return node;
  }

  #attributes(node: Node, a: Answer, at: number, asked: number): void {
    if (asked < node.version) return;
    node.size = a.view.getUint32(at + 8, true);
    node.uid = a.view.getUint32(at + 68, true);
    node.valid = a.view.getUint32(at - 16, true) > 0;
  }

  async #getattr(node: Node): Promise<void> {
    const asked = this.#version;
    await this.channel.call(abi.GETATTR, node.ino, fields(16).args, (a) => {
      this.#attributes(node, check(a), 16, asked);
      // The caller gets what was answered, whether it is kept or not.
      node.uid = a.view.getUint32(16 + 68, true);
    });
  }

  async #setattr(node: Node, valid: number, put: (v: DataView) => void): Promise<void> {
    const { args, view } = fields(88);
    view.setUint32(0, valid, true);
    put(view);
    // Its attributes count whatever was taken back.
    await this.channel.call(
      abi.SETATTR,
      node.ino,
      args,
      (a) => this.#attributes(node, check(a), 16, Infinity),
    );
  }

  #readArgs(file: OpenFile, page: number, pages: number, readFlags: number): Uint8Array {
    const { args, view } = fields(40);
    setU64(view, 8, page * PAGE);
    view.setUint32(16, pages * PAGE, true);
    view.setUint32(20, readFlags, true);
    view.setUint32(32, file.flags, true);
    return args;
  }

  /** Has `use` done with the page once it is there and unlocked; 0 behind the end. */
  async #cached(file: OpenFile, index: number, use: (page: Page) => number): Promise<number> {
    const { node } = file;
    for (let ahead = this.host.world.random.below(4);;) {
      if ((index + 1) * PAGE > node.size && !node.valid) await this.#getattr(node);
      if (index * PAGE >= node.size) return 0;
      const page = node.pages.get(index);
      if (page === undefined) {
        await this.#fill(file, index, ahead);
        ahead = 0;
      } else if (page.locked) await node.until(() => !page.locked);
      else return use(page);
    }
  }

  /** A READ with some read-ahead. */
  async #fill(file: OpenFile, first: number, ahead: number): Promise<void> {
    const { node } = file;
    const pages: Page[] = [];
    for (let i = first; i <= first + ahead && i * PAGE < node.size && !node.pages.has(i); i++) {
      const page = { value: 0, locked: true, dirty: false };
      pages.push(page);
      node.pages.set(i, page);
    }
    await node.until(() => pages.every((_, i) => !node.copies.has(first + i)));
    const args = this.#readArgs(file, first, pages.length, 0);
    const asked = this.#version;
    await this.channel.call(abi.READ, node.ino, args, (a) => {
      const end = first * PAGE + a.data.length;
      if (a.errno === 0 && a.data.length < pages.length * PAGE && asked >= node.version) {
        node.size = Math.min(node.size, end);
      }
      pages.forEach((page, i) => {
        page.locked = false;
        page.beyondEnd = i * PAGE >= a.data.length;
        if (a.errno !== 0) node.pages.delete(first + i);
        else page.value = valueAt(a.data, i * PAGE);
      });
      node.wake();
      if (pages.length === 1) check(a);
    });
  }

  /** Writes one page out if it is dirty. */
  async #writeDirty(node: Node, index: number): Promise<void> {
    const page = node.pages.get(index);
    if (page === undefined) return;
    await node.until(() => !page.locked);
    if (!page.dirty || node.pages.get(index) !== page) return;
    if (this.#copiesPages) {
      node.copies.add(index);
      return void this.#writePage(node, index, page).catch((e) => {
        if (!(e instanceof Aborted || e instanceof FsError)) throw e;
      }).finally(() => {
        node.copies.delete(index);
        node.wake();
      });
    }
    page.locked = true;
    try {
      await this.#writePage(node, index, page);
    } finally {
      page.locked = false;
      node.wake();
    }
  }

  async #writePage(node: Node, index: number, page: Page): Promise<void> {
    page.dirty = false;
    while (node.stopped) await node.until(() => !node.stopped);
    if (index * PAGE >= node.size) return;
    node.writing++;
    const args = writeArgs(O_RDWR, index * PAGE, PAGE, page.value, abi.WRITE_CACHE);
    try {
      await this.channel.call(abi.WRITE, node.ino, args, (a) => {
        node.writing--;
        check(a);
      });
    } finally {
      node.wake();
    }
  }

  /** Drops pages one after the other, in the thread of whoever asks. */
  async #drop(node: Node, from = 0, to = Infinity): Promise<void> {
    for (const index of [...node.pages.keys()].sort((a, b) => a - b)) {
      if (index < from || index >= to) continue;
      const page = node.pages.get(index);
      if (page === undefined) continue;
      await node.until(() => !page.locked);
      if (node.pages.get(index) !== page) continue;
      if (page.dirty) {
        page.locked = true;
        await this.#writePage(node, index, page);
        page.locked = false;
      }
      node.pages.delete(index);
      node.wake();
    }
  }

  async #evict(node: Node): Promise<void> {
    this.#nodes.delete(node.ino);
    this.names.evict(node);
    for (const page of node.pages.values()) await node.until(() => !page.locked);
    if (node.lookups > 0) this.channel.forget(node.ino, node.lookups);
  }

  // ---- what the mount asks of the kernel ----

  invalidateAttributes(ino: number): void {
    const node = this.#nodes.get(ino);
    if (node === undefined) return;
    node.version = ++this.#version;
    node.valid = false;
  }

  async attributesGone(ino: number): Promise<void> {
    await this.#anotherThread();
    this.invalidateAttributes(ino);
  }

  async dropPages(ino: number, from: number, to: number): Promise<void> {
    await this.#anotherThread();
    this.invalidateAttributes(ino);
    const node = this.#nodes.get(ino);
    try {
      if (node) await this.#drop(node, Math.floor(from / PAGE), Math.ceil(to / PAGE));
    } catch (e) {
      // The host has crashed: the mount's thread does not come back from the next line.
      if (!(e instanceof Aborted)) throw e;
    }
    await this.#anotherThread();
  }

  async growTo(ino: number, size: number): Promise<void> {
    await this.#anotherThread();
    const node = this.#nodes.get(ino);
    if (node === undefined) return;
    if (size > node.size) {
      node.size = size;
      this.invalidateAttributes(ino);
    }
    await node.until(() => !node.pages.get(Math.ceil(size / PAGE) - 1)?.locked);
    await this.#anotherThread();
  }

  async sizeAt(name: string): Promise<number | null> {
    await this.#anotherThread();
    let node: Node | null = this.node(abi.ROOT_NODE);
    try {
      for (const part of [HIDDEN_NAME, PROBES, name]) {
        node = await this.lookupAs(0, node.ino, part);
        if (node === null) return null;
        this.put(node);
      }
    } catch (e) {
      if (e instanceof Aborted || e instanceof FsError) return null;
      throw e;
    }
    const { size } = node;
    await this.#anotherThread();
    return size;
  }

  /** Only an append with O_APPEND leads to this, and the simulated processes make none. */
  touch(): Promise<void> {
    throw new Error("an append has begun beyond the end");
  }

  /** The simulated processes move no directories. */
  lookUp(): Promise<boolean> {
    throw new Error("a directory has moved");
  }

  async prune(inos: readonly number[]): Promise<void> {
    if (!this.features.prunes) throw new Error("this kernel cannot prune");
    await this.#anotherThread();
    for (const ino of inos) {
      const node = this.#nodes.get(ino);
      if (node !== undefined && node.users === 0) await this.#evict(node);
    }
    await this.#anotherThread();
    this.channel.receive();
  }

  async dropName(dir: number, name: Uint8Array): Promise<void> {
    await this.#anotherThread();
    await this.node(dir).exclusive(async () => {
      const node = this.names.remove(dir, String.fromCharCode(...name));
      if (node?.users === 0) await this.#evict(node);
    });
  }

  async readQueue(): Promise<void> {
    await this.answered();
    await this.#anotherThread();
    this.channel.receive();
  }

  async passInodeLock(ino: number): Promise<void> {
    await this.#anotherThread();
    await this.#nodes.get(ino)?.exclusive(() => this.#anotherThread());
  }

  answered(): Promise<void> {
    return new Promise((resolve) => this.host.world.schedule(this.host, 0, resolve));
  }

  #anotherThread(): Promise<void> {
    const { world } = this.host;
    return new Promise((go) => world.schedule(this.host, world.random.below(50) / 1000, go));
  }
}

const valueAt = (data: Uint8Array, at: number): number =>
  at + 4 > data.length ? 0 : new DataView(data.buffer, data.byteOffset).getUint32(at, true);

function writeArgs(
  flags: number,
  offset: number,
  size: number,
  value: number,
  writeFlags: number,
): Uint8Array {
  const { args, view } = fields(abi.WRITE_IN + size);
  setU64(view, 8, offset);
  view.setUint32(16, size, true);
  view.setUint32(20, writeFlags, true);
  view.setUint32(32, flags, true);
  view.setUint32(abi.WRITE_IN, value, true);
  return args;
}

/** Errors that a process may meet in a healthy cluster when others change the same names. */
export const isRace = (e: unknown): boolean =>
  e instanceof FsError && (e.errno === ENOENT || e.errno === EINVAL || e.errno === 17);
