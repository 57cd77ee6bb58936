/** File data and metadata flushed at the same time: who waits for whom, and what a failure stops. */

import assert from "node:assert/strict";
import { ENOLINK } from "../../../format/errno.ts";
import { DeviceError } from "../../../fs/io/errors.ts";
import { FlushPact } from "../../../fs/io/flush_pact.ts";
import { Gate } from "../../../fs/io/gate.ts";
import { write } from "../../../fs/ops/data.ts";
import { create } from "../../../fs/ops/names.ts";
import { ROOT_CALLER } from "../../../fs/engine/caller.ts";
import { CMD_COMMIT_LOG_TREES } from "../../../format/wire.ts";
import { LocalCluster, settle } from "../../helpers/local_cluster.ts";
import { LocalFs } from "../../helpers/local_fs.ts";

Deno.test("flush pact: the server goes on when the promised flush has ended well", async () => {
  const doze = () => assert.fail("it has to wait");
  const gate = new Gate();
  const mount = new FlushPact(gate).data, server = new FlushPact(new Gate(gate.shared)).data;
  await server.wait(doze); // Nothing was promised.
  mount.promise();
  mount.end(true);
  await server.wait(doze);
  mount.promise();
  mount.end(false);
  for (let i = 0; i < 2; i++) await assert.rejects(server.wait(doze), DeviceError);
  mount.promise();
  mount.end(true);
  await server.wait(doze);
  mount.promise();
  gate.close();
  await assert.rejects(server.wait(doze), { errno: ENOLINK });
});

Deno.test("flush pact: a server that waits is woken by the flush, and only by that", async () => {
  const gate = new Gate(), wakers: (() => void)[] = [];
  const mount = new FlushPact(gate, () => wakers.pop()!()).data;
  mount.promise();
  let wentOn = false;
  const doze = () => new Promise<boolean>((resolve) => wakers.push(() => resolve(true)));
  const waited = new FlushPact(new Gate(gate.shared)).data.wait(doze).then((isKept) =>
    wentOn = isKept
  );
  wakers.pop()!();
  await new Promise((resolve) => setTimeout(resolve, 0));
  assert.ok(!wentOn);
  mount.end(true);
  assert.ok(await waited);
  // Nobody waits for this one, so nobody is woken.
  mount.promise();
  mount.end(true);
});

Deno.test("flush pact: a server whose patience ends learns whether the work has ended", async () => {
  const { data } = new FlushPact(new Gate());
  data.promise();
  assert.equal(await data.wait(() => Promise.resolve(false)), false);
  assert.equal(await data.wait(() => (data.end(true), Promise.resolve(false))), true);
});

Deno.test("flush pact: a step stands still until the mount's thread has ended its work", async () => {
  const module = (name: string) => new URL(`../../../fs/io/${name}.ts`, import.meta.url);
  const source = `import { FlushPact } from "${module("flush_pact")}";
    import { Gate } from "${module("gate")}";
    onmessage = ({ data: [shared, how] }) => setTimeout(() => {
      const gate = new Gate(shared);
      if (how === "close") gate.close();
      else new FlushPact(gate).blocks.end(how === "write");
    }, 20);
    postMessage("ready");`;
  const mount = new Worker(`data:text/javascript,${encodeURIComponent(source)}`, {
    type: "module",
  });
  await new Promise((resolve) => mount.onmessage = resolve);
  const gate = new Gate(), { blocks, data } = new FlushPact(gate);
  const waitFor = (how: string) => {
    blocks.promise();
    assert.ok(!blocks.isKept && data.isKept);
    mount.postMessage([gate.shared, how]);
    blocks.waitNow();
  };
  assert.throws(() => waitFor("fail"), DeviceError);
  waitFor("write");
  assert.ok(blocks.isKept);
  assert.throws(() => waitFor("close"), { errno: ENOLINK });
  mount.terminate();
});

Deno.test("flush pact: a mount promises, tells its server, and flushes until that succeeds", async () => {
  const cluster = await LocalCluster.make({ dataBytes: 64 << 20 });
  const events: string[] = [];
  const pledge = {
    promise() {
      events.push("promise");
      cluster.flushPact.data.promise();
    },
    end(flushed: boolean) {
      events.push(flushed ? "flushed" : "failed");
      cluster.flushPact.data.end(flushed);
    },
  };
  const flushPact = { isAlone: false, blocks: cluster.flushPact.blocks, data: pledge };
  const m = await LocalFs.mount(cluster, { flushPact });
  const { flush } = cluster.data;
  cluster.data.flush = () => {
    const told = cluster.requests.includes(CMD_COMMIT_LOG_TREES);
    events.push(told ? "flush, the server knows" : "flush");
    flush.call(cluster.data);
  };
  const ino = await m.run((op, fs) => create(op, fs, 1, new TextEncoder().encode("f"), 0o100644));
  const data = new Uint8Array(4096).fill(1), caller = { ...ROOT_CALLER, umask: 0 };
  const flags = { append: false, direct: false, sync: false, killSuidgid: false, pageWrite: false };
  await write(m.fs, { ino, offset: 0, data, caller, id: 1, ...flags });
  cluster.requests.length = events.length = 0;
  cluster.data.inject({ op: "flush", kind: "fail", nth: 0 });
  const committed = cluster.superBlock().hdr.seq;
  let synced = false;
  const done = m.sync().then(() => synced = true);
  for (let i = 0; i < 10_000 && events.length < 2; i++) await null;
  await settle();
  assert.deepEqual(events, ["promise", "flush, the server knows"]);
  assert.ok(!synced);
  assert.equal(cluster.superBlock().hdr.seq, committed, "a commit refers to unflushed data");
  for (let ms = 0; !synced && ms < 10_000; ms += 100) await cluster.timers.advance(100);
  await done;
  assert.deepEqual(events.slice(2), ["flush, the server knows", "flushed"]);
  await m.unmount();
});
