/** The two copies of a volume's cluster key, under damage, power cuts and a later mkfs. */

import assert from "node:assert/strict";
import { SM_SIZE } from "../../../format/constants.ts";
import { DATA_KEY_OFFSET, type KeyRecord, META_KEY_OFFSET } from "../../../format/key_record.ts";
import type { Device } from "../../../fs/io/device.ts";
import { DeviceError, FsError } from "../../../fs/io/errors.ts";
import { MemDevice } from "../../../fs/io/memory_device.ts";
import { WrappedDevice } from "../../../fs/io/wrapped_device.ts";
import { readKeyRecord, writeKeyRecord } from "../../../fs/volume/key_record.ts";

const FSID = 0x0123456789abcdefn;
const keyOf = (byte: number): KeyRecord => ({ secret: new Uint8Array(32).fill(byte) });
const OLD = keyOf(1), NEW = keyOf(2), NONE: KeyRecord = { secret: null };

function devices(record: KeyRecord | null): [MemDevice, MemDevice] {
  const [meta, data] = [new MemDevice(1 << 20), new MemDevice(1 << 20)];
  if (record !== null) writeKeyRecord(meta, data, FSID, record);
  return [meta, data];
}

const read = (meta: Device, data: Device, fsid = FSID) => readKeyRecord(meta, () => data, fsid);

function change(device: Device, offset: number, how: (block: Uint8Array) => void): void {
  const block = device.allocBuffer(SM_SIZE);
  device.read(block, offset);
  how(block);
  device.write(block, offset);
}

class Unreadable extends WrappedDevice {
  override read(): void {
    throw new DeviceError(this.name, "bad sector");
  }
}

Deno.test("a key, the choice of none, and no record are told apart", () => {
  for (const record of [OLD, NONE, null]) assert.deepEqual(read(...devices(record)), record);
});

Deno.test("the record of a volume that was formatted over does not count", () => {
  assert.equal(read(...devices(OLD), FSID + 1n), null);
});

Deno.test("one lost copy is survived, and two are not taken for the absence of a key", () => {
  for (const at of [0, 4, 8, 16, 47, SM_SIZE - 1]) {
    const [meta, data] = devices(OLD);
    change(meta, META_KEY_OFFSET, (block) => block[at] ^= 1);
    assert.deepEqual(read(meta, data), OLD);
    change(data, DATA_KEY_OFFSET, (block) => block[at] ^= 1);
    assert.ok(read(meta, data) instanceof FsError, `byte ${at}`);
    change(meta, META_KEY_OFFSET, (block) => block.fill(0));
    assert.ok(read(meta, data) instanceof FsError, `byte ${at}`);
  }
  const [meta, data] = devices(OLD), [blankMeta, blankData] = devices(null);
  assert.deepEqual(read(blankMeta, data), OLD);
  assert.deepEqual(read(new Unreadable(meta), data), OLD);
  assert.ok(read(new Unreadable(meta), blankData) instanceof FsError);
  assert.ok(read(blankMeta, new Unreadable(data)) instanceof FsError);
});

Deno.test("a write that is torn at any byte of the record leaves the old one or the new one", () => {
  for (const [old, next] of [[OLD, NEW], [OLD, NONE], [NONE, NEW]]) {
    for (let arrived = 0; arrived <= 48; arrived++) {
      for (const victim of [0, 1]) {
        const both = devices(old), written: Device[] = [...both];
        written[victim] = new class extends WrappedDevice {
          override write(buf: Uint8Array, off: number): void {
            change(this.dev, off, (block) => block.set(buf.subarray(0, arrived)));
            throw new DeviceError(this.name, "power cut");
          }
        }(both[victim]);
        assert.throws(() => writeKeyRecord(written[0], written[1], FSID, next), /power cut/);
        const isNew = victim === 0 && arrived > 0;
        assert.deepEqual(read(...both), isNew ? next : old, `${arrived} bytes to device ${victim}`);
      }
    }
  }
});
