/** The agent's socket and its queue, with services that the test controls. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { createServer } from "node:net";
import { answersTo, connection } from "../../../archive/host/sockets/socket_client.ts";
import { type Answerer, SocketServer } from "../../../archive/host/sockets/socket_server.ts";
import { KeyedSlots } from "../../../archive/base/keyed_slots.ts";
import { EAGAIN, EBUSY, EIO } from "../../../format/errno.ts";
import { until } from "../../helpers/volume.ts";

function place() {
  const dir = Deno.makeTempDirSync();
  const names = { requests: `${dir}/a.requests`, questions: `${dir}/a.socket` };
  return { dir, names, [Symbol.dispose]: () => Deno.removeSync(dir, { recursive: true }) };
}

async function firstAnswer(path: string, call: object): Promise<unknown> {
  for await (const answer of answersTo(async () => (await connection(path))!, call, EIO)) {
    return answer;
  }
  assert.fail("no answer");
}

Deno.test("both names take both kinds of call, and a hundred long calls all wait for their turn", async () => {
  using at = place();
  const go = Promise.withResolvers<void>();
  let running = 0, most = 0;
  const service = (name: string): Answerer => async (caller) => {
    most = Math.max(most, ++running);
    await go.promise;
    running--;
    await caller.send({ name });
  };
  const services = { questions: service("question"), requests: service("request") };
  {
    await using server = new SocketServer(at.names, { ...services, warn: assert.ifError });
    await server.opened;
    const calls = Array.from({ length: 100 }, async (_, nr) => {
      const isQuestion = nr % 2 === 0, padding = "x".repeat(400_000);
      const path = nr % 4 < 2 ? at.names.questions : at.names.requests;
      const answer = await firstAnswer(path, { [isQuestion ? "kind" : "call"]: padding });
      assert.deepEqual(answer, { name: isQuestion ? "question" : "request" });
    });
    await until(() => running === 32, "the first calls");
    go.resolve();
    await Promise.all(calls);
    assert.equal(most, 32);
  }
  assert.deepEqual([...Deno.readDirSync(at.dir)], []);
});

Deno.test("a user's waiting questions hold up none of her requests", async () => {
  using at = place();
  const go = Promise.withResolvers<void>(), requests: Answerer = (caller) => caller.send({ ok: 1 });
  let waiting = 0;
  const questions: Answerer = (caller) => (waiting++, go.promise.then(() => caller.send({})));
  await using server = new SocketServer(at.names, { questions, requests, warn: assert.ifError });
  await server.opened;
  const asked = Array.from({ length: 40 }, () => firstAnswer(at.names.questions, { kind: "find" }));
  await until(() => waiting === asked.length, "all questions");
  assert.deepEqual(await firstAnswer(at.names.requests, { call: "list" }), { ok: 1 });
  go.resolve();
  await Promise.all(asked);
});

Deno.test("the socket comes back after it, its link or its directory was removed", async () => {
  using at = place();
  const answer: Answerer = (caller) => caller.send({ ok: 1 });
  const services = { questions: answer, requests: answer, warn: assert.ifError };
  await using server = new SocketServer(at.names, services, 50);
  await server.opened;
  for (const path of [at.dir, at.names.questions, at.names.requests]) {
    Deno.removeSync(path, { recursive: true });
    await until(() => existsSync(at.names.questions), "the socket");
    assert.deepEqual(await firstAnswer(at.names.questions, { kind: "" }), { ok: 1 });
  }
});

Deno.test("a call is repeated if an agent without a queue turns it away", async () => {
  using at = place();
  const answers = [
    { errno: EAGAIN, failure: "later" },
    { errno: EBUSY, failure: "busy" },
    { ok: 1 },
  ];
  const old = createServer((socket) => socket.resume().end(`${JSON.stringify(answers.shift())}\n`));
  await once(old.listen(at.names.questions), "listening");
  assert.deepEqual(await firstAnswer(at.names.questions, {}), { ok: 1 });
  await once(old.close(), "close");
});

Deno.test("one user's calls do not take another's turn, and a user who leaves gives up her place", async () => {
  const slots = new KeyedSlots<number>(2, 3), begun: string[] = [], ends: (() => void)[] = [];
  const stays = new AbortController().signal, leaves = new AbortController();
  const call = (uid: number, name: string, left = stays) =>
    slots.run(uid, left, () => (begun.push(name), new Promise<void>((end) => ends.push(end))));
  const settled = () => new Promise((resolve) => setTimeout(resolve));
  const calls = [call(1, "a"), call(1, "b")], abandoned = call(1, "c", leaves.signal);
  calls.push(call(1, "d"), call(2, "e"), call(3, "f"));
  await settled();
  assert.deepEqual(begun, ["a", "b", "e"]);
  leaves.abort();
  await assert.rejects(abandoned);
  assert.equal(slots.callsOf(1), 3);
  for (; ends.length > 0; await settled()) ends.shift()!();
  await Promise.all(calls);
  assert.deepEqual([begun, slots.callsOf(1)], [["a", "b", "e", "f", "d"], 0]);
});
