/** Each kind of damage gets into the volume's record, and stays until a check finds it gone. */

import assert from "node:assert/strict";
import { Recheck } from "../../../cli/fsck/damage_record.ts";
import { damageProblems, knownDamage } from "../../../cli/status/damage.ts";
import { LG_SIZE, SM_SIZE } from "../../../format/constants.ts";
import {
  afterCheck,
  DAMAGE_OFFSET,
  decodeDamage,
  encodeDamage,
  NO_DAMAGE,
  withDamage,
  withLostWrites,
} from "../../../format/damage_record.ts";
import { EIO, ENODATA } from "../../../format/errno.ts";
import { extentKey, inodeKey } from "../../../format/items.ts";
import { checkVolume } from "../../../fs/check/check.ts";
import { readDamage } from "../../../fs/io/damage_block.ts";
import { showsDamage, transferError } from "../../../fs/io/errors.ts";
import { getattr } from "../../../fs/ops/attr.ts";
import { create, unlink } from "../../../fs/ops/names.ts";
import { repairVolume } from "../../../fs/repair/repair.ts";
import {
  bytes,
  repairOptions,
  smallVolume,
  Surgeon,
  type Volume,
} from "../../helpers/damage/repair_support.ts";
import { LocalCluster } from "../../helpers/local_cluster.ts";
import { LocalFs } from "../../helpers/local_fs.ts";
import { readBytes } from "../../helpers/read_bytes.ts";
import { root } from "../../helpers/ioctl_bench.ts";

const fsidOf = ({ meta }: Volume): bigint => new Surgeon(meta).superBlock().hdr.fsid;
const recordOf = (v: Volume) => readDamage(v.data, fsidOf(v));
const kindsOf = (v: Volume): string[] => [...new Set(recordOf(v).findings.map(({ kind }) => kind))];
const mount = async ({ meta, data }: Volume) => LocalFs.mount(await LocalCluster.open(meta, data));

/** The last file, and the offset of the leaf that has its inode. */
function lastLeaf(v: Volume): { ino: number; off: number } {
  const ino = v.inos.get("file39")!, s = new Surgeon(v.meta), { root } = s.itemTrees().at(-1)!;
  return { ino, off: s.leafOf(root, inodeKey(ino))! * LG_SIZE };
}

/** As `fsck` does. */
function recheck(v: Volume): number[] {
  const run = new Recheck(v.meta, v.data);
  run.tellDevice(v.data, checkVolume(v.meta, v.data, run.options));
  return run.unreadableInodes;
}

for (const kind of ["corrupt", "fail"] as const) {
  Deno.test(`a metadata block whose reads ${kind} is counted, and recorded for all mounts`, async () => {
    const v = await smallVolume(), { ino, off } = lastLeaf(v);
    v.meta.inject({ op: "read", kind, nth: 0, sticky: true, from: off, to: off + LG_SIZE });
    const m = await mount(v), other = await LocalFs.mount(m.cluster);
    for (let i = 0; i < 3; i++) {
      await assert.rejects(m.run((op, fs) => getattr(op, fs, ino)), { errno: EIO });
    }
    await m.fs.damage.settled();
    assert.deepEqual([m.fs.damage.count, (await other.fs.damage.read()).findings.length], [3, 1]);
    assert.deepEqual(kindsOf(v), ["metadata"]);
    await Promise.all([m.crash(), other.crash()]);
    recheck(v);
    assert.deepEqual(kindsOf(v), ["metadata"]);
    v.meta.clearFaults();
    recheck(v);
    assert.deepEqual(kindsOf(v), []);
  });
}

Deno.test("merging that cannot get past a block is recorded, although no program has met it", async () => {
  const v = await smallVolume(), { off } = lastLeaf(v);
  v.meta.write(v.meta.allocBuffer(LG_SIZE), off);
  const m = await mount(v);
  m.cluster.mergeSoon = true;
  await m.run((op, fs) => create(op, fs, 1, bytes("new"), 0o100644));
  await m.sync();
  for (let i = 0; i < 5; i++) await m.cluster.timers.advance(10_000);
  assert.deepEqual(kindsOf(v), ["merging"]);
  assert.match(m.log.join("\n"), /log merging: metadata block \d+: crc/);
  assert.match(
    damageProblems(knownDamage(v.meta, v.data, fsidOf(v))).join(),
    /merging has stalled: run/,
  );
  await m.crash();
  const run = new Recheck(v.meta, v.data);
  const { after } = repairVolume(v.meta, v.data, {
    ...repairOptions(),
    beforeLoss: (data) => run.noteLossyRepair(data),
  });
  run.tellDevice(v.data, after);
  assert.deepEqual([kindsOf(v), recordOf(v).lossyRepairAt > 0], [[], true]);
});

