/**
 * A `Volume` over a model disk. It is as weak as the interface allows: batches are many steps, and
 * before each one the world can move, or end.
 */

import {
  EBUSY,
  EEXIST,
  EINVAL,
  ENOENT,
  ENOTCONN,
  EPERM,
  ESTALE,
  ETXTBSY,
} from "../../../format/errno.ts";
import { MAX_MADE_XATTRS } from "../../../format/ioctl_batch.ts";
import { S_IFMT } from "../../../format/linux.ts";
import { errnoError } from "../../../fs/io/errors.ts";
import type {
  DataWaiter,
  InodeChange,
  InodeFields,
  InodeInfo,
  Position,
  Range,
  ScratchFile,
  Volume,
  VolumeFile,
  WholeInode,
  XattrTotal,
} from "../../../fs/live/volume.ts";
import { EVERYWHERE, hasAdded, valueOf } from "../../../fs/live/volume.ts";
import { rethrowIfFatal } from "../../../archive/base/errors.ts";
import { isDirectory, isFile } from "../../../archive/stored/state/inodes.ts";
import {
  BLOCK,
  type ModelDisk,
  type Node,
  OFFLINE,
  offlineBlocks,
  onlineBlocks,
  store,
} from "./disk.ts";

/** Called before each step of a process, with what it is; may change the world, wait or throw. */
export type Step = (what: string) => void | Promise<void>;
type Call = <T>(what: string, act: () => T) => Promise<T>;

const compare = (a: Position, b: Position) => a.seq - b.seq || a.ino - b.ino;
const listed = (seq: number | undefined) => seq === undefined ? [] : [seq];

export function infoOf(node: Node): InodeInfo {
  // Spreading the node is much slower.
  const { ino, mode, rdev, uid, gid, size, target, atime, mtime, ctime, crtime } = node;
  const { metaSeq, dataSeq, dataVersion, project, retention, links } = node;
  // deno-fmt-ignore
  return {
    ino, mode, rdev, uid, gid, size, target, atime, mtime, ctime, crtime,
    metaSeq, dataSeq, dataVersion, project, retention, links,
    onlineBlocks: onlineBlocks(node), offlineBlocks: offlineBlocks(node), xattrs: new Map(node.xattrs),
  };
}

function rangesOf(blocks: number[]): Range[] {
  const ranges: { offset: number; length: number }[] = [];
  for (const nr of blocks.sort((a, b) => a - b)) {
    const last = ranges.at(-1);
    if (last && last.offset + last.length === nr * BLOCK) last.length += BLOCK;
    else ranges.push({ offset: nr * BLOCK, length: BLOCK });
  }
  return ranges;
}

const blocksIn = ({ offset, length }: Range) =>
  Array.from({ length: Math.ceil(length / BLOCK) }, (_, i) => offset / BLOCK + i);

function ofVersion(disk: ModelDisk, ino: number, version: bigint): Node {
  if (disk.get(ino).dataVersion !== version) throw errnoError(ESTALE);
  return disk.get(ino);
}

/** A mount hides a file without a name, unless somebody may yet need it staged. */
function findable(disk: ModelDisk, ino: number): Node {
  if (ino < 0) throw new RangeError(`no request can hold the inode number ${ino}`);
  const node = disk.get(ino);
  const isHidden = disk.opened.has(ino) && node.links.length === 0 && offlineBlocks(node) === 0;
  if (isHidden) throw errnoError(ENOENT);
  return node;
}

interface Scratch extends ScratchFile {
  readonly blocks: Node["blocks"];
  size: number;
}

