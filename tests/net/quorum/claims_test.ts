/** Claiming open quorum slots: however late writes arrive, no slot has two hosts. */

import assert from "node:assert/strict";
import { SM_SIZE, SUPER_BLKNO } from "../../../format/constants.ts";
import { sealBlock } from "../../../format/crc32c.ts";
import { SuperBlock } from "../../../format/super.ts";
import type { Device } from "../../../fs/io/device.ts";
import { type Ipv4Addr, sleep } from "../../../fs/io/env.ts";
import { MemDevice } from "../../../fs/io/memory_device.ts";
import { makeFilesystem } from "../../../fs/volume/mkfs.ts";
import { SmallBlocks } from "../../../net/quorum/blocks.ts";
import { type ClaimEnv, claimSlot, SlotQuestions } from "../../../net/quorum/claims.ts";
import { Gate } from "../../../fs/io/gate.ts";
import { Server } from "../../../net/server/server.ts";
import { SeededRandom, type SimReactor, SimWorld } from "../../helpers/sim_reactor.ts";

const FSID = 0x0123456789abcdefn;

function newVolume(openSlots: number): MemDevice {
  const [metaBytes, dataBytes] = [256 << 20, 1 << 30];
  const meta = new MemDevice(metaBytes, { name: "meta" });
  makeFilesystem(meta, new MemDevice(dataBytes, { name: "data" }), {
    fsid: FSID,
    uuid: new Uint8Array(16),
    time: { sec: 1, nsec: 0 },
    fmtVers: 2,
    metaBytes,
    dataBytes,
    slots: [],
    openSlots,
  });
  return meta;
}

/** What a server's commit does to the configuration. */
function fill(meta: MemDevice, nr: number, { addr, port }: Ipv4Addr): void {
  const block = new Uint8Array(SM_SIZE);
  meta.read(block, SUPER_BLKNO * SM_SIZE);
  SuperBlock.at(block).qconf.slots(nr).addr.setIpv4(addr, port);
  sealBlock(block);
  meta.write(block, SUPER_BLKNO * SM_SIZE);
}

/** A host whose writes block it for `delay()` ms before they arrive. */
function host(meta: MemDevice, reactor: SimReactor, addr: number, delay: () => number): ClaimEnv {
  let behind = 0;
  const device: Device = Object.create(meta, {
    read: { value: (b: Uint8Array, off: number) => meta.read(b, off) },
    flush: { value: () => {} },
    allocBuffer: { value: (n: number) => new Uint8Array(n) },
    write: {
      value: (b: Uint8Array, off: number) => {
        const ms = delay(), bytes = b.slice();
        behind += ms;
        reactor.setTimer(ms, () => meta.write(bytes, off));
      },
    },
  });
  return {
    device,
    blocks: new SmallBlocks(meta, FSID),
    fsid: FSID,
    rid: BigInt(addr),
    addr: { addr, port: 24700 },
    now: () => reactor.now() + behind,
    sleep: async (ms) => {
      await sleep(reactor, ms + behind);
      behind = 0;
    },
    below: (n) => addr * 7919 % n,
  };
}

Deno.test("hosts that mount at once, with writes that are late, get different slots", async () => {
  for (let seed = 1; seed <= 25; seed++) {
    const world = new SimWorld(seed, {});
    const random = new SeededRandom(seed);
    const meta = newVolume(3);
    const got = new Map<number, number>();
    let firsts = 0;
    for (let i = 1; i <= 4; i++) {
      const addr = 0x0a000000 + i, reactor = world.process(addr);
      const env = host(
        meta,
        reactor,
        addr,
        () => random.oneIn(3) ? random.below(5_000) : random.below(40),
      );
      reactor.setTimer(random.below(2_500), async () => {
        const before = new SmallBlocks(meta, FSID).readSuper().qconf.presentSlots();
        const slot = await claimSlot(env);
        got.set(addr, slot);
        const { qconf } = new SmallBlocks(meta, FSID).readSuper();
        assert.ok(before.length <= 3);
        if (slot !== 0 || qconf.presentSlots().length > 0) return;
        firsts++;
        // The first member: its server's first commit, then it gives slots.
        await sleep(reactor, 300 + random.below(3_000));
        fill(meta, 0, env.addr);
        const questions = new SlotQuestions(meta, FSID);
        const give = () => {
          for (const asking of questions.look()) {
            const config = new SmallBlocks(meta, FSID).readSuper().qconf;
            const has = config.presentSlots().some((nr) =>
              config.slots(nr).addr.addr === asking.addr
            );
            const [open] = config.openSlots();
            if (!has && open !== undefined) fill(meta, open, asking);
          }
          reactor.setTimer(300, give);
        };
        give();
      });
    }
    await world.until(120_000, () => got.size === 4, `seed ${seed}: all have their answer`);
    assert.equal(firsts, 1, `seed ${seed}: one first member`);
    const slots = [...got.values()].filter((nr) => nr >= 0);
    assert.equal(new Set(slots).size, slots.length, `seed ${seed}: ${[...got.values()]}`);
    const { qconf } = new SmallBlocks(meta, FSID).readSuper();
    for (const [addr, nr] of got) if (nr >= 0) assert.equal(qconf.slots(nr).addr.addr, addr);
  }
});

Deno.test("a host finds its slot again; where none is open it gets none", async () => {
  const world = new SimWorld(1, {});
  const meta = newVolume(1);
  fill(meta, 0, { addr: 0x0a000001, port: 24700 });
  const before = meta.allocBuffer(1 << 16);
  meta.read(before, 0);
  const asked = [1, 2].map((i) =>
    claimSlot(host(meta, world.process(0x0a000000 + i), 0x0a000000 + i, () => 0))
  );
  assert.deepEqual(await Promise.all(asked), [0, -1]);
  const after = meta.allocBuffer(1 << 16);
  meta.read(after, 0);
  assert.deepEqual(after, before, "nothing is written");
});

Deno.test("a first member whose claim was taken over neither fences nor serves", async () => {
  const world = new SimWorld(1, {}), meta = newVolume(3);
  const [slow, next] = [1, 2].map((i) => 0x0a000000 + i)
    .map((addr) => host(meta, world.process(addr), addr, () => 0));
  for (const env of [slow, next]) {
    let slot = -2;
    void claimSlot(env).then((nr) => slot = nr);
    await world.until(60_000, () => slot !== -2, "an answer");
    assert.equal(slot, 0);
  }
  const fenced: bigint[] = [], failures: unknown[] = [];
  const server = new Server({
    reactor: world.process(slow.addr.addr),
    device: meta,
    fsid: FSID,
    slots: [slow.addr],
    slot: 0,
    rid: slow.rid,
    gate: new Gate(),
    keepaliveMs: 24_000,
    openStore: () => assert.fail("it serves"),
    fenceAgents: [{ publish: ({ rid }) => void fenced.push(rid), withdraw() {} }],
    allowFrom: [],
    knownDead: () => false,
    log: () => {},
  });
  server.onStartFailed = (e) => void failures.push(e);
  server.start(1, [next.rid]);
  await world.run(1000);
  assert.deepEqual(fenced, []);
  assert.match(`${failures}`, /another host has become the volume's first member/);
});
