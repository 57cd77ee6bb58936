/** Destroys a block of a real metadata device, so that `fsck` has to drop files. */

import { LG_SIZE } from "../../../format/constants.ts";
import { inodeKey } from "../../../format/items.ts";
import { openDevice } from "../../../fs/sys/device.ts";
import { Surgeon } from "./repair_support.ts";

/** The leaf with this inode, in each tree that has several. */
export function wipeLeaf(path: string, ino: number): void {
  const meta = openDevice(path, { write: true }),
    s = new Surgeon(meta),
    block = meta.allocBuffer(LG_SIZE);
  for (const { root } of s.itemTrees().filter(({ root }) => root.height > 1)) {
    meta.write(block, s.leafOf(root, inodeKey(ino))! * LG_SIZE);
  }
  meta.flush();
  meta.close();
}
