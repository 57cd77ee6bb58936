/** File locks of several mounts and their server, with messages that are delivered on demand. */

import assert from "node:assert/strict";
import { FormatError } from "../../../format/bytes.ts";
import { EINTR, ENOLCK } from "../../../format/errno.ts";
import * as wire from "../../../format/file_lock_wire.ts";
import { FileLocks, MAX_FILE_LOCKS } from "../../../fs/engine/file_locks.ts";
import type { FileLock } from "../../../fs/engine/locked_file.ts";
import { Cancel } from "../../../fs/engine/op.ts";
import type { FileLockParty } from "../../../fs/io/link.ts";
import { ProtocolError } from "../../../net/frame.ts";
import { type FileLockPeer, FileLockServer } from "../../../net/server/file_lock_server.ts";
import { SimWorld } from "../../helpers/sim_reactor.ts";

const { EXCLUSIVE, SHARED, UNLOCKED, TRY, WAIT } = wire;
const IDLE_FILES = 32;

const lockOf = (mode: number, at = 0): FileLock => ({
  start: BigInt(at),
  end: BigInt(at),
  mode,
  owner: 1n,
  pid: 1,
  handle: 2,
  unflushed: false,
});

class Cluster {
  server: FileLockServer | null = null;
  readonly mounts: Mount[];
  flying: (() => void)[] = [];
  messages = 0;

  constructor(count: number) {
    this.mounts = Array.from({ length: count }, () => new Mount(this));
  }

  /** With a server that takes part, or with one that does not. */
  async elect(takesPart = true): Promise<void> {
    let recovering = true;
    this.flying = [];
    this.server = takesPart ? new FileLockServer(() => recovering) : null;
    for (const mount of this.mounts) {
      this.server?.addClient(mount, true);
      mount.party.newServer(takesPart);
      await this.deliver();
    }
    recovering = false;
    this.server?.recoveryFinished();
    await this.deliver();
  }

  async deliver(): Promise<void> {
    do {
      for (; this.flying.length > 0; this.messages++) this.flying.shift()!();
      await new Promise((go) => setTimeout(go));
    } while (this.flying.length > 0);
  }
}

class Mount implements FileLockPeer {
  readonly locks: FileLocks;
  readonly log: string[] = [];
  party!: FileLockParty;
  dead = false;
  readonly #asked: ((payload: Uint8Array) => void)[] = [];

  constructor(private readonly cluster: Cluster) {
    this.locks = new FileLocks({
      link: {
        join: (party) => this.party = party,
        send: (payload, answered) => {
          const { server } = cluster, id = this.#asked.push(answered) - 1;
          assert.ok(server !== null, "a message to a server that would not understand it");
          cluster.flying.push(() => server.request(this, id, payload));
        },
      },
      clock: new SimWorld(1, {}).process(1),
      limits: { lockIdleCount: IDLE_FILES },
      log: (line) => this.log.push(line),
    });
  }

  askFileLock(payload: Uint8Array, answered: (payload: Uint8Array) => void): void {
    const { flying } = this.cluster;
    if (this.dead) return;
    flying.push(() => this.party.serve(payload, (said) => flying.push(() => answered(said))));
  }

