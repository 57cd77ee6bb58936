/** Many tests take an equal checksum as proof that nothing was written. */

import assert from "node:assert/strict";
import { LG_SIZE, SM_SIZE } from "../../format/constants.ts";
import { MemDevice } from "../../fs/io/memory_device.ts";
import { checksumOf, saveImage } from "./images.ts";

Deno.test("the checksum of an image follows each byte, its place, and the size", () => {
  const size = 2 * LG_SIZE + SM_SIZE, path = Deno.makeTempFileSync();
  const blank = new Uint8Array(size);
  const images = [0, 1, LG_SIZE, size - 1].map((at) => blank.with(at, 1))
    .concat(blank, blank.with(0, 2), blank.slice(SM_SIZE));
  const checksums = images.map((image) => {
    const dev = MemDevice.fromImage(image);
    saveImage(dev, path);
    assert.deepEqual([Deno.readFileSync(path), checksumOf(path)], [image, checksumOf(dev)]);
    return checksumOf(dev);
  });
  Deno.removeSync(path);
  assert.equal(new Set(checksums).size, images.length);
});
