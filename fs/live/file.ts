/**
 * An open file or directory of a running mount, with a method for each ioctl that acts on one inode
 * (interfaces §9).
 */

import { SM_SIZE } from "../../format/constants.ts";
import { EIO } from "../../format/errno.ts";
import * as ioc from "../../format/ioctl.ts";
import { printable, textOfBytes } from "../../format/text.ts";
import { FsError } from "../io/errors.ts";
import { addressOf } from "../sys/c_values.ts";
import {
  type AttributeChanges,
  attributeRequest,
  ATTRIBUTES,
  type Attributes,
  decodeAttributes,
  encodeChanges,
  timeFields,
} from "./attributes.ts";
import { Descriptor, type OpenOptions, openPath, type U64 } from "./descriptor.ts";
import { type Extent, extentsOf } from "./extents.ts";

const BLOCK = BigInt(SM_SIZE);
const MAX_SIZE = (1n << 63n) - 1n;
/** The most bytes in one STAGE call, whose length field has 31 bits. */
const MAX_STAGE = 1 << 30;

/**
 * A byte range in one version of a file. Releasing, staging or punching it fails with ESTALE if the
 * file has another version.
 */
export interface VersionedRange {
  readonly dataVersion: bigint;
  readonly offset: U64;
  readonly length: U64;
}

export interface StageRequest {
  readonly dataVersion: bigint;
  readonly offset: U64;
  /** Must be whole blocks, or end at the end of the file. */
  readonly data: Uint8Array;
}

export interface MoveRequest {
  readonly from: Descriptor;
  readonly fromOffset: U64;
  readonly length: U64;
  readonly toOffset: U64;
  /** If set, the move stages data into offline blocks, and the file must have this data_version. */
  readonly stage?: bigint;
}

export type StatMore = Omit<Attributes, "ctime" | "size" | "retention" | "project">;

export const openFile = async (path: string, options: OpenOptions = {}): Promise<LiveFile> =>
  new LiveFile(await openPath(path, options));

export class LiveFile extends Descriptor {
  /** Opens the same inode again, with other flags for open(2). */
  async reopen(flags: number): Promise<LiveFile> {
    return new LiveFile(await this.openAt(this.procPath, flags, this.path));
  }

  /** Fills `into`, up to the end of the file; returns the bytes read. Waits for offline data. */
  async read(into: Uint8Array, offset: number): Promise<number> {
    let done = 0;
    for (let n = -1; n !== 0 && done < into.length; done += n) {
      n = await this.call("pread", this.fd, into.subarray(done), into.length - done, offset + done);
    }
    return done;
  }

  async write(data: Uint8Array, offset: number): Promise<void> {
    for (let at = 0; at < data.length;) {
      at += await this.call("pwrite", this.fd, data.subarray(at), data.length - at, offset + at);
    }
  }

  async statMore(): Promise<StatMore> {
    const st = ioc.IocStatMore.alloc();
    await this.ioctl(ioc.IOC_STAT_MORE, [st.bytes]);
    const { metaSeq, dataSeq, dataVersion, onlineBlocks, offlineBlocks } = st;
    const crtime = { sec: st.crtimeSec, nsec: st.crtimeNsec };
    return { metaSeq, dataSeq, dataVersion, onlineBlocks, offlineBlocks, crtime };
  }

  /** Reads the named attributes, or all of them, in one atomic call. */
  async attributes<K extends keyof Attributes>(names?: readonly K[]): Promise<Pick<Attributes, K>> {
    const arg = attributeRequest(names ?? ATTRIBUTES);
    await this.ioctl(ioc.IOC_GET_ATTR_X, [arg.bytes], "attr_x ioctl", this.path);
    return decodeAttributes(arg);
  }

  async setAttributes(changes: AttributeChanges): Promise<void> {
    await this.ioctl(ioc.IOC_SET_ATTR_X, [encodeChanges(changes).bytes], "attr_x ioctl", this.path);
  }

  /**
   * Calls SETATTR_MORE, the older ioctl for restoring a new file. Omitted fields are sent as zero.
   */
  async setattrMore(
    changes: Pick<AttributeChanges, "dataVersion" | "size" | "offline" | "ctime" | "crtime">,
  ): Promise<void> {
    const arg = Object.assign(ioc.IocSetattrMore.alloc(), timeFields(changes));
    arg.dataVersion = changes.dataVersion ?? 0n;
    arg.iSize = changes.size ?? 0n;
    if (changes.offline) arg.flags = BigInt(ioc.IOC_SETATTR_MORE_OFFLINE);
    await this.ioctl(ioc.IOC_SETATTR_MORE, [arg.bytes], "setattr_more ioctl", this.path);
  }

