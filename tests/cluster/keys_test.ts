/** Real mounts with cluster keys, and of other users: who is refused, and how keys are changed. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import type { Status } from "../../cli/status/verdict.ts";
import { SM_SIZE, SUPER_BLKNO } from "../../format/constants.ts";
import { QUORUM_MSG_HEARTBEAT, QuorumMessage } from "../../format/quorum.ts";
import { SuperBlock } from "../../format/super.ts";
import { CMD_GREETING, Greeting } from "../../format/wire.ts";
import { encodeFrame } from "../../net/frame.ts";
import { hostsTest, leaveClean, type TestHost } from "../helpers/hosts.ts";
import { freePort } from "../helpers/ports.ts";
import { run, until } from "../helpers/volume.ts";

const [KEY, NEXT] = [0, 1].map(() => randomBytes(32).toString("base64"));

/** Writes the host's key file; gives the mount option. */
function keys(host: TestHost, ...lines: string[]): string {
  Deno.writeTextFileSync(`${host.dir}/key.new`, lines.join("\r\n"), { mode: 0o600 });
  Deno.renameSync(`${host.dir}/key.new`, `${host.dir}/key`);
  return `cluster_key=${host.dir}/key`;
}

function superOf(host: TestHost): SuperBlock {
  using image = Deno.openSync(`${host.dir}/../meta`);
  const block = new Uint8Array(SM_SIZE);
  image.seekSync(SUPER_BLKNO * SM_SIZE, Deno.SeekMode.Start);
  image.readSync(block);
  return SuperBlock.at(block);
}

/** Who is mounted and who may be a member; the rest of a super block changes with time. */
function membership(host: TestHost): Uint8Array[] {
  const { mountedClients, qconf } = superOf(host);
  return [mountedClients.bytes, qconf.bytes];
}

const count = (text: string, part: string): number => text.split(part).length - 1;

hostsTest("mounts without the key are refused; keys change while mounted", {
  count: 3,
  mkfs: ["-Q", "2"],
}, async (hosts) => {
  const [a, b, c] = hosts, port = freePort();
  const member = (host: TestHost) => `server_addr=${host.addr}:${port}`;
  for (const host of [a, b]) await host.mount(`${member(host)},${keys(host, KEY)}`);
  const before = membership(a);
  // With "rw" alone, the mount offers the volume's key, which these members do not use.
  const strangers = [["rw", "none", NEXT], ["rw", NEXT], [member(c), NEXT], ["rw"]];
  for (const [role, ...lines] of strangers) {
    const options = lines.length === 0 ? role : `${role},${keys(c, ...lines)}`;
    const { code, err } = await c.tryMount(options);
    assert.equal(code, 1, err);
    assert.match(err, /^the server at \S+ refuses this mount: .*\nscoutfs: mount failed: .*\n$/);
  }
  assert.deepEqual(membership(a), before);
  for (const why of ["it has no cluster key", "its cluster key is not one of ours"]) {
    assert.equal(count(await a.log(), `refused a greeting from 127.0.0.1: ${why}`), 1);
  }

  // Those greetings came from the first member's address, so they are the cluster's concern.
  const refused = (await a.scoutfs("status")).out;
  assert.match(refused, /^warning: this mount refuses the node at 127.0.0.1: it/m);
  const [, first] = /sends with ([0-9a-f]{8}), and accepts \1$/m.exec(refused)!;
  assert.equal(count(refused, ` ${first}\n`), 3, refused);

  keys(a, "short");
  await until(() => a.logged("the keys stay as they are"), "the warning");
  for (const [i, lines] of [[KEY, NEXT], [NEXT, KEY], [NEXT]].entries()) {
    for (const host of [a, b]) keys(host, ...lines);
    for (const host of [a, b]) {
      const log = () => Deno.readTextFileSync(`${host.run}/mount.log`);
      await until(() => count(log(), "(changed)") === i + 1, "the keys to be read");
    }
    for (const host of [a, b]) await host.sh("echo x >> file; sync file");
  }
  await c.mount(`${member(c)},${keys(c, NEXT)}`);
  assert.equal(await c.sh("cat file"), "x\n".repeat(6));
  assert.match(await c.control("quorum/status"), /^term 1$/m);
  const { members, clients, keys: [next] }: Status = JSON.parse(
    (await c.scoutfs("status", "--json")).out,
  );
  assert.deepEqual([...members, ...clients].map(({ key }) => key), [next, next, next]);
  assert.notEqual(next, first);

  // Its log has the refusals of the first mounts too.
  const refusals = () => count(Deno.readTextFileSync(`${c.run}/mount.log`), "refuses this mount");
  const earlier = refusals();
  keys(c, KEY);
  await until(() => refusals() > earlier, "the refusal");
  const cause =
    `^critical: .*the leader at 127.0.0.1 refuses the cluster key ${first} of this mount`;
  assert.match((await c.scoutfs("status")).out, new RegExp(cause, "m"));
  keys(c, NEXT);
  await leaveClean(hosts);
  const found = await run("grep", [
    "-rlF",
    "-e",
    KEY,
    "-e",
    NEXT,
    "--exclude=key",
    ...hosts.map((h) => h.dir),
  ]);
  assert.deepEqual([found.code, found.out], [1, ""]);
});

hostsTest("another user of the host neither joins nor votes", { count: 2 }, async ([a, b]) => {
  await a.mount();
  const before = membership(a), { hdr: { fsid }, fmtVers, qconf } = superOf(a);
  const greeting = Object.assign(Greeting.alloc(), { fsid, fmtVers, rid: 77n });
  const heartbeat = QuorumMessage.alloc();
  Object.assign(heartbeat, { fsid, type: QUORUM_MSG_HEARTBEAT, term: 99, from: 1 }).seal();
  const { port } = qconf.slots(0).addr;
  const asNobody = await run("python3", [
    "-c",
    `import encodings.idna, os\nfrom socket import *\nos.setuid(65534)
udp = socket(AF_INET, SOCK_DGRAM); udp.bind(("${b.addr}", ${port}))
udp.sendto(bytes([${heartbeat.bytes}]), ("${a.addr}", ${port}))
tcp = create_connection(("${a.addr}", ${port}))
tcp.send(bytes([${encodeFrame(1, 1, CMD_GREETING, false, 0, greeting.bytes)}]))
print(len(tcp.makefile("rb").read()))`,
  ]);
  assert.equal(asNobody.out, "32\n", asNobody.err); // an error, without a payload
  await until(() => a.logged(`refused an election message from ${b.addr}`), "the refusal");
  await until(() => a.logged("greeting from 127.0.0.1: it belongs to"), "the server's refusal");
  assert.equal(count(await a.log(), "greeting from 127.0.0.1: it belongs to user 65534"), 1);
  assert.doesNotMatch(await a.log(), /term 99/);
  assert.deepEqual(membership(a), before);
  await leaveClean([a]);
});
