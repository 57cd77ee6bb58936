/** A file or directory of a running mount: the ioctls about one inode (interfaces §9). */

import { SM_SIZE } from "../../format/constants.ts";
import { EIO } from "../../format/errno.ts";
import * as ioc from "../../format/ioctl.ts";
import { printable, textOfBytes } from "../../format/text.ts";
import { FsError } from "../io/errors.ts";
import { addressOf } from "../sys/libc.ts";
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
/** STAGE counts in 31 bits. */
const MAX_STAGE = 1 << 30;

/** Bytes of certain contents; ESTALE if the file has others. */
export interface VersionedRange {
  readonly dataVersion: bigint;
  readonly offset: U64;
  readonly length: U64;
}

export interface StageRequest {
  readonly dataVersion: bigint;
  readonly offset: U64;
  /** Whole blocks, or up to the end of the file. */
  readonly data: Uint8Array;
}

export interface MoveRequest {
  readonly from: Descriptor;
  readonly fromOffset: U64;
  readonly length: U64;
  readonly toOffset: U64;
  /** Stages into offline blocks of the contents with this data_version. */
  readonly stage?: bigint;
}

export type StatMore = Omit<Attributes, "ctime" | "size" | "retention" | "project">;

export const openFile = async (path: string, options: OpenOptions = {}): Promise<LiveFile> =>
  new LiveFile(await openPath(path, options));

export class LiveFile extends Descriptor {
  /** The same inode with other flags of open(2). */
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

  /** Those named, or all; of one moment. */
  async attributes<K extends keyof Attributes>(names?: readonly K[]): Promise<Pick<Attributes, K>> {
    const arg = attributeRequest(names ?? ATTRIBUTES);
    await this.ioctl(ioc.IOC_GET_ATTR_X, [arg.bytes], "attr_x ioctl", this.path);
    return decodeAttributes(arg);
  }

  async setAttributes(changes: AttributeChanges): Promise<void> {
    await this.ioctl(ioc.IOC_SET_ATTR_X, [encodeChanges(changes).bytes], "attr_x ioctl", this.path);
  }

  /** The older call for restoring a new file: what is absent becomes zero. */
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

  /** Batches of the extents that touch the bytes from `start` up to `end`. */
  extents(start: U64 = 0, end: U64 = MAX_SIZE): AsyncGenerator<Extent[]> {
    return extentsOf(this, BigInt(start), BigInt(end));
  }

  /** Whole blocks; by default as many as the file has. It must be open for writing. */
  async release(range: Partial<VersionedRange> & { dataVersion: bigint }): Promise<void> {
    const arg = ioc.IocRelease.alloc();
    arg.dataVersion = range.dataVersion;
    arg.offset = BigInt(range.offset ?? 0);
    arg.length = BigInt(
      range.length ?? (BigInt((await this.stat()).size) + BLOCK - 1n) / BLOCK * BLOCK,
    );
    await this.ioctl(ioc.IOC_RELEASE, [arg.bytes], "release ioctl");
  }

  /** One call; returns the bytes staged. */
  #stageSome({ dataVersion, offset, data }: StageRequest): Promise<number> {
    const arg = ioc.IocStage.alloc();
    arg.dataVersion = dataVersion;
    arg.bufPtr = addressOf(data);
    arg.offset = BigInt(offset);
    arg.length = Math.min(data.length, MAX_STAGE);
    return this.ioctl(ioc.IOC_STAGE, [arg.bytes, data], "stage ioctl", this.path);
  }

  /** All of the data: after a short call the next one tells why. It must be open for writing. */
  async stage({ dataVersion, offset, data }: StageRequest): Promise<void> {
    for (let done = 0; done < data.length;) {
      const rest = { offset: BigInt(offset) + BigInt(done), data: data.subarray(done) };
      const staged = await this.#stageSome({ dataVersion, ...rest });
      if (staged === 0) throw new FsError(EIO, `nothing was staged into '${printable(this.path)}'`);
      done += staged;
    }
  }

  /** Offline blocks become a hole. The file must be open for writing. */
  async punchOffline({ dataVersion, offset, length }: VersionedRange): Promise<void> {
    const fields = { dataVersion, offset: BigInt(offset), len: BigInt(length) };
    const arg = Object.assign(ioc.IocPunchOffline.alloc(), fields);
    await this.ioctl(ioc.IOC_PUNCH_OFFLINE, [arg.bytes], "punch_offline ioctl");
  }

  /** Into this file. */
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
