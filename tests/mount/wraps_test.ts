/**
 * Counters across 2^31 and 2^32, wherever they pass through words of 32 bits: on the devices, in
 * messages, in shared memory. Those that stay JavaScript numbers are exact up to 2^53.
 */

import assert from "node:assert/strict";
import { SM_SIZE, SUPER_BLKNO } from "../../format/constants.ts";
import { sealBlock } from "../../format/crc32c.ts";
import { S_IFREG } from "../../format/linux.ts";
import { SuperBlock } from "../../format/super.ts";
import { bytesOfText } from "../../format/text.ts";
import { CMD_STATFS } from "../../format/wire.ts";
import { getattr } from "../../fs/ops/attr.ts";
import { gatherUpdate, lockInode, writeInode } from "../../fs/ops/inode.ts";
import { create, unlink } from "../../fs/ops/names.ts";
import { getXattr, setXattr } from "../../fs/ops/xattr.ts";
import { openDevice } from "../../fs/sys/device.ts";
import { encodeFrame, FrameReader, stampRecvSeq } from "../../net/frame.ts";
import { adminTest } from "../helpers/admin.ts";
import { assertSound, newLocalFs } from "../helpers/local_fs.ts";
import { mountTest } from "../helpers/volume.ts";

function age(meta: string, wrap: number): void {
  const device = openDevice(meta, { write: true }), block = device.allocBuffer(SM_SIZE);
  device.read(block, SUPER_BLKNO * SM_SIZE);
  Object.assign(SuperBlock.at(block), { seq: wrap - 20, nextIno: wrap - 1024 });
  sealBlock(block);
  device.write(block, SUPER_BLKNO * SM_SIZE);
  device.close();
}

for (const wrap of [2 ** 31, 2 ** 32]) {
  mountTest(`transactions and inode numbers pass ${wrap}`, {}, async (v) => {
    age(v.meta, wrap);
    await v.mount("ino_alloc_per_lock=8");
    await v.sh(
      "set -e; for i in $(seq 40); do echo $i >$i; echo $i >>all; sync all; done; rm 2 39",
    );
    await v.crash();
    await v.mount();
    await v.sh(
      "set -e; seq 40 | cmp - all; rm -f 2 39 all; for i in *; do test $(cat $i) = $i; done; sync .",
    );
    const { out } = await v.scoutfs("walk-inodes", "data_seq", "0", "-1", v.mnt);
    const entries = out.trim().split("\n").slice(1).map((line) =>
      line.trim().split(/\s+/).map(Number)
    );
    const inos = (await v.sh("stat -c %i $(ls | sort -n)")).trim().split("\n").map(Number);
    // Removed files stay listed until they are deleted.
    assert.deepEqual(entries.map((e) => e[3]).filter((ino) => inos.includes(ino)), inos);
    for (const seen of [inos, entries.map((e) => e[1])]) {
      assert.ok(seen[0] < wrap && seen.at(-1)! > wrap, `${seen}`);
    }
    await v.umountAndWait();
    assert.equal((await v.scoutfs("fsck", "-n", v.meta, v.data)).code, 0);
  });

  Deno.test(`an inode's version, entry positions and attribute ids pass ${wrap}`, async () => {
    const m = await newLocalFs(), start = wrap - 2;
    await m.run((op, fs) => {
      const h = lockInode(op, fs, 1);
      const seq = gatherUpdate(op, fs, [{ h, dataSeq: false }], { allocating: false, items: 5 });
      op.apply();
      Object.assign(h.edit(), { version: start, nextReaddirPos: start, nextXattrId: start });
      writeInode(op, fs, h, seq);
    });
    const names = [..."abcd"].map((letter) => bytesOfText(`scoutfs.srch.${letter}`));
    for (const name of names) {
      await m.run((op, fs) => create(op, fs, 1, name, S_IFREG));
      await m.run((op, fs) => setXattr(op, fs, 1, name, name, 0));
    }
    await m.sync();
    assertSound(m.cluster);
    await m.run((op, fs) => {
      const { version, nextReaddirPos, nextXattrId } = getattr(op, fs, 1);
      assert.deepEqual([version > wrap, nextReaddirPos, nextXattrId], [true, wrap + 2, wrap + 2]);
      assert.deepEqual(names.map((name) => getXattr(op, fs, 1, name)), names);
    });
    for (const name of names) await m.run((op, fs) => unlink(op, fs, 1, name));
    await m.unmount();
    assertSound(m.cluster);
  });

  Deno.test(`the numbers of messages pass ${wrap}`, () => {
    const seen: number[] = [], frame = encodeFrame(wrap - 1, wrap, CMD_STATFS, true, 0, null);
    stampRecvSeq(frame, 0, wrap + 1);
    new FrameReader("client", (h) => void seen.push(h.seq, h.id, h.recvSeq)).feed(frame);
    assert.deepEqual(seen, [wrap - 1, wrap, wrap + 1]);
  });
}

adminTest(
  "data_version passes 2^32, 2^53 and 2^64",
  `up
  for pair in '${2 ** 32 - 1} ${2 ** 32}' '${2 ** 53} ${2n ** 53n + 1n}' '${2n ** 64n - 1n} 0'; do
    set -- $pair; touch mnt/$1; scoutfs set-attr-x -v $1 mnt/$1; echo $2 | tee copy >>mnt/$1
    fails 1 Stale scoutfs release -V $1 mnt/$1
    is $(scoutfs get-attr-x -v mnt/$1) $2; cmp copy mnt/$1
  done; down`,
);
