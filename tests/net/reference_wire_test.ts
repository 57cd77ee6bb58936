/**
 * Everything that whole mounts without a key send to a peer that is not known to be ours, held
 * against what the reference accepts. The commands and their sizes are read from the specification
 * itself; nothing of the program decodes here. The peer is one host of a simulated cluster: on the
 * way to and from it greetings lose the flags that the reference does not know.
 */

import assert from "node:assert/strict";
import { EOPNOTSUPP } from "../../format/errno.ts";
import { CMD_TRIM, NetTrim } from "../../format/wire.ts";
import { errnoOf } from "../../fs/io/errors.ts";
import { Buffer } from "node:buffer";
import { crc32c } from "../../format/crc32c.ts";
import { askLeader } from "../../net/quorum/report.ts";
import { FSID, SimCluster, slotAddr } from "../helpers/sim_cluster.ts";
import { type Sent, SimStream, SimWorld } from "../helpers/sim_reactor.ts";
import { LockJudge } from "../sim/file_locks.ts";
import { makePlan, simulate } from "../sim/scenario.ts";
import { Appender } from "../sim/sizes.ts";

const REFERENCE = slotAddr(0);
const GREETING = 0, LOCK = 7, KNOWN_FLAGS = 3n;

const spec = Deno.readTextFileSync(new URL("../../docs/spec/cluster.md", import.meta.url));
/** cluster §19.1, by number. */
const COMMANDS = spec.slice(spec.indexOf("### 19.1"), spec.indexOf("### 19.2")).split("\n")
  .filter((line) => /^\| \d/.test(line))
  .map((line) => line.split("|").map((cell) => cell.trim()))
  .map(([, , name, directions, request, response]) => ({ name, directions, request, response }));

/** The reference's side of the wire: what it would not accept is an AssertionError. */
class Reference {
  /** The kinds of messages that came. */
  readonly seen = new Set<string>();
  /** The seq of the last frame on each socket; 0: the greeting. */
  readonly #seqs = new WeakMap<object, bigint>();

  receive({ by, bytes }: Sent): void {
    let rest = Buffer.from(bytes);
    if (!(by instanceof SimStream)) return this.#datagram(rest);
    while (rest.length > 0) {
      const end = 32 + rest.readUInt16LE(24);
      assert.ok(end <= rest.length, "whole frames");
      this.#frame(by, rest.subarray(0, 32), rest.subarray(32, end));
      rest = rest.subarray(end);
    }
  }

  /** cluster §5, and §6.2 step 1 for what it is to ignore. */
  #datagram(m: Buffer): void {
    assert.equal(m.length, 32, "length of a datagram");
    assert.equal(m.readUInt32LE(28), crc32c(m, 0, 28), "crc");
    assert.deepEqual([m.readBigUInt64LE(0), m.readUInt16LE(26)], [FSID, 0]);
    const [type, from] = m.subarray(24), isOurs = m.readBigUInt64LE(8) !== 0n;
    assert.ok(type < 4 && from < 15, `type ${type} from slot ${from}`);
    if (isOurs) assert.deepEqual([type, m.readBigUInt64LE(16)], [1, 0n], "a vote of term 0");
    this.seen.add(isOurs ? `ignored ${m[8]}` : `datagram ${type}`);
  }

  /** cluster §10, §11.2, §13, §19.1, §19.7. */
  #frame(socket: SimStream, header: Buffer, payload: Buffer): void {
    const [cmd, flags, error, ...pad] = header.subarray(26), seq = header.readBigUInt64LE(0);
    const command = COMMANDS[cmd], isResponse = flags === 1;
    assert.ok(command !== undefined, `command ${cmd}`);
    const what = `${command.name} ${isResponse ? "response" : "request"}`;
    assert.ok(seq > 0n && header.readBigUInt64LE(16) > 0n, `seq and id of ${what}`);
    assert.ok(
      flags <= 1 && error < (isResponse ? 7 : 1) && !pad.some(Boolean),
      `header of ${what}`,
    );
    assert.ok(command.directions.includes(socket.client === isResponse ? "s→c" : "c→s"), what);
    const size = error !== 0 ? "0" : isResponse ? command.response : command.request;
    const count = size.includes("·n") ? payload.readUInt16LE(0) : null;
    assert.equal(payload.length, count === null ? Number(size) : 8 + 48 * count, `size of ${what}`);
    assert.ok(payload.length <= 1100);
    const last = this.#seqs.get(socket);
    assert.equal(cmd === GREETING, last === undefined, "one greeting, first");
    assert.ok(seq > (last ?? 0n), "seqs in order");
    this.#seqs.set(socket, cmd === GREETING ? 0n : seq);
    if (cmd === GREETING && isResponse && error === 0) {
      assert.equal(payload.readBigUInt64LE(32), 0n, "flags of a greeting's response");
    }
    if (cmd === LOCK) assert.ok(payload[40] < 4 && payload[41] < 4, "modes of a lock");
    this.seen.add(what);
  }
}

