/** Large buffers that are used again: the first use of new memory costs more than copying into it. */

import { alignedBuffer } from "../../fs/live/buffers.ts";

export const BLOCK_BYTES = 4 << 20;
const MOST_SPARES = 6;

const spares: Uint8Array[] = [];

/** It may still hold what its last user has left. */
export const takeBlock = (bytes = BLOCK_BYTES): Uint8Array =>
  (bytes === BLOCK_BYTES ? spares.pop() : undefined) ?? alignedBuffer(bytes);

/** Only when no call or thread can use it any more. In doubt, leave it to the collector. */
export function giveBlockBack(block: Uint8Array): void {
  if (block.length === BLOCK_BYTES && spares.length < MOST_SPARES) spares.push(block);
}