function fileOf(disk: ModelDisk, call: Call, ino: number): VolumeFile {
  const offlineIn = ({ offset, length }: Range) =>
    [...disk.get(ino).blocks].flatMap(([nr, block]) =>
      block === OFFLINE && nr * BLOCK >= offset && nr * BLOCK < offset + length ? [nr] : []
    );
  const toStage = (version: bigint, { offset, length }: Range) => {
    const { size } = disk.get(ino), end = offset + length;
    if (offset % BLOCK !== 0 || end > size || (end % BLOCK !== 0 && end !== size)) {
      throw errnoError(EINVAL);
    }
    ofVersion(disk, ino, version);
    disk.requireRoom(length);
    return disk.edit(ino).blocks;
  };
  return {
    read: (into, offset) =>
      call("read", () => {
        const bytes = disk.read(ino, offset, into.length);
        into.set(bytes);
        return bytes.length;
      }),
    version: () => call("version", () => disk.get(ino).dataVersion),
    async *dataRanges() {
      yield* await call("dataRanges", () => rangesOf([...disk.get(ino).blocks.keys()]));
    },
    offlineRanges: (within) => call("offlineRanges", () => rangesOf(offlineIn(within))),
    stage: (version, offset, data) =>
      call("stage", () => {
        // Executable files stand for programs that are being started.
        if ((disk.get(ino).mode & 1) !== 0 && data.some(Boolean)) throw errnoError(ETXTBSY);
        store(toStage(version, { offset, length: data.length }), offset, data);
      }),
    stageFrom: (version, range, from, fromOffset) =>
      call("stageFrom", () => {
        const blocks = toStage(version, range), { size, blocks: source } = from as Scratch;
        const end = fromOffset + range.length, wanted = blocksIn(range);
        const isWhole = fromOffset % BLOCK === 0 &&
          (end % BLOCK === 0 ? end <= size : end === size);
        if (!isWhole || offlineIn(range).length < wanted.length) throw errnoError(EINVAL);
        wanted.forEach((nr, i) => blocks.set(nr, source.get(fromOffset / BLOCK + i)!));
      }),
    release: (version, range) =>
      call("release", () => {
        const { blocks } = ofVersion(disk, ino, version);
        for (const nr of blocksIn(range)) {
          if (blocks.has(nr)) disk.edit(ino).blocks.set(nr, OFFLINE);
        }
      }),
    punch: (version, range) =>
      call("punch", () => {
        if (ofVersion(disk, ino, version).retention) throw errnoError(EPERM);
        for (const nr of offlineIn(range)) disk.edit(ino).blocks.delete(nr);
      }),
    [Symbol.asyncDispose]: async () => {},
  };
}

async function change(
  disk: ModelDisk,
  call: Call,
  { ino, sparesWriters, release, range, unlessAdded, stage, freeBehindEnd, set, remove }:
    InodeChange,
) {
  const freeing: Call = (what, act) =>
    call(what, () => {
      if (sparesWriters && disk.openForWriting.has(ino)) throw errnoError(EBUSY);
      return act();
    });
  const releasing: Call = (what, act) =>
    freeing(what, () => {
      if (unlessAdded && hasAdded(unlessAdded, disk.get(ino).xattrs.keys())) {
        throw errnoError(EEXIST);
      }
      return act();
    });
  if (release !== undefined && range) await fileOf(disk, releasing, ino).release(release, range);
  else if (release !== undefined) {
    await releasing("release", () => {
      for (const nr of ofVersion(disk, ino, release).blocks.keys()) {
        disk.edit(ino).blocks.set(nr, OFFLINE);
      }
      const { unwritten, behindEnd } = disk.get(ino);
      if (unwritten || behindEnd) Object.assign(disk.edit(ino), { unwritten: 0, behindEnd: 0 });
    });
  }
  if (stage) await fileOf(disk, call, ino).stage(stage.dataVersion, 0, stage.data);
  if (freeBehindEnd) await freeing("freeBehindEnd", () => disk.edit(ino).behindEnd = 0);
  const xattrs = (name: string) => {
    disk.requireMetaRoom();
    return (name.startsWith("user.") ? disk.editUnretained(ino) : disk.edit(ino)).xattrs;
  };
  for (const [name, value] of set ?? []) {
    if (name.startsWith("scoutfs.hide.indx.") && value !== "") throw errnoError(EINVAL);
    await call(`set ${name}`, () => xattrs(name).set(name, value));
  }
  for (const name of remove ?? []) await call(`remove ${name}`, () => xattrs(name).delete(name));
  return null;
}

function setFields(disk: ModelDisk, ino: number, fields: InodeFields): void {
  const { offline, owner, mode, times, ...rest } = fields;
  const node = rest.retention === false ? disk.edit(ino) : disk.editUnretained(ino);
  if (offline) {
    if (node.dataVersion !== 0n || !offline.dataVersion || !offline.size) throw errnoError(EINVAL);
    Object.assign(node, offline, { dataSeq: disk.seq });
    for (const nr of blocksIn({ offset: 0, length: offline.size })) node.blocks.set(nr, OFFLINE);
  }
  if (mode !== undefined) node.mode = node.mode & S_IFMT | mode;
  Object.assign(node, owner, times, rest);
}

