/** Destroys blocks of a real metadata device, so that `fsck` has to drop files. */

import { BlockHeader } from "../../../format/block.ts";
import { type BlockBytes, blockLevel, findItemGE, itemKey } from "../../../format/btree_block.ts";
import { LG_SIZE, MAGIC_BTREE } from "../../../format/constants.ts";
import { inodeKey } from "../../../format/items.ts";
import { openDevice } from "../../../fs/sys/device.ts";
import { Surgeon } from "./repair_support.ts";

function hasItemOf(leaf: BlockBytes, ino: number): boolean {
  const item = findItemGE(leaf, inodeKey(ino));
  return item !== 0 && itemKey(leaf, item).compare(inodeKey(ino + 1)) < 0;
}

/**
 * Wipes every leaf with an item of the inode, unless it is the root of a tree. Merges run at any time,
 * and leave leaves outside the trees: the next server splices their result, and `fsck` salvages their inputs.
 */
export function wipeLeaves(path: string, ino: number): void {
  const meta = openDevice(path, { write: true }), s = new Surgeon(meta);
  const roots = s.itemTrees().map(({ root }) => root.ref.blkno);
  const buf = meta.allocBuffer(LG_SIZE), v = new DataView(buf.buffer, buf.byteOffset, LG_SIZE);
  for (let blkno = 0, end = s.superBlock().totalMetaBlocks; blkno < end; blkno++) {
    meta.read(buf, blkno * LG_SIZE);
    const isLeaf = new BlockHeader(v, 0).magic === MAGIC_BTREE && blockLevel({ buf, v }) === 0;
    if (isLeaf && !roots.includes(blkno) && hasItemOf({ buf, v }, ino)) {
      meta.write(buf.fill(0), blkno * LG_SIZE);
    }
  }
  meta.flush();
  meta.close();
}