/** Runs `body` with every simulated network tapped; gives what the reference got. */
async function recorded(body: (seen: ReadonlySet<string>) => Promise<void>): Promise<Set<string>> {
  const reference = new Reference(), { tap } = SimWorld.prototype, refused: unknown[] = [];
  SimWorld.prototype.tap = (sent) => {
    const { by, to, bytes } = sent;
    try {
      if (to.addr === REFERENCE) reference.receive(sent);
    } catch (e) {
      refused.push(e);
    }
    const isGreeting = by instanceof SimStream && by.client && bytes[26] === GREETING;
    if (isGreeting && [by.host.addr, to.addr].includes(REFERENCE)) {
      const v = new DataView(bytes.buffer);
      v.setBigUint64(64, v.getBigUint64(64, true) & KNOWN_FLAGS, true);
    }
  };
  await body(reference.seen).finally(() => SimWorld.prototype.tap = tap);
  if (refused.length > 0) throw refused[0];
  return reference.seen;
}

Deno.test("without a key nothing is sent that the reference would not accept", async () => {
  assert.equal(COMMANDS.length, 20);
  const seen = await recorded(async (seenSoFar) => {
    const options = { minNodes: 3, maxNodes: 4, ms: 12_000, pauseMs: 600, faultEveryMs: 3_000 };
    // Beside the reference, file locks do not exclude each other.
    LockJudge.prototype.clear = () => {};
    // So nothing orders the appenders either. Other processes still open, write and sync shared files.
    Appender.prototype.run = () => Promise.resolve();
    // Merges are rare, so go on until the reference has finished one.
    for (
      let seed = 1;
      seed <= 12 || (seed <= 60 && !seenSoFar.has("COMMIT_LOG_MERGE response"));
      seed++
    ) {
      assert.deepEqual((await simulate(makePlan(seed, options))).problems, [], `seed ${seed}`);
    }
    const c = new SimCluster(1, { slots: 1 });
    const leader = { slot: 0, addr: c.slots[0]!, term: 1, rid: 1n };
    void askLeader(c.world.process(9), 9, FSID, leader);
    await c.world.run(3_000);
  });
  const ofBothSides = ["GREETING", "ALLOC_INODES", "GET_LOG_TREES", "COMMIT_LOG_TREES", "LOCK"]
    .concat("SYNC_LOG_TREES", "GET_ROOTS", "LOCK_RECOVER", "GET_LOG_MERGE", "COMMIT_LOG_MERGE")
    .concat("OPEN_INO_MAP", "FAREWELL");
  const expected = ofBothSides.flatMap((name) => [`${name} request`, `${name} response`])
    .concat([0, 1, 2, 3].map((type) => `datagram ${type}`))
    .concat([1, 2, 3, 4, 6].map((kind) => `ignored ${kind}`));
  assert.deepEqual(expected.filter((kind) => !seen.has(kind)), []);
});

Deno.test("a TRIM that is unanswered when the reference comes to lead fails, and is not sent", () =>
  recorded(async () => {
    const c = new SimCluster(1, { slots: 2 }), first = c.node(1), client = c.node(null).client;
    await c.world.until(20_000, () => client.state === "active", "mounted");
    c.node(0);
    await c.world.run(2_000);
    const outcomes: unknown[] = [];
    const ask = () =>
      client.request(CMD_TRIM, NetTrim.alloc().bytes).then(() => 0, errnoOf).then((errno) =>
        outcomes.push(errno)
      );
    void ask();
    await c.world.run(1_000);
    first.crash();
    void ask();
    await c.world.until(120_000, () => outcomes.length === 2, "the next leader");
    void ask();
    await c.world.run(1_000);
    assert.deepEqual(outcomes, [0, EOPNOTSUPP, EOPNOTSUPP]);
  }).then(() => {}));

Deno.test("what a mount with a key sends is not for the reference", async () => {
  for (const slot of [1, null]) {
    const joins = async () => {
      const c = new SimCluster(1, { slots: 2 });
      c.node(0);
      c.node(slot, { keys: ["00".repeat(32)] });
      await c.world.run(4_000);
    };
    await assert.rejects(
      recorded(joins),
      slot === null ? /size of GREETING/ : /length of a datagram/,
    );
  }
});
