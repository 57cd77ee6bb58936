/**
 * Discards, as system calls on the runtime's threads: BLKDISCARD for a block device, a punched hole
 * for an image file. Like a write through AIO, neither outlives its process.
 */

import type { BlockDevice } from "../device.ts";
import type { SystemReactor } from "../reactor.ts";

const { symbols: calls } = Deno.dlopen("libc.so.6", {
  ioctl: { parameters: ["i32", "u64", "buffer"], result: "i32", nonblocking: true },
  fallocate: { parameters: ["i32", "i32", "i64", "i64"], result: "i32", nonblocking: true },
});

const BLKDISCARD = 0x1277n;
/** FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE. */
const PUNCH = 3;

/** Whether it succeeded: another thread's errno cannot be read. */
export async function discardOnThread(
  reactor: SystemReactor,
  dev: BlockDevice,
  off: number,
  bytes: number,
): Promise<boolean> {
  const range = BigUint64Array.of(BigInt(off), BigInt(bytes));
  const call = dev.isBlockDevice
    ? calls.ioctl(dev.fd, BLKDISCARD, range)
    : calls.fallocate(dev.fd, PUNCH, range[0], range[1]);
  return await reactor.outside(call) === 0;
}