Deno.test("an unreadable sector of the data device counts for as long as a file has it", async () => {
  const v = await smallVolume(), ino = v.inos.get("file0")!, m = await mount(v);
  const extent = new Surgeon(v.meta).value(extentKey(ino, 0, 1))!;
  const from = Number(new DataView(extent.buffer, extent.byteOffset).getBigUint64(0, true)) *
    SM_SIZE;
  v.data.inject({ op: "read", kind: "fail", nth: 0, sticky: true, from, to: from + SM_SIZE });
  await assert.rejects(readBytes(m.fs, { ino, offset: 0, length: 1000, caller: root, id: 1 }), {
    errno: EIO,
  });
  await m.fs.damage.settled();
  assert.deepEqual([recheck(v), kindsOf(v)], [[ino], ["data"]]);
  assert.deepEqual(knownDamage(v.meta, v.data, fsidOf(v)).files, ["/file0"]);
  await m.run((op, fs) => unlink(op, fs, 1, bytes("file0")));
  await m.run((op, fs) => unlink(op, fs, v.inos.get("a/b")!, bytes("hard")));
  await m.unmount();
  assert.deepEqual([recheck(v), kindsOf(v)], [[], []]);
});

Deno.test("a bad sector is EIO, whatever Linux calls it; a write that fails is no damage", () => {
  const failed = (what: string) => transferError("dev", { what, bytes: 1, off: 0 }, "why", ENODATA);
  assert.deepEqual([failed("read").errno, showsDamage(failed("read"))], [EIO, true]);
  assert.equal(showsDamage(failed("write")), false);
});

Deno.test("what the data device does not take is known here, and written when it can be", async () => {
  const v = await smallVolume(), m = await mount(v);
  v.data.inject({
    op: "write",
    kind: "fail",
    nth: 0,
    sticky: true,
    from: DAMAGE_OFFSET,
    to: DAMAGE_OFFSET + 1,
  });
  m.fs.reportCorruption("a source", "its details");
  assert.deepEqual([(await m.fs.damage.read()).findings.length, kindsOf(v)], [1, []]);
  assert.match(m.log.join("\n"), /other nodes cannot be told of the damage/);
  v.data.clearFaults();
  await m.fs.damage.read();
  assert.deepEqual(kindsOf(v), ["metadata"]);
});

Deno.test("a record whose sector cannot be read is left by mounts, and written anew by a check", async () => {
  const v = await smallVolume(), m = await mount(v), before = v.data.snapshot();
  v.data.inject({
    op: "read",
    kind: "fail",
    nth: 0,
    sticky: true,
    from: DAMAGE_OFFSET,
    to: DAMAGE_OFFSET + 1,
  });
  m.fs.reportCorruption("a source", "its details");
  await assert.rejects(m.fs.damage.read(), { errno: EIO });
  await m.crash();
  assert.deepEqual(recordOf({ ...v, data: v.data.snapshot() }), recordOf({ ...v, data: before }));
  recheck(v);
  v.data.clearFaults();
  assert.deepEqual([kindsOf(v), recordOf(v).serial], [[], 1]);
});

const finding = (text: string) => ({ kind: "metadata" as const, text, host: "h", at: 1 });

Deno.test("a check does not clear what was met while it ran, even if the record is full", () => {
  const many = Array.from({ length: 20 }, (_, i) => finding(`${i}`));
  const before = withDamage(NO_DAMAGE, { findings: many, files: [] });
  const clean = { serial: before.serial, findings: [], files: [] };
  assert.deepEqual(afterCheck(before, clean).findings, []);
  const later = withDamage(before, { findings: [finding("later")], files: [] });
  assert.deepEqual(afterCheck(later, clean).findings, before.findings);
});

Deno.test("the record always fits its block, and is of one volume; a torn one counts as damage", () => {
  const long = "\u0001é".repeat(200), block = new Uint8Array(SM_SIZE);
  const record = withDamage(NO_DAMAGE, {
    findings: Array.from({ length: 50 }, (_, i) => finding(i + long)),
    files: Array.from({ length: 50 }, (_, ino) => ({ ino, name: long })),
  });
  encodeDamage(block, 7n, record);
  assert.ok(record.findings.length > 0);
  assert.deepEqual([decodeDamage(block, 7n), decodeDamage(block, 8n)], [record, NO_DAMAGE]);
  block[3000] ^= 1;
  assert.match(decodeDamage(block, 7n).findings[0].text, /damaged itself/);
});

Deno.test("lost writes outlast a check, and a full record says that it lacks some", () => {
  const host = "h".repeat(64), block = new Uint8Array(SM_SIZE);
  const files = Array.from({ length: 99 }, (_, ino) => ({ ino, host, at: 1, name: host + host }));
  const findings = [{ kind: "data", text: "unreadable", host, at: 1 } as const];
  for (const before of [NO_DAMAGE, withDamage(NO_DAMAGE, { findings, files })]) {
    const record = withLostWrites(before, { files, isPartial: false });
    assert.equal(record.lostWrites?.isPartial, true);
    encodeDamage(block, 7n, record);
    const checked = afterCheck(decodeDamage(block, 7n), { ...NO_DAMAGE, serial: record.serial });
    assert.deepEqual([checked.findings, checked.lostWrites], [[], record.lostWrites]);
  }
});
