/** Which node a LOOKUP leads to while a write of the file waits for space. */

import assert from "node:assert/strict";
import { setU64 } from "../../../format/bytes.ts";
import { WriteThrottle } from "../../../fs/engine/write_throttle.ts";
import * as abi from "../../../fs/fuse/abi.ts";
import { AliasRules } from "../../../fs/fuse/alias_rules.ts";
import { NodeAliases } from "../../../fs/fuse/aliases.ts";
import type { HandlerTable, ServeContext } from "../../../fs/fuse/handler.ts";
import { bufferOf, type FuseRequest } from "../../../fs/fuse/request.ts";
import { ArchiveBench } from "../../helpers/archive_bench.ts";
import { settle } from "../../helpers/local_cluster.ts";
import { CHANGER, Threads } from "../../sim/threads.ts";

const MIB = 1 << 20, AGENT_DIR = 99;

Deno.test("a chmod does not queue behind a write that has only just begun to wait", async () => {
  const bench = await ArchiveBench.make(), { fs } = bench.m;
  const written = await bench.file("written"), other = await bench.file("other");
  const forecast = { reserve: MIB, slowBelow: MIB, leaseMs: 10_000, refusals: 0, stalledMs: 0 };
  const throttle = new WriteThrottle({
    clock: fs.clock,
    deviceBytes: () => 100 * MIB,
    taken: () => 0,
    measure: () => Promise.resolve({ free: 0, taken: 0 }),
    commit: () => Promise.resolve(),
    hasFreed: () => false,
    finishDeletions: () => Promise.resolve(),
    readForecast: () => Promise.resolve({ ...forecast, beat: 1, isComing: true }),
    report: () => Promise.resolve(),
    isOpen: () => true,
  }, fs.waiters);
  Object.assign(fs, { throttle });
  await throttle.look();
  const table: HandlerTable = [];
  const context = { fs, kernel: { prunes: false } } as unknown as ServeContext;
  table[abi.LOOKUP] = () => 128;
  new NodeAliases(context, new AliasRules(fs, new Threads()), AGENT_DIR).begin(table);
  const getsAlias = async (ino: number) => {
    const out = bufferOf(new Uint8Array(128));
    setU64(out.view, 0, ino);
    await table[abi.LOOKUP]!({ opcode: abi.LOOKUP, ino: 1, pid: CHANGER, out } as FuseRequest);
    return out.view.getBigUint64(0, true) !== BigInt(ino);
  };
  assert.equal(await getsAlias(written), false);

  void throttle.inTurn({ ino: written, id: 1, caller: { uid: 0, pid: 7 } }, MIB, () => {});
  await settle();
  assert.deepEqual([throttle.waiting, fs.waiters.size], [1, 0]);
  assert.deepEqual([await getsAlias(written), await getsAlias(other)], [true, false]);
});
