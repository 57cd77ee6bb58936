/** `scoutfs fsck` on image files: -p, -y, --undo, --undo-apply and their exit statuses. */

import assert from "node:assert/strict";
import { openDevice } from "../../../fs/sys/device.ts";
import type { Device } from "../../../fs/io/device.ts";
import { manifest, smallVolume, Surgeon } from "../../helpers/damage/repair_support.ts";
import { editSuper, wipe } from "../../helpers/damage/supers_support.ts";
import { checksumOf, saveImage } from "../../helpers/images.ts";
import { fsck } from "./program.ts";

Deno.test("fsck: repairs, undoes, and says so with its exit status", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const meta = `${dir}/meta`, data = `${dir}/data`, undo = `${dir}/undo`;
    const v = await smallVolume();
    saveImage(v.meta, meta);
    saveImage(v.data, data);
    assert.equal((await fsck("-n", meta, data)).code, 0);
    assert.equal((await fsck("-p", meta, data)).code, 0);
    assert.deepEqual(checksumOf(meta), checksumOf(v.meta), "a sound volume is not written");

    const dev = openDevice(meta, { write: true });
    const s = new Surgeon(dev);
    s.editSuper((sb) => sb.dataAlloc.totalLen += 7);
    s.editInode(v.inos.get("file3")!, (i) => i.flags = 0x4000);
    dev.close();
    const damaged = checksumOf(meta);

    assert.equal((await fsck("-n", meta, data)).code, 4);
    assert.deepEqual(checksumOf(meta), damaged, "-n writes nothing");
    const preened = await fsck("-p", "--undo", undo, meta, data);
    assert.equal(preened.code, 1 | 4, preened.out + preened.err);
    assert.match(preened.out, /extent-total/);
    assert.equal((await fsck("-y", "--undo", undo, meta, data)).code, 8, "undo files are kept");
    const repaired = await fsck("-y", "--undo", `${undo}2`, meta, data);
    assert.equal(repaired.code, 1, repaired.out + repaired.err);
    assert.equal((await fsck("-n", meta, data)).code, 0);

    // Another device of the same size, with a super block that the repair did not see.
    const other = `${dir}/other`;
    await Deno.copyFile(data, other);
    const sb = openDevice(other, { write: true });
    editSuper(sb, (_, block) => block.hdr.seq += 5n, true);
    sb.close();
    const foreign = checksumOf(other);
    const refused = await fsck("--undo-apply", `${undo}2`, meta, other);
    assert.equal(refused.code, 8, refused.out);
    assert.match(refused.err, /other has been changed since that repair/);
    assert.deepEqual(checksumOf(other), foreign);

    for (const file of [`${undo}2`, undo]) {
      const applied = await fsck("--undo-apply", file, meta, data);
      assert.equal(applied.code, 0, applied.err);
    }
    assert.deepEqual(checksumOf(meta), damaged, "all bytes are back");
    assert.deepEqual(checksumOf(data), checksumOf(v.data));
    assert.equal((await fsck("--undo-apply", undo, data, meta)).code, 8, "swapped devices");
    assert.equal((await fsck("-p", "-y", meta, data)).code, 16);
    assert.equal((await fsck("--undo", "x", "--undo-apply", undo, meta, data)).code, 16);
    assert.match((await fsck("--undo-apply", dir, meta, data)).err, /this is not an undo file/);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("fsck: both super blocks are gone, the quorum slots are given", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const meta = `${dir}/meta`, data = `${dir}/data`;
    const v = await smallVolume(), healthy = [...manifest(v.meta, v.data)];
    wipe(v.meta);
    wipe(v.data);
    const lost = [checksumOf(v.meta), checksumOf(v.data)];
    saveImage(v.meta, meta);
    saveImage(v.data, data);
    const refused = await fsck("-y", meta, data);
    assert.equal(refused.code, 4, refused.out + refused.err);
    assert.match(refused.out + refused.err, /--quorum-slot NR,ADDR,PORT/);
    assert.deepEqual([checksumOf(meta), checksumOf(data)], lost);
    for (const slot of ["15,127.0.0.1,1", "0,127.0.0.1,0", "0,300.0.0.1,1", "0,127.0.0.1"]) {
      assert.equal((await fsck("-y", "--quorum-slot", slot, meta, data)).code, 16, slot);
    }
    const slots = ["--quorum-slot", "0,127.0.0.1,42000", "-Q", "1,127.0.0.1,42001"];
    const repaired = await fsck("-y", ...slots, meta, data);
    assert.equal(repaired.code, 1, repaired.out + repaired.err);
    assert.equal((await fsck("-n", meta, data)).code, 0);
    const devices = [meta, data].map((path) => openDevice(path, { write: false }));
    assert.deepEqual([...manifest(devices[0] as Device, devices[1] as Device)], healthy);
    for (const dev of devices) dev.close();
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
