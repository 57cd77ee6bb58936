/** The list of ended mounts, and the pause of a leader that leaves, where peers may not know them. */

import assert from "node:assert/strict";
import { SM_SIZE } from "../../format/constants.ts";
import { MemDevice } from "../../fs/io/memory_device.ts";
import { readEnded, recordEnded } from "../../net/ended_mounts.ts";
import { FSID, SimCluster } from "../helpers/sim_cluster.ts";

const atOnce = () => Promise.resolve();

Deno.test("an entry that is overwritten is written again, and none is made up", async () => {
  const device = new MemDevice(1 << 20), noise = new Uint8Array(7 * SM_SIZE).fill(0x5a);
  let waits = 0;
  await recordEnded(device, FSID, [1n, 2n << 32n], () => {
    if (waits++ === 0) device.write(noise, 8 * SM_SIZE);
    return atOnce();
  });
  assert.deepEqual([waits, readEnded(device, FSID)], [2, new Set([1n, 2n << 32n])]);
  assert.equal(readEnded(device, FSID + 1n).size, 0, "those of a former volume");
  const block = device.allocBuffer(SM_SIZE);
  device.read(block, 8 * SM_SIZE);
  block[16] ^= 2;
  device.write(block, 8 * SM_SIZE);
  assert.deepEqual(readEnded(device, FSID), new Set([2n << 32n]));
});

Deno.test("a full block forgets its oldest entry", async () => {
  const device = new MemDevice(1 << 20);
  for (let rid = 1n; rid <= 511n; rid++) await recordEnded(device, FSID, [rid], atOnce);
  const listed = readEnded(device, FSID);
  assert.deepEqual([listed.size, listed.has(1n), listed.has(511n)], [510, false, true]);
});

Deno.test("a leader that leaves pauses those who know how, and waits for no other", async () => {
  const c = new SimCluster(1, { slots: 1 }), commit = Promise.withResolvers<void>();
  const leader = c.node(0),
    [ours, older] = [1, 2].map((n) => c.node(null, { addr: 0x0a000100 + n }));
  let pauses = 0, hasHandedOver = false;
  ours.client.obeyPauses({ pause: () => (pauses++, commit.promise), resume() {} });
  await c.world.until(5_000, () => c.mountedRids().length === 3, "the mounts");
  await c.world.run(100);
  const heard = older.client.framesReceived;
  void leader.server.handOver().then(() => hasHandedOver = true);
  await c.world.run(5_000);
  assert.deepEqual([pauses, hasHandedOver, older.client.framesReceived], [1, false, heard]);
  commit.resolve();
  await c.world.until(100, () => hasHandedOver, "the handover");
});
