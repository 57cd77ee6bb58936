/** The inode that the reference leaves when a creation loses the race for its name is no damage. */

import assert from "node:assert/strict";
import { metaSeqKey } from "../../../format/item_keys.ts";
import { Inode, inodeKey } from "../../../format/items.ts";
import { checkVolume } from "../../../fs/check/check.ts";
import { repairVolume } from "../../../fs/repair/repair.ts";
import {
  manifest,
  repairOptions,
  smallVolume,
  Surgeon,
} from "../../helpers/damage/repair_support.ts";

async function withInode(fields: Partial<Inode>, { isIndexed = false } = {}) {
  const v = await smallVolume(), s = new Surgeon(v.meta), ino = Math.max(...v.inos.values()) + 1;
  const inode = Inode.read(new Uint8Array(Inode.SIZE), 2);
  Object.assign(inode, { nlink: 1, metaSeq: 1, dataSeq: 1, nextReaddirPos: 2, ...fields });
  s.insertItem(inodeKey(ino), inode.bytes);
  if (isIndexed) s.insertItem(metaSeqKey(1, ino));
  return { ...v, codes: checkVolume(v.meta, v.data).problems.map(({ code }) => code) };
}

Deno.test("what create, mkdir and symlink leave is only mentioned, and no repair gives it a name", async () => {
  for (const mode of [0o100644, 0o40755, 0o120777]) {
    const { meta, data, codes } = await withInode({ mode, nextXattrId: 2 }),
      before = manifest(meta, data);
    assert.deepEqual(codes, ["inode-leftover"]);
    assert.equal(repairVolume(meta, data, repairOptions()).commits, 0);
    assert.deepEqual(manifest(meta, data), before);
  }
});

Deno.test("a nameless inode with an index item, or with a size, is damage", async () => {
  const mode = 0o100644;
  for (
    const { codes } of [
      await withInode({ mode }, { isIndexed: true }),
      await withInode({ mode, size: 1 }),
    ]
  ) {
    assert.deepEqual(
      [codes.includes("inode-nlink"), codes.includes("inode-leftover")],
      [true, false],
    );
  }
});