function make(disk: ModelDisk, inode: WholeInode): number {
  const { link, uid, gid, atime, mtime, ctime, crtime, project, retention, offline } = inode;
  const ino = disk.create(link, inode), node = disk.edit(ino);
  if (offline) setFields(disk, ino, { offline });
  if (inode.online) {
    try {
      disk.write(ino, 0, inode.online.data);
    } catch (e) {
      disk.remove(link);
      throw e;
    }
    node.dataVersion = inode.online.dataVersion;
  }
  for (const xattr of inode.xattrs) node.xattrs.set(xattr[0], valueOf(xattr, node.dataSeq));
  Object.assign(node, { uid, gid, atime, mtime, ctime, crtime, project, retention });
  return ino;
}

/** What is a mount's own. */
export interface ModelMount extends Pick<ModelDisk, "waiting" | "failed"> {
  readonly reading?: ModelDisk["reading"];
  /** Without it, its locks hold everywhere. */
  readonly scope?: string;
  /** It cannot make an inode in one step, like a mount of the kernel module. */
  readonly lacksMake?: boolean;
}

function totalsOf(disk: ModelDisk, first: bigint): XattrTotal[] {
  const pattern = new RegExp(`\\.totl\\..*\\b${first}\\.(\\d+)\\.(\\d+)$`);
  const totals = new Map<string, XattrTotal>();
  for (const { xattrs } of disk.nodes.values()) {
    for (const [attribute, value] of xattrs) {
      const [, second, third] = attribute.includes(".totl.") && pattern.exec(attribute) || [];
      if (third === undefined) continue;
      const key = `${second}.${third}`, { total = 0n, count = 0n } = totals.get(key) ?? {};
      const name = [first, BigInt(second), BigInt(third)] as const;
      totals.set(key, { name, total: total + BigInt(value), count: count + 1n });
    }
  }
  return [...totals.values()].sort(({ name: a }, { name: b }) =>
    Number(a[1] - b[1] || a[2] - b[2])
  );
}

