/** Lists that a mount hands out in parts end with an error if the mount makes no progress. */

import assert from "node:assert/strict";
import { IocListxattrHidden } from "../../../format/ioctl.ts";
import type { InodeOpener } from "../../../fs/live/by_number.ts";
import { LiveFile } from "../../../fs/live/file.ts";
import { MountedFile } from "../../../fs/live/volume_file.ts";
import type { CallArgument } from "../../../fs/sys/system_calls.ts";

function fileThatAnswers(answer: (args: readonly CallArgument[]) => number): LiveFile {
  let count = 0;
  const calls = (_: string, args: readonly CallArgument[]) => {
    assert.ok(++count < 100, "it asks for ever");
    return Promise.resolve(answer(args));
  };
  return new LiveFile({ fd: -1, path: "inode 7", calls, onHint: undefined });
}

async function rangesOf(offsets: readonly number[]) {
  const left = [...offsets];
  const file = fileThatAnswers(() => left.length > 1 ? left.shift()! : left[0]);
  const inodes = { way: "handle", open: () => Promise.resolve(file) } as unknown as InodeOpener;
  return await Array.fromAsync((await MountedFile.open(inodes, 7)).dataRanges());
}

Deno.test("SEEK_DATA and SEEK_HOLE may agree once, but not for ever", async () => {
  const END = -6;
  assert.deepEqual(await rangesOf([0, 0, 4096, 5000, END]), [{ offset: 4096, length: 904 }]);
  await assert.rejects(rangesOf([8192]), /inode 7 has both data and a hole at byte 8192/);
});

Deno.test("a list of hidden attributes whose position stays or goes back is an error", async () => {
  for (const positions of [[5], [5, 9, 0]]) {
    let nr = 0;
    const file = fileThatAnswers(([, , arg]) => {
      IocListxattrHidden.at(arg as Uint8Array).hashPos = positions[nr++ % positions.length];
      return 2;
    });
    await assert.rejects(Array.fromAsync(file.hiddenXattrNames()), /'inode 7' does not end/);
  }
});