  async *hiddenXattrNames(): AsyncGenerator<string[]> {
    const buffer = new Uint8Array(65536), arg = ioc.IocListxattrHidden.alloc();
    arg.bufPtr = addressOf(buffer);
    arg.bufBytes = buffer.length;
    for (;;) {
      const { hashPos, idPos } = arg;
      const bytes = await this.ioctl(
        ioc.IOC_LISTXATTR_HIDDEN,
        [arg.bytes, buffer],
        "listxattr_hidden ioctl",
      );
      if (bytes === 0) return;
      if (arg.hashPos < hashPos || arg.hashPos === hashPos && arg.idPos <= idPos) {
        throw new FsError(
          EIO,
          `the list of hidden attributes of '${printable(this.path)}' does not end`,
        );
      }
      yield textOfBytes(buffer.subarray(0, bytes - 1)).split("\0");
    }
  }

  /** Yields batches of the extents that overlap the bytes from `start` up to `end`. */
  extents(start: U64 = 0, end: U64 = MAX_SIZE): AsyncGenerator<Extent[]> {
    return extentsOf(this, BigInt(start), BigInt(end));
  }

  /**
   * Releases a range of whole blocks, by default the entire file. The file must be open for
   * writing.
   */
  async release(range: Partial<VersionedRange> & { dataVersion: bigint }): Promise<void> {
    const arg = ioc.IocRelease.alloc();
    arg.dataVersion = range.dataVersion;
    arg.offset = BigInt(range.offset ?? 0);
    arg.length = BigInt(
      range.length ?? (BigInt((await this.stat()).size) + BLOCK - 1n) / BLOCK * BLOCK,
    );
    await this.ioctl(ioc.IOC_RELEASE, [arg.bytes], "release ioctl");
  }

  /** Makes one STAGE call, and returns the number of bytes staged. */
  #stageSome({ dataVersion, offset, data }: StageRequest): Promise<number> {
    const arg = ioc.IocStage.alloc();
    arg.dataVersion = dataVersion;
    arg.bufPtr = addressOf(data);
    arg.offset = BigInt(offset);
    arg.length = Math.min(data.length, MAX_STAGE);
    return this.ioctl(ioc.IOC_STAGE, [arg.bytes, data], "stage ioctl", this.path);
  }

  /**
   * Stages all of the data. If an ioctl stages only a part, it is repeated for the rest, and then
   * either continues or fails with the reason. The file must be open for writing.
   */
  async stage({ dataVersion, offset, data }: StageRequest): Promise<void> {
    for (let done = 0; done < data.length;) {
      const rest = { offset: BigInt(offset) + BigInt(done), data: data.subarray(done) };
      const staged = await this.#stageSome({ dataVersion, ...rest });
      if (staged === 0) throw new FsError(EIO, `nothing was staged into '${printable(this.path)}'`);
      done += staged;
    }
  }

  /** Turns offline blocks into a hole. The file must be open for writing. */
  async punchOffline({ dataVersion, offset, length }: VersionedRange): Promise<void> {
    const fields = { dataVersion, offset: BigInt(offset), len: BigInt(length) };
    const arg = Object.assign(ioc.IocPunchOffline.alloc(), fields);
    await this.ioctl(ioc.IOC_PUNCH_OFFLINE, [arg.bytes], "punch_offline ioctl");
  }

  /** Moves blocks from the file `from` into this file. */
  async moveBlocks({ from, fromOffset, length, toOffset, stage }: MoveRequest): Promise<void> {
    const arg = ioc.IocMoveBlocks.alloc();
    arg.fromFd = BigInt(from.fd);
    arg.fromOff = BigInt(fromOffset);
    arg.len = BigInt(length);
    arg.toOff = BigInt(toOffset);
    arg.dataVersion = stage ?? 0n;
    if (stage !== undefined) arg.flags = BigInt(ioc.IOC_MOVE_BLOCKS_STAGE);
    await this.ioctl(ioc.IOC_MOVE_BLOCKS, [arg.bytes], "ioctl", this.path);
  }
}
