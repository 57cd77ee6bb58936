/**
 * Implements `Volume` for a running mount, either ours or the kernel module's. It uses our faster
 * ioctls where the mount has them, and the reference implementation's otherwise. While a
 * `MountedVolume` is open, the mount is busy and cannot be unmounted.
 */

import { LG_SIZE, ROOT_INO, SM_SIZE } from "../../format/constants.ts";
import { DAMAGE_FILE, type DamageRecord, parseDamage } from "../../format/damage_record.ts";
import { EINVAL, ENOENT, ENOTTY, EOPNOTSUPP, EPERM, ESTALE, EXDEV } from "../../format/errno.ts";
import { IOC_AWAIT_NEWS } from "../../format/ioctl.ts";
import {
  IocAwaitNews,
  NEWS_OF_CHANGES,
  NEWS_WAKES,
  type NewsCounts,
} from "../../format/ioctl_news.ts";
import type { QuotaRuleVal } from "../../format/items.ts";
import { O_DIRECTORY, O_NOATIME, O_NOFOLLOW, O_PATH } from "../../format/linux.ts";
import { printable } from "../../format/text.ts";
import { errnoOf, FsError, nullFor } from "../io/errors.ts";
import { batchCalls } from "./batch_calls.ts";
import { InodeOpener } from "./by_number.ts";
import { isByteLocked, lockByte, lockByteAlone, locksHoldEverywhere } from "./byte_locks.ts";
import { Descriptor, IoctlError, U64_MAX } from "./descriptor.ts";
import { openFile } from "./file.ts";
import { walk, type WalkIndex } from "./finding.ts";
import { listByNumber } from "./listing.ts";
import { batchMakingCalls, type MakingCalls } from "./making_calls.ts";
import { type LiveMount, openMount } from "./mount.ts";
import { VolumeNames } from "./names.ts";
import { each, type InodeCalls, setFields, singleCalls } from "./single_calls.ts";
import {
  type DataWaiter,
  type DirectoryEntry,
  EVERYWHERE,
  type InodeFields,
  type Link,
  type OwnFields,
  type Position,
  type ScratchFile,
  type Volume,
  type VolumeFile,
  WaiterFilter,
  type XattrTotal,
} from "./volume.ts";
import { MountedFile, openScratchFile } from "./volume_file.ts";

export interface MountedVolumeOptions {
  /** Uses only the reference implementation's ioctls, even if the mount has our faster ones. */
  readonly referenceCalls?: boolean;
  /**
   * Makes calls in the caller's thread, which is cheaper but blocks the event loop. Suitable for a
   * program that does not serve waiting readers.
   */
  readonly blocking?: boolean;
}

export async function openMountedVolume(
  mountPath: string,
  { referenceCalls = false, blocking = false }: MountedVolumeOptions = {},
): Promise<MountedVolume> {
  const mount = await openMount(mountPath, { flags: O_DIRECTORY, blocking });
  try {
    const inodes = await InodeOpener.of(mount);
    await requireAdmin(mount);
    const fsid = (await mount.statfsMore()).fsid.toString(16).padStart(16, "0");
    await using root = await inodes.open(ROOT_INO, O_NOATIME);
    const version = await root.attributes(["project"]).catch(nullFor(EOPNOTSUPP)) === null ? 1 : 2;
    const singles = singleCalls(inodes, version);
    const batches = referenceCalls || inodes.way === "handle"
      ? null
      : await batchCalls(mount, singles);
    const making = batches && await batchMakingCalls(mount);
    return new MountedVolume(
      mount,
      inodes,
      fsid,
      version,
      batches,
      making,
      batches !== null && !blocking,
    );
  } catch (e) {
    await mount.close();
    throw e;
  }
}

/**
 * Throws unless the mount grants us CAP_SYS_ADMIN. Having uid 0 does not prove that, so this makes
 * a privileged call that has no effect.
 */
async function requireAdmin(mount: LiveMount): Promise<void> {
  try {
    await mount.failWaiters({ ino: ROOT_INO, length: 0, errno: EINVAL });
  } catch (e) {
    if (!(e instanceof IoctlError) || e.errno !== EPERM) throw e;
    throw new FsError(EPERM, `'${printable(mount.path)}': only root can do this (CAP_SYS_ADMIN)`);
  }
}

export class MountedVolume extends VolumeNames implements Volume, AsyncDisposable {
  /**
   * Whether `describe`, `readWhole` and `change` use the reference implementation's calls, one
   * inode at a time.
   */
  readonly referenceCalls: boolean;
  readonly describe: Volume["describe"];
  readonly measure: Volume["measure"];
  readonly canFreeBehindEnd: boolean;
  readonly readWhole: Volume["readWhole"];
  readonly change: Volume["change"];
  readonly openForWriting: Volume["openForWriting"];
  readonly lookupAll: Volume["lookupAll"];
  readonly make: Volume["make"];
  readonly finishDirectories: Volume["finishDirectories"];
  /** False once the mount has refused the ioctl LIST_DIRECTORY. */
  #listsByNumber = true;
  /** False once the mount has refused to give the details of its waiters. */
  #tellsOfWaiters = true;

