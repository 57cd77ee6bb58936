/**
 * A program that does an agent's work for ever: `archive_agent.ts MOUNT COPIES`. It releases each
 * file, punches its first block, which must be zeros, and brings the data back by staging or by
 * moving blocks; some files only half, so that they stay partly offline. Ends when the mount does.
 */

import * as ioc from "../../format/ioctl.ts";
import { OpenPath, pointerTo } from "./raw_ioctl.ts";
import { libc, O_RDWR } from "../../fs/sys/libc.ts";

const BLOCK = 4096;
const [mount, copies] = Deno.args as [string, string];
const files = [...Deno.readDirSync(copies)].map(({ name }) => name).sort();

function releaseAndPunch(file: OpenPath, dataVersion: bigint): void {
  const all = Object.assign(ioc.IocRelease.alloc(), { dataVersion, length: 1n << 40n });
  file.ioctl(ioc.IOC_RELEASE, all.bytes);
  const first = Object.assign(ioc.IocPunchOffline.alloc(), { dataVersion, len: BigInt(BLOCK) });
  file.ioctl(ioc.IOC_PUNCH_OFFLINE, first.bytes);
}

function stage(file: OpenPath, dataVersion: bigint, data: Uint8Array): void {
  const fields = { dataVersion, bufPtr: pointerTo(data), length: data.length };
  file.ioctl(ioc.IOC_STAGE, Object.assign(ioc.IocStage.alloc(), fields).bytes);
}

function move(file: OpenPath, dataVersion: bigint, data: Uint8Array): void {
  Deno.writeFileSync(`${mount}/part`, data.subarray(BLOCK));
  using part = new OpenPath(`${mount}/part`, O_RDWR);
  const arg = Object.assign(ioc.IocMoveBlocks.alloc(), {
    dataVersion,
    fromFd: BigInt(part.fd),
    len: BigInt(data.length - BLOCK),
    toOff: BigInt(BLOCK),
    flags: BigInt(ioc.IOC_MOVE_BLOCKS_STAGE),
  });
  file.ioctl(ioc.IOC_MOVE_BLOCKS, arg.bytes);
}

for (let round = 0;; round++) {
  for (const [i, name] of files.entries()) {
    const data = Deno.readFileSync(`${copies}/${name}`), turn = round + i;
    using file = new OpenPath(`${mount}/${name}`, O_RDWR);
    const st = ioc.IocStatMore.alloc();
    file.ioctl(ioc.IOC_STAT_MORE, st.bytes);
    releaseAndPunch(file, st.dataVersion);
    // Without commits a kill would only bring the beginning back.
    if (turn % 4 === 0) libc.fdatasync(file.fd);
    const bytes = turn % 3 === 0 ? Math.floor(data.length / 2 / BLOCK) * BLOCK : data.length;
    (turn % 2 === 0 ? stage : move)(file, st.dataVersion, data.subarray(0, bytes));
  }
  if (round === 3) console.log("working");
}
