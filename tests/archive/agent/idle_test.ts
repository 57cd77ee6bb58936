/** An agent without work makes few calls, also on a mount that answers oddly. */

import assert from "node:assert/strict";
import { agentOf } from "../../../archive/agent.ts";
import { EEXIST } from "../../../format/errno.ts";
import { Stager } from "../../../archive/transfer/stage/stager.ts";
import { runAgent } from "../../../archive/agent/run.ts";
import { openArchive } from "../../../archive/stored/state/home.ts";
import { ensure } from "../../../archive/stored/state/inodes.ts";
import { errnoError } from "../../../fs/io/errors.ts";
import { KILLED } from "../model/site.ts";
import { Rig } from "./rig.ts";

Deno.test("an idle agent makes fewer than 60 calls a second, and soon sees a waiter", async () => {
  const rig = await Rig.make(["a"], { settleMs: 600_000 }), file = rig.file("f");
  await rig.release({ wait: true });
  const { waiting, failed } = rig.disk;
  let calls = 0;
  const env = rig.env({ mount: { waiting, failed, scope: "this node" }, step: () => void calls++ });
  const ended = runAgent(await openArchive(env)).catch((e) => e);
  await rig.sleep(10_000);
  calls = 0;
  await rig.sleep(60_000);
  assert.ok(calls > 0 && calls < 60 * 60, `${calls / 60} calls a second`);
  waiting.add(file.ino);
  await rig.sleep(60);
  assert.equal(file.isOffline(), false);
  env.kill();
  assert.equal(await ended, KILLED);
});

/** An agent on a mount that tells of news, with the calls that it has made. */
async function sleeper(rig: Rig) {
  const { disk } = rig, calls: string[] = [], edit = disk.edit.bind(disk);
  const env = rig.env({ step: (what) => void calls.push(what) });
  let changes = 0;
  disk.edit = (ino) => (changes++, edit(ino));
  env.volume.awaitNews = async (seen, { ms, ofChanges }) => {
    calls.push("awaitNews");
    const isQuiet = () =>
      disk.waiting.size === seen.waiters && !(ofChanges && changes > seen.changes);
    for (const end = rig.now + ms; rig.now < end && isQuiet();) await env.clock.sleep(50);
    return { waiters: disk.waiting.size, changes };
  };
  const ended = runAgent(await openArchive(env)).catch((e) => e);
  const kill = async () => {
    env.kill();
    assert.equal(await ended, KILLED);
  };
  return { calls, [Symbol.asyncDispose]: kill };
}

Deno.test("where the mount tells of news, a new agent sleeps until a reader or a writer comes", async () => {
  const rig = await Rig.make(["a"], { settleMs: 600_000 }), { disk } = rig, file = rig.file("f");
  rig.set({ catalog: { ...rig.policy.catalog, everyMs: 3_600_000 } });
  disk.capacity = 1 << 20;
  await rig.release({ wait: true });
  await using agent = await sleeper(rig);
  await rig.sleep(5000);
  const { calls } = agent;
  let commits = calls.length = 0;
  disk.onCommit = (changed) => commits += Math.sign(changed.length);
  await rig.sleep(60_000);
  assert.ok(calls.length < 180, `${calls.length} calls in a minute`);
  assert.ok(calls.filter((what) => what === "describe").length < 70);
  assert.ok(commits <= 1, `${commits} commits`);
  disk.waiting.add(file.ino);
  await rig.sleep(51);
  file.reads();
  await rig.sleep(30_000);
  const large = rig.file("large", 950_000);
  await rig.sleep(3000);
  assert.ok(large.isOffline());
});

Deno.test("a sleeping agent takes over from a keeper that has ended, and from no other", async () => {
  const rig = await Rig.make(["a"], { settleMs: 600_000, takeoverMs: 20_000 });
  const terms = () => rig.log.filter((line) => /is the keeper|is silent/.test(line)).length;
  await using first = await sleeper(rig);
  await rig.sleep(2000);
  await using _second = await sleeper(rig);
  await rig.sleep(60_000);
  assert.equal(terms(), 1);
  await first[Symbol.asyncDispose]();
  await rig.sleep(3000);
  assert.equal(terms(), 2);
});

Deno.test("a waiter that stays listed after its error is not served without a pause", async () => {
  const rig = await Rig.make(), env = rig.env();
  let failed = 0;
  const stager = new Stager(agentOf(await openArchive(env)), {
    waiters: () =>
      Promise.resolve([{ ino: 999, offset: 0, ops: ["read"], needsAll: false, uid: 0 }]),
    failWaiters: () => Promise.resolve(void failed++),
  });
  const ended = stager.serveWaiters().catch((e) => e);
  await rig.sleep(5000);
  assert.ok(failed > 1 && failed <= 25, `${failed} times in 5 s`);
  env.kill();
  assert.equal(await ended, KILLED);
});

Deno.test("a name that can be neither found nor made is an error", async () => {
  let tries = 0;
  const volume = {
    ...(await Rig.make()).env().volume,
    create: () => Promise.reject(++tries < 100 ? errnoError(EEXIST) : new Error("for ever")),
  };
  await assert.rejects(ensure(volume, { parent: 1, name: "none" }, 0), { errno: EEXIST });
});