  constructor(
    readonly mount: LiveMount,
    inodes: InodeOpener,
    readonly fsid: string,
    readonly formatVersion: number,
    batches: InodeCalls | null,
    private readonly making: MakingCalls | null,
    /**
     * False if the volume makes blocking calls or does not use the batch ioctls, and once the mount
     * has refused the ioctl AWAIT_NEWS.
     */
    private mayAwaitNews: boolean,
  ) {
    super(inodes);
    const calls = batches ?? singleCalls(inodes, formatVersion);
    this.referenceCalls = batches === null;
    this.describe = calls.describe;
    this.measure = calls.measure;
    this.canFreeBehindEnd = calls.canFreeBehindEnd;
    this.readWhole = calls.readWhole;
    this.change = calls.change;
    this.openForWriting = calls.openForWriting;
    this.lookupAll = making?.lookupAll ?? ((links) => each(links, 1, (link) => this.lookup(link)));
    this.make = making?.make ?? ((inodes) => Promise.resolve(inodes.map(() => null)));
    this.finishDirectories = making?.finishDirectories ??
      ((dirs) => Promise.resolve(dirs.map(() => false)));
  }

  /**
   * Sets the fields of one directory and removes its attribute `mark`, through `finishDirectories`.
   * Returns false if the mount cannot do this in one call, and throws on failure.
   */
  readonly finishDirectory = async (
    ino: number,
    mark: string,
    fields: OwnFields,
  ): Promise<boolean> => {
    const [result] = await this.finishDirectories([{ ino, fields }], mark);
    if (typeof result !== "boolean") throw result;
    return result;
  };

  /**
   * Uses the lookup ioctl if the mount has it. The fallback opens the parent directory by number,
   * which is slow because the kernel walks the directory's whole path.
   */
  override async lookup(link: Link): Promise<number | null> {
    if (this.making === null) return await super.lookup(link);
    const [found] = await this.making.lookupAll([link]);
    if (found instanceof FsError) throw found;
    return found;
  }

  override async *list(dir: number): AsyncGenerator<DirectoryEntry[]> {
    if (this.#listsByNumber && !this.referenceCalls) {
      try {
        return yield* listByNumber(this.mount, dir);
      } catch (e) {
        if (errnoOf(e) !== ENOTTY) throw e;
        this.#listsByNumber = false;
      }
    }
    yield* super.list(dir);
  }

  /** A symbolic link at the end of `path` is not followed. */
  async inodeOf(path: string): Promise<number> {
    await using file = await openFile(path, { flags: O_PATH | O_NOFOLLOW });
    const { ino, device } = await file.stat();
    if (device === this.inodes.device) return ino;
    // The device also differs if our mount has ended. In that case this call throws, so that the
    // caller learns of the lost mount rather than get EXDEV.
    await this.mount.stat();
    throw new FsError(EXDEV, printable(`'${path}' is not in the volume at '${this.mount.path}'`));
  }

  async committedSeq(): Promise<number> {
    return (await this.mount.statfsMore()).committedSeq;
  }

  async dataSpace(): Promise<{ total: number; free: number }> {
    const total = (await this.mount.statfsMore()).totalDataBlocks * SM_SIZE;
    return { total, free: (await this.mount.freeBlocks()).data * SM_SIZE };
  }

  async metaSpace(): Promise<{ total: number; free: number }> {
    const { totalMetaBlocks, reservedMetaBlocks } = await this.mount.statfsMore();
    const usable = (blocks: number) => Math.max(0, blocks - reservedMetaBlocks) * LG_SIZE;
    return { total: usable(totalMetaBlocks), free: usable((await this.mount.freeBlocks()).meta) };
  }

  async damage(): Promise<DamageRecord | null> {
    // The kernel module has no record of damage, and on its mounts `.scoutfs` could be a directory
    // that a user has created.
    if (this.inodes.way === "handle") return null;
    const name = `.scoutfs/${DAMAGE_FILE}`, path = `${this.mount.path}/${name}`;
    const opened = await this.mount.openAt(name, O_NOFOLLOW, path).catch(nullFor(ENOENT));
    if (opened === null) return null;
    await using file = new Descriptor(opened);
    const bytes = new Uint8Array(SM_SIZE),
      length = await file.call("pread", file.fd, bytes, bytes.length, 0);
    const record = parseDamage(new TextDecoder().decode(bytes.subarray(0, length)));
    if (record === null) throw new FsError(EINVAL, `${printable(path)}: it cannot be understood`);
    return record;
  }

  sync(): Promise<void> {
    return this.mount.sync();
  }

  async *walk(index: WalkIndex, first: Position, lastSeq: number): AsyncIterable<Position[]> {
    try {
      yield* walk(this.mount, index, first, lastSeq);
    } catch (e) {
      if (!index.startsWith("committed_") || errnoOf(e) !== EINVAL) throw e;
      const next = index === "committed_meta_seq" ? "committed_data_seq" : "data_seq";
      yield* this.walk(next, first, lastSeq);
    }
  }