  answerFileLock(id: number, payload: Uint8Array | null): void {
    this.cluster.flying.push(() => this.#asked[id](payload ?? new Uint8Array()));
  }

  /** `told` becomes whether it was taken, or the errno. */
  async ask(question: wire.Question, lock: FileLock, file = 1) {
    const call = { told: null as boolean | number | null, cancel: new Cancel() };
    const ofProcess = () => Promise.resolve(true);
    Promise.resolve(this.locks.request({ question, file, lock, cancel: call.cancel, ofProcess }))
      .then((blocker) => call.told = blocker === null, (e) => call.told = e.errno);
    await this.cluster.deliver();
    return call;
  }

  async gets(mode: number, at = 0, file = 1): Promise<boolean | number | null> {
    return (await this.ask(TRY, lockOf(mode, at), file)).told;
  }

  unlock(at = 0, file = 1): Promise<void> {
    this.locks.unlock(file, lockOf(UNLOCKED, at));
    return this.cluster.deliver();
  }
}

async function clusterOf(count: number): Promise<[Cluster, ...Mount[]]> {
  const cluster = new Cluster(count);
  await cluster.elect();
  return [cluster, ...cluster.mounts];
}

Deno.test("a lock that no other mount wants costs no message after the first", async () => {
  const [cluster, a, b] = await clusterOf(2);
  const round = async () => {
    for (const [mount, own] of [[a, 1], [b, 2]] as const) {
      for (const [mode, at] of [[SHARED, 0], [EXCLUSIVE, own]]) {
        assert.equal(await mount.gets(mode, at), true);
        await mount.unlock(at);
      }
    }
  };
  await round();
  let before = cluster.messages;
  await round();
  assert.equal(cluster.messages, before, "shared bytes, and bytes of each one's own");
  await a.gets(SHARED, 0, 2);
  before = cluster.messages;
  for (let at = 0; at < 10; at++) assert.equal(await a.gets(EXCLUSIVE, at, 2), true);
  assert.equal(cluster.messages, before, "any bytes of a file that one mount uses");
});

Deno.test("waiters are served in order, ahead of the holder's next lock", async () => {
  const [, a, b, c] = await clusterOf(3);
  await a.gets(EXCLUSIVE);
  const calls = [await b.ask(WAIT, lockOf(EXCLUSIVE)), await c.ask(WAIT, lockOf(EXCLUSIVE))];
  a.locks.unlock(1, lockOf(UNLOCKED));
  calls.push(await a.ask(WAIT, lockOf(EXCLUSIVE)));
  assert.deepEqual(calls.map((call) => call.told), [true, null, null]);
  await b.unlock();
  assert.deepEqual(calls.map((call) => call.told), [true, true, null]);
  await c.unlock();
  assert.equal(calls[2].told, true);
});

Deno.test("the locks of a dead mount stay until it is reclaimed; callers can give up", async () => {
  const [cluster, a, b] = await clusterOf(2);
  await a.gets(EXCLUSIVE);
  a.dead = true;
  const killed = await b.ask(TRY, lockOf(SHARED)), patient = await b.ask(WAIT, lockOf(SHARED));
  killed.cancel.cancel();
  assert.equal(await b.gets(EXCLUSIVE, 0, 2), true);
  assert.deepEqual([killed.told, patient.told], [EINTR, null]);
  cluster.server!.removeClient(a);
  await cluster.deliver();
  assert.equal(patient.told, true);
});

Deno.test("locks and waits outlast the server, however many there are", async () => {
  const [cluster, a, b] = await clusterOf(2), files = 2 * wire.MAX_RECORDS + 1;
  for (let file = 1; file <= files; file++) await b.gets(EXCLUSIVE, 0, file);
  const call = await a.ask(WAIT, lockOf(SHARED));
  await cluster.elect();
  for (let file = 2; file <= files; file++) assert.equal(await a.gets(SHARED, 0, file), false);
  assert.equal(call.told, null);
  await b.unlock();
  assert.equal(call.told, true);
});

Deno.test("under a server that takes no part locks are local, and heal after it", async () => {
  const [cluster, a, b] = await clusterOf(2);
  await a.gets(EXCLUSIVE);
  await cluster.elect(false);
  assert.equal(await b.gets(EXCLUSIVE), true);
  assert.equal(await b.gets(EXCLUSIVE, 7), true);
  assert.equal(a.locks.scope.everywhere, false);
  await cluster.elect();
  assert.equal(a.locks.scope.everywhere, true);
  assert.match(a.log.join("\n"), /^warning: file locks hold on this node only.*\n.*again$/);
  assert.equal(await a.gets(SHARED, 7), false);
  await a.unlock();
  assert.equal(await a.gets(EXCLUSIVE), false);
});

Deno.test("files that are no longer locked are forgotten, at the server too", async () => {
  const [cluster, a, b] = await clusterOf(2);
  await a.gets(EXCLUSIVE);
  for (let file = 2; file < 5 * IDLE_FILES; file++) {
    await a.gets(EXCLUSIVE, 0, file);
    await a.unlock(0, file);
  }
  assert.ok(cluster.server!.count < 2 * IDLE_FILES, `${cluster.server!.count}`);
  assert.equal(await b.gets(SHARED), false);
});

Deno.test("a file has room for so many locks", async () => {
  const [, a] = await clusterOf(1);
  await a.ask(TRY, { ...lockOf(SHARED), end: 2n ** 40n });
  assert.throws(() => {
    for (let at = 1; at < 4 * MAX_FILE_LOCKS; at += 2) a.locks.unlock(1, lockOf(UNLOCKED, at));
  }, { errno: ENOLCK });
  assert.equal(a.locks.held, MAX_FILE_LOCKS);
  await assert.rejects(a.gets(EXCLUSIVE, 1), { errno: ENOLCK });
  await a.unlock(0);
  assert.equal(await a.gets(EXCLUSIVE, 1), true);
});

Deno.test("the server refuses what is malformed, or of a mount that takes no part", async () => {
  const [cluster, a] = await clusterOf(1), server = cluster.server!;
  const sent = (...records: wire.FileLockRecord[]) => () =>
    server.request(a, 0, wire.encodeRecords(records));
  const good = wire.record(TRY, 1, lockOf(SHARED)), outsider = new Mount(cluster);
  assert.throws(sent(), FormatError);
  for (const bad of [{ mode: 3 }, { mode: UNLOCKED }, { start: 1n }]) {
    assert.throws(sent({ ...good, ...bad }), FormatError);
  }
  assert.throws(sent(good, good), ProtocolError);
  assert.throws(sent({ ...good, op: wire.OUTSIDERS }), ProtocolError);
  server.addClient(outsider, false);
  assert.throws(() => server.request(outsider, 0, wire.encodeRecords([good])), ProtocolError);
  assert.equal(server.count, 0);
});
