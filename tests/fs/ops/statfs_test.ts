/** The metadata space that df does not show as free. */

import assert from "node:assert/strict";
import { reservedMetaBlocks } from "../../../fs/ops/statfs.ts";
import { LocalFs, newLocalFs } from "../../helpers/local_fs.ts";

Deno.test("the reserve is that of as many mounts as the volume has", async () => {
  const asked: number[] = [];
  const m = await newLocalFs({ parts: { reservedMetaBlocks: (_, mounts) => asked.push(mounts) } });
  await reservedMetaBlocks(m.fs);
  const other = await LocalFs.mount(m.cluster);
  await reservedMetaBlocks(m.fs);
  await other.unmount();
  await reservedMetaBlocks(m.fs);
  assert.deepEqual(asked, [1, 2, 1]);
});