export function modelVolume(
  disk: ModelDisk,
  step: Step,
  batch = 1024,
  mount: ModelMount = disk,
): Volume {
  const { life } = disk, { waiting, reading, failed, scope = EVERYWHERE } = mount;
  const call: Call = async (what, act) => {
    await step(what);
    if (disk.life !== life) throw errnoError(ENOTCONN);
    return act();
  };
  const isLocked = (ino: number, byte: number) =>
    disk.locks.values().some(({ place }) => place === `${scope}.${ino}.${byte}`);
  function lock(ino: number, byte: number): AsyncDisposable {
    const held = { place: `${scope}.${ino}.${byte}` };
    disk.locks.add(held);
    return { [Symbol.asyncDispose]: () => Promise.resolve(void disk.locks.delete(held)) };
  }
  async function each<T, R>(all: readonly T[], act: (one: T) => Promise<R>) {
    const results = [];
    for (const one of all) results.push(await act(one).catch(rethrowIfFatal));
    return results;
  }
  async function* walk(first: Position, last: number, seqsOf: (node: Node) => number[]) {
    for (;;) {
      const found = await call("walk", () => {
        const all: Position[] = [];
        for (const node of disk.nodes.values()) {
          for (const seq of seqsOf(node)) {
            const position = { seq, ino: node.ino };
            if (seq <= last && compare(position, first) >= 0) all.push(position);
          }
        }
        return all.sort(compare).slice(0, batch);
      });
      if (found.length === 0) return;
      first = { seq: found.at(-1)!.seq, ino: found.at(-1)!.ino + 1 };
      yield found;
    }
  }
  return {
    fsid: disk.fsid,
    formatVersion: 2,
    canFreeBehindEnd: true,
    committedSeq: () => call("committedSeq", () => disk.seq - 1),
    dataSpace: () =>
      call("dataSpace", () => ({ total: disk.capacity, free: disk.capacity - disk.usedBytes })),
    metaSpace: () =>
      call("metaSpace", () => ({ total: 2 ** 30, free: disk.isMetaFull ? 0 : 2 ** 29 })),
    damage: () => call("damage", () => disk.damageRecord),
    sync: () => call("sync", () => disk.commit()),
    walk: (index, first, last) =>
      walk(first, last, (node) => {
        if (index === "committed_meta_seq") return listed(disk.committed(node.ino)?.metaSeq);
        if (index !== "meta_seq" && !isFile(node)) return [];
        if (index === "committed_data_seq") return listed(disk.committed(node.ino)?.dataSeq);
        return [index === "meta_seq" ? node.metaSeq : node.dataSeq].filter((seq) => seq < disk.seq);
      }),
    walkXattrIndex(major, first, last) {
      const prefix = `scoutfs.hide.indx.archive.${major}.`, digit = prefix.length - 2;
      return walk(first, last, ({ xattrs }) => {
        const minors: number[] = [];
        for (const name of xattrs.keys()) {
          // The first test is far cheaper, and this loop is a tenth of a simulated life.
          if (name[digit] === prefix[digit] && name.startsWith(prefix)) {
            minors.push(+name.slice(prefix.length));
          }
        }
        return minors;
      });
    },
    async *indexed(major, first, last) {
      const prefix = `scoutfs.hide.indx.archive.${major}.`;
      const found = await call("walk", () => {
        const entries: { minor: bigint; ino: number }[] = [];
        for (const { ino, xattrs } of disk.nodes.values()) {
          for (const name of xattrs.keys()) {
            if (name.startsWith(prefix)) {
              entries.push({ minor: BigInt(name.slice(prefix.length)), ino });
            }
          }
        }
        return entries.filter(({ minor }) => minor >= first && minor <= last)
          .sort((a, b) => Number(a.minor - b.minor) || a.ino - b.ino).map(({ ino }) => ino);
      });
      for (let at = 0; at < found.length; at += batch) {
        yield at === 0
          ? found.slice(0, batch)
          : await call("walk", () => found.slice(at, at + batch));
      }
    },
    async *totals(first, from, to) {
      yield await call(
        "totals",
        () => totalsOf(disk, first).filter(({ name }) => name[1] >= from && name[1] <= to),
      );
    },
    async *search(name) {
      yield await call(
        "search",
        () => [...disk.nodes.keys()].filter((ino) => disk.get(ino).xattrs.has(name)),
      );
    },
    async *totalsUnder(first) {
      const total = new RegExp(`\\.totl\\..*\\.${first}\\.(\\d+)\\.\\d+$`);
      yield await call("totals", () => {
        const names = disk.nodes.values().flatMap((node) => node.xattrs.keys());
        return [...new Set(names.flatMap((name) => total.exec(name)?.slice(1).map(BigInt) ?? []))];
      });
    },
    describe: (inos) => each(inos, (ino) => call("describe", () => infoOf(findable(disk, ino)))),
    measure: (inos) =>
      each(inos, (ino) =>
        call("describe", () => {
          const node = disk.get(ino), { unwritten = 0, behindEnd = 0 } = node;
          const allocation = { written: onlineBlocks(node) * BLOCK, unwritten, behindEnd };
          return { ...infoOf(node), allocation };
        })),
    readWhole: (files) =>
      each(
        files,
        (file) =>
          call("readWhole", () => disk.read(ofVersion(disk, file.ino, file.dataVersion).ino)),
      ),
    change: (changes) => each(changes, (one) => change(disk, call, one)),
    lookupAll: (links) => each(links, (link) => call("lookup", () => disk.lookup(link))),
    make: (inodes) =>
      each(
        inodes,
        async (inode) =>
          mount.lacksMake || inode.xattrs.length > MAX_MADE_XATTRS
            ? null
            : await call("make", () => make(disk, inode)),
      ),
    finishDirectories: (dirs, mark) =>
      each(dirs, async ({ ino, fields }) => {
        if (mount.lacksMake) return false;
        await call(
          "setFields",
          () => disk.get(ino).xattrs.has(mark) && Object.assign(disk.edit(ino), fields),
        );
        await change(disk, call, { ino, remove: disk.get(ino).xattrs.has(mark) ? [mark] : [] });
        return true;
      }),
    open: (ino) => call("open", () => fileOf(disk, call, disk.get(ino).ino)),
    openToWrite: (link) =>
      call("openToWrite", () => {
        const ino = disk.lookup(link)!;
        return {
          write: (data, offset) => call("write", () => disk.write(ino, offset, data)),
          [Symbol.asyncDispose]: async () => {},
        };
      }),
    scratchFile: () =>
      call("scratchFile", (): Scratch => {
        disk.requireNewInode();
        return {
          blocks: new Map(),
          size: 0,
          write(data, offset) {
            this.size = Math.max(this.size, offset + data.length);
            return call("write", () => store(this.blocks, offset, data));
          },
          [Symbol.asyncDispose]: async () => {},
        };
      }),
    async openForWriting(among) {
      if (among?.length === 0) return new Set();
      const all = await call("openForWriting", () => disk.openForWriting);
      return among ? all.intersection(new Set(among)) : all;
    },
    waiters: () =>
      call("waiters", () => {
        for (const ino of waiting) {
          if (!disk.nodes.has(ino) || offlineBlocks(disk.get(ino)) === 0) waiting.delete(ino);
        }
        for (const reader of reading ?? []) {
          const block = disk.nodes.get(reader.ino)?.blocks.get(reader.offset / BLOCK);
          if (block !== OFFLINE) reading!.delete(reader);
        }
        // As a mount does, list each block once.
        const byBlock = Map.groupBy(reading ?? [], ({ ino, offset }) => `${ino} ${offset}`);
        return [
          ...[...waiting].map((ino): DataWaiter => {
            const offset = disk.get(ino).size - 1 & -BLOCK;
            return { ino, offset, ops: ["read"], needsAll: true, uid: null };
          }),
          ...byBlock.values().map((calls): DataWaiter => {
            const [{ ino, offset, uid }] = calls,
              ops = new Set(calls.map(({ op }) => op ?? "read" as const));
            return { ino, offset, ops: [...ops], needsAll: ops.has("write"), uid };
          }),
        ];
      }),
    // As a mount of the kernel module.
    awaitNews: () => Promise.resolve(null),
    endAwaitingNews: () => Promise.resolve(),
    failWaiters: (ino, errno, offset, only) =>
      call("failWaiters", () => {
        // On a mount they would have kept it from going. Here they go with it, as in `waiters`.
        if (!disk.nodes.has(ino)) return;
        const isMeant = (at: number) => (offset ?? at) === at;
        const last = (disk.nodes.get(ino)?.size ?? 0) - 1 & -BLOCK;
        if (isMeant(last) && (only?.op ?? "read") === "read" && waiting.delete(ino)) {
          failed.push(ino);
        }
        for (const reader of reading ?? []) {
          if (reader.ino !== ino || !isMeant(reader.offset)) continue;
          const { op = "read", uid } = reader;
          if (only && (only.op !== op || (only.uid ?? uid) !== uid)) continue;
          reader.errno = errno;
          reading!.delete(reader);
          failed.push(ino);
        }
      }),
    lockByte: (ino, byte) => call("lockByte", () => lock(ino, byte)),
    lockByteAlone: (ino, byte) =>
      call("lockByteAlone", () => isLocked(ino, byte) ? null : lock(ino, byte)),
    isByteLocked: (ino, byte) => call("isByteLocked", () => isLocked(ino, byte)),
    quotaRules: () => call("quotaRules", () => [...disk.quotaRules.values()]),
    changeQuotaRule: (change, rule) =>
      call("changeQuotaRule", () => {
        const key = rule.bytes.join(), isThere = disk.quotaRules.has(key);
        if (isThere === (change === "add")) throw errnoError(isThere ? EEXIST : ENOENT);
        if (isThere) disk.quotaRules.delete(key);
        else disk.quotaRules.set(key, rule);
      }),
    lockScope: () => call("lockScope", () => scope),
    lookup: (link) => call("lookup", () => disk.lookup(link)),
    async *list(dir) {
      const entries = await call(
        "list",
        () =>
          [...disk.get(dir).entries].map(([name, ino]) => ({
            name,
            ino,
            isDirectory: isDirectory(disk.nodes.get(ino) ?? { mode: 0 }),
          })),
      );
      if (entries.length > 0) yield entries;
    },
    create: (link, inode) => call("create", () => disk.create(link, inode)),
    link: (ino, to) => call("link", () => disk.link(ino, to)),
    rename: (from, to) => call("rename", () => disk.rename(from, to)),
    remove: (link) => call("unlink", () => disk.remove(link)),
    setFields: (ino, fields) => call("setFields", () => setFields(disk, ino, fields)),
  };
}