  async *walkXattrIndex(
    major: number,
    first: Position,
    lastMinor: number,
  ): AsyncIterable<Position[]> {
    if (lastMinor < first.seq) return;
    // The kernel module's index shows this node's latest changes only after a commit. Our mounts
    // need no explicit `sync` for that.
    if (this.inodes.way === "handle") await this.sync();
    const from = { major, minor: BigInt(first.seq), ino: BigInt(first.ino) };
    const last = { major, minor: BigInt(Math.floor(lastMinor)), ino: U64_MAX };
    for await (const entries of this.mount.xattrIndex(from, last)) {
      yield entries.map(({ minor, ino }) => ({ seq: Number(minor), ino: Number(ino) }));
    }
  }

  async *indexed(major: number, firstMinor: bigint, lastMinor: bigint): AsyncIterable<number[]> {
    if (this.inodes.way === "handle") await this.sync();
    const from = { major, minor: firstMinor, ino: 0n };
    const last = { major, minor: lastMinor, ino: U64_MAX };
    for await (const entries of this.mount.xattrIndex(from, last)) {
      yield entries.map(({ ino }) => Number(ino));
    }
  }

  search(name: string): AsyncIterable<number[]> {
    return this.mount.search(name);
  }

  async *totalsUnder(first: bigint): AsyncIterable<bigint[]> {
    for await (const totals of this.totals(first, 0n, U64_MAX)) {
      yield totals.map(({ name }) => name[1]);
    }
  }

  async *totals(first: bigint, from: bigint, to: bigint): AsyncIterable<XattrTotal[]> {
    for await (const totals of this.mount.totals([first, from, 0n])) {
      const within = totals.filter(({ name }) => name[0] === first && name[1] <= to);
      yield within.filter(({ count }) => count !== 0n);
      if (within.length < totals.length) return;
    }
  }

  open(ino: number): Promise<VolumeFile> {
    return MountedFile.open(this.inodes, ino);
  }

  async scratchFile(dir: number): Promise<ScratchFile> {
    await using found = await this.inodes.directory(dir);
    return await openScratchFile(found.file);
  }

  async waiters(): Promise<DataWaiter[]> {
    const list = (details: boolean) => Array.fromAsync(this.mount.waiters(0, 0, { details }));
    const detailed = this.#tellsOfWaiters ? await list(true).catch(nullFor(EINVAL)) : null;
    this.#tellsOfWaiters = detailed !== null;
    return (detailed ?? await list(false)).flat().map(({ ino, iblock, ops, uid, needsAll }) => ({
      ino,
      offset: iblock * SM_SIZE,
      ops,
      needsAll: needsAll ?? ops.some((op) => op !== "read"),
      ...ops.some((op) => op !== "read") && { isWriter: true },
      uid: uid ?? null,
    }));
  }

  awaitNews(
    seen: NewsCounts,
    { ms, ofChanges }: { ms: number; ofChanges: boolean },
  ): Promise<NewsCounts | null> {
    return this.#askForNews({ ...seen, timeoutMs: ms, flags: ofChanges ? NEWS_OF_CHANGES : 0 });
  }

  async endAwaitingNews(): Promise<void> {
    await this.#askForNews({ flags: NEWS_WAKES });
  }

  async #askForNews(fields: Partial<IocAwaitNews>): Promise<NewsCounts | null> {
    if (!this.mayAwaitNews) return null;
    const arg = Object.assign(IocAwaitNews.alloc(), fields);
    this.mayAwaitNews =
      await this.mount.ioctl(IOC_AWAIT_NEWS, [arg.bytes]).catch(nullFor(ENOTTY)) !== null;
    return this.mayAwaitNews ? { waiters: arg.waiters, changes: arg.changes } : null;
  }

  async failWaiters(
    ino: number,
    errno: number,
    offset?: number,
    only?: WaiterFilter,
  ): Promise<void> {
    const block = offset === undefined ? {} : { offset, length: SM_SIZE };
    const calls = only && { ops: [only.op], uid: only.uid };
    await this.mount.failWaiters({ ino, errno, ...block, ...calls }).catch(nullFor(ESTALE));
  }

  lockByte(ino: number, byte: number): Promise<AsyncDisposable> {
    return lockByte(this.inodes, ino, byte);
  }

  lockByteAlone(ino: number, byte: number): Promise<AsyncDisposable | null> {
    return lockByteAlone(this.inodes, ino, byte);
  }

  isByteLocked(ino: number, byte: number): Promise<boolean> {
    return isByteLocked(this.inodes, ino, byte);
  }

  quotaRules(): Promise<QuotaRuleVal[]> {
    return this.mount.quotaRules();
  }

  changeQuotaRule(change: "add" | "delete", rule: QuotaRuleVal): Promise<void> {
    return change === "add" ? this.mount.addQuotaRule(rule) : this.mount.deleteQuotaRule(rule);
  }

  async lockScope(): Promise<string> {
    if (this.inodes.way !== "handle" && await locksHoldEverywhere(this.mount)) return EVERYWHERE;
    return (await this.mount.statfsMore()).rid.toString(16);
  }

  setFields(ino: number, fields: InodeFields): Promise<void> {
    return setFields(this.inodes, ino, fields);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.mount.close();
  }
}
