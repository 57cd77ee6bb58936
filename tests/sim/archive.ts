/**
 * The archive of a simulated cluster, and what its agents do by ioctls. None of it changes what a file
 * contains, so the history need not know: a wrong byte shows in a later read, a waiter that is not
 * listed or not woken as a process that never ends.
 */

import { EINVAL, EIO, ENOENT, ESTALE } from "../../format/errno.ts";
import * as ioc from "../../format/ioctl.ts";
import { ROOT_NODE } from "../../fs/fuse/abi.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { History } from "./history.ts";
import type { SimHost } from "./host.ts";
import { type Kernel, type Node, type OpenFile, PAGE } from "./kernel.ts";
import { CHANGER } from "./threads.ts";

/** Pages of a file at most. */
export const PAGES = 6;

async function versionOf(kernel: Kernel, node: Node): Promise<bigint> {
  const { output } = await kernel.ioctl(node, ioc.IOC_STAT_MORE, new Uint8Array());
  return ioc.IocStatMore.at(output).dataVersion;
}

export class Archive {
  /** The values of all pages, by inode and version. */
  readonly #copies = new Map<string, number[]>();
  /** Proof that a run got there. */
  readonly counts = { released: 0, staged: 0, killed: 0, aliases: 0 };

  /** Copies a file and releases it from `page` on; ESTALE if it changes in between. */
  async release(kernel: Kernel, file: OpenFile, page: number): Promise<void> {
    const { node } = file, dataVersion = await versionOf(kernel, node), copy = [];
    for (let i = 0; i < PAGES; i++) copy.push(await kernel.read({ ...file, direct: true }, i));
    if (await versionOf(kernel, node) !== dataVersion) return;
    this.#copies.set(`${node.ino}@${dataVersion}`, copy);
    const range = { dataVersion, offset: BigInt(page * PAGE), length: BigInt(PAGES * PAGE) };
    await kernel.ioctl(node, ioc.IOC_RELEASE, Object.assign(ioc.IocRelease.alloc(), range).bytes);
    this.counts.released++;
  }

  /** Stages a page of a file that has offline blocks. */
  async stage(kernel: Kernel, node: Node, page: number): Promise<void> {
    const { output } = await kernel.ioctl(node, ioc.IOC_STAT_MORE, new Uint8Array());
    const { dataVersion, offlineBlocks } = ioc.IocStatMore.at(output);
    if (Number(offlineBlocks) === 0) return;
    const copy = this.#copies.get(`${node.ino}@${dataVersion}`);
    if (copy === undefined) throw new Error(`${node.ino} changed while it was offline`);
    const data = new Uint8Array(PAGE);
    new DataView(data.buffer).setUint32(0, copy[page], true);
    const range = { dataVersion, offset: BigInt(page * PAGE), length: PAGE };
    try {
      await kernel.ioctl(
        node,
        ioc.IOC_STAGE,
        Object.assign(ioc.IocStage.alloc(), range).bytes,
        data,
      );
      this.counts.staged++;
    } catch (e) {
      // Behind the end of the file.
      if (!(e instanceof FsError) || e.errno !== EINVAL) throw e;
    }
  }

  /** Stages the first block that a host lists, having changed the owner of its file by path. */
  async recall(host: SimHost, id: number, history: History): Promise<void> {
    const { kernel } = host, found = new Uint8Array(ioc.IocDataWaitingEntry.SIZE);
    const { bytes } = Object.assign(ioc.IocDataWaiting.alloc(), { entsNr: 1 });
    const { result } = await kernel.ioctl(
      kernel.node(ROOT_NODE),
      ioc.IOC_DATA_WAITING,
      bytes,
      found,
    );
    if (result === 0) return;
    const { ino, iblock } = ioc.IocDataWaitingEntry.at(found), node = kernel.node(ino);
    node.users++;
    try {
      await this.#chownByAlias(kernel, ino, id, history);
      await this.stage(kernel, node, iblock);
    } catch (e) {
      const expected = [ENOENT, ESTALE, ...host.diskFails ? [EIO] : []];
      if (!(e instanceof FsError) || !expected.includes(e.errno)) throw e;
    } finally {
      kernel.put(node);
    }
  }

  async #chownByAlias(kernel: Kernel, ino: number, id: number, history: History): Promise<void> {
    const hidden = await kernel.lookupAs(CHANGER, ROOT_NODE, ".scoutfs");
    const numbers = await kernel.lookupAs(CHANGER, hidden!.ino, "ino");
    const node = await kernel.lookupAs(CHANGER, numbers!.ino, `${ino}`);
    if (node === null) return;
    try {
      // The wait has ended meanwhile.
      if (node.ino === ino) return;
      const write = history.write(id, `owner of ${ino}`, history.fresh());
      await kernel.chown(node, write.value);
      history.done(write);
      this.counts.aliases++;
    } finally {
      kernel.put(node);
    }
  }
}
