/**
 * Peers of this host, on real sockets in a network namespace of the test's own: only those of
 * trusted users count. The peers are small Python programs.
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { spawnSync } from "node:child_process";
import { type Ipv4Addr, sleep } from "../../../../fs/io/env.ts";
import { parseIpv4 } from "../../../../fs/io/networks.ts";
import { OwnUsersOnly } from "../../../../fs/sys/peers/own_users.ts";
import { listedOwner, SocketOwners } from "../../../../fs/sys/peers/owners.ts";
import { SystemReactor } from "../../../../fs/sys/reactor.ts";
import { testUnless } from "../../../helpers/needs.ts";

const { symbols: { unshare } } = Deno.dlopen("libc.so.6", {
  unshare: { parameters: ["i32"], result: "i32" },
});
const CLONE_NEWNET = 0x4000_0000;
const NOBODY = 65534;
const TCP = { keepaliveMs: 24_000 };
/** Loopback, an interface's first and second address, and one of a network that is all local. */
const OWN = ["127.0.0.1", "127.3.2.1", "10.9.0.1", "10.9.0.2", "10.8.0.77"];
const SETUP = "ip link set lo up && ip addr add 10.9.0.1/32 dev lo && " +
  "ip addr add 10.9.0.2/32 dev lo && ip route add local 10.8.0.0/24 dev lo && " +
  "ip route add 10.7.0.0/24 dev lo && python3 -c ''";

/** Of this thread, and of the programs that it starts. */
const why = unshare(CLONE_NEWNET) === 0 && spawnSync("sh", ["-c", SETUP]).status === 0
  ? null
  : "needs a network namespace, ip and python3";

const at = (host: string, port: number): Ipv4Addr => ({ addr: parseIpv4(host)!, port });
const MEMBER = at("127.0.0.2", 7000);

class Bench {
  readonly reactor = new SystemReactor({ maxSleepMs: 2 });
  readonly lines: string[] = [];
  readonly network = new OwnUsersOnly(this.reactor, {
    isMember: ({ addr, port }) => addr === MEMBER.addr && port === MEMBER.port,
    log: (line) => this.lines.push(line),
    onRefused: ({ message }) => this.lines.push(message),
  });

  /** Runs `code` as a user while our loop stands still, then `look` while its sockets are open. */
  async peer(uid: number, code: string, look: () => Promise<void>): Promise<void> {
    const program =
      `import encodings.idna, os, struct, sys\nfrom socket import *\nos.setuid(${uid})\n` +
      `def ready(): print(flush=True)\n${code}\nsys.stdin.read()`;
    const child = new Deno.Command("python3", {
      args: ["-c", code.includes("ready()") ? program : program.replace(/.*$/, "ready()\n$&")],
      stdin: "piped",
      stdout: "piped",
    }).spawn();
    try {
      for await (const _ of child.stdout) break;
      await this.reactor.runUntil(look());
    } finally {
      await child.stdin.close();
      assert.ok((await child.status).success);
    }
  }

  async until(done: () => boolean): Promise<void> {
    for (let i = 0; !done(); i++) {
      assert.ok(i < 60_000, "waited in vain");
      await sleep(this.reactor, 1);
    }
  }
}

testUnless(why, "every address of the host is known as its own, and no other", () => {
  const owners = new SocketOwners();
  for (const host of OWN) assert.ok(owners.isOwnAddress(parseIpv4(host)!), host);
  for (const host of ["10.7.0.1", "10.9.0.3"]) assert.ok(!owners.isOwnAddress(parseIpv4(host)!));
});

testUnless(why, "a server distrusts other users, and sockets that are closed already", async () => {
  const bench = new Bench(), seen: (string | undefined)[] = [], listed: (number | null)[] = [];
  const server = at("10.9.0.1", 7001);
  const listener = bench.network.listenTcp(server, TCP, (stream) => {
    seen.push(stream.distrust);
    listed.push(listedOwner("tcp", stream.peer, server));
    stream.close();
  });
  const connect = `all = [create_connection(("10.9.0.1", 7001), None, (host, 0)) ` +
    `for host in ${JSON.stringify(OWN)}]\nfor s in all: s.send(b"x")\n`;
  const reset = `s.setsockopt(SOL_SOCKET, SO_LINGER, struct.pack("ii", 1, 0)); s.close()`;
  const gone = "it is of this host, and was gone before its user could be seen";
  const cases: [number, string, number | null, string | undefined][] = [
    [0, "pass", 0, undefined],
    [NOBODY, "pass", NOBODY, "it belongs to user 65534 of this host"],
    [NOBODY, "s.shutdown(SHUT_WR)", NOBODY, "it belongs to user 65534 of this host"],
    [NOBODY, "s.close()", null, gone],
    [NOBODY, reset, null, gone],
  ];
  for (const [uid, end, owner, distrust] of cases) {
    const code = `${connect}for s in all: ${end}`;
    await bench.peer(uid, code, () => bench.until(() => seen.length === OWN.length));
    assert.deepEqual(seen.splice(0), OWN.map(() => distrust), end);
    assert.deepEqual(listed.splice(0), OWN.map(() => owner), end);
  }
  listener.close();
});

testUnless(why, "a client trusts no server of another user, or that does not accept", async () => {
  const bench = new Bench();
  const listen = (port: number) => `l = create_server(("10.9.0.2", ${port}))\nready()\n`;
  const connect = (port: number, ms: number) =>
    bench.network.connectTcp(at("10.9.0.2", port), ms, TCP);
  await bench.peer(0, `${listen(7002)}s = l.accept()`, async () => {
    (await connect(7002, 60_000)).close();
  });
  await bench.peer(
    NOBODY,
    `${listen(7003)}s = l.accept()`,
    () => assert.rejects(connect(7003, 60_000), /belongs to user 65534/),
  );
  await bench.peer(NOBODY, listen(7004), () => assert.rejects(connect(7004, 50)));
  assert.deepEqual(bench.lines, [
    "the server at 10.9.0.2:7003 is not trusted: it belongs to user 65534 of this host",
  ]);
});

testUnless(why, "datagrams of this host count only from trusted members", async () => {
  const bench = new Bench(), heard: string[] = [], own = at("10.9.0.1", 7000);
  const socket = bench.network.bindUdp(own, (bytes) => heard.push(`${Buffer.from(bytes)}`));
  const outcome = async (uid: number, code: string): Promise<string> => {
    const count = () => heard.length + bench.lines.length;
    await bench.peer(uid, code, () => bench.until(() => count() > 0));
    return [...heard.splice(0), ...bench.lines.splice(0)].join();
  };
  const bound = (host: string) => `s = socket(AF_INET, SOCK_DGRAM); s.bind(("${host}", 7000))\n`;
  const send = `s.sendto(b"x", ("10.9.0.1", 7000))\n`;
  assert.match(await outcome(NOBODY, `${bound("127.0.0.2")}${send}s.close()`), /was gone before/);
  for (const host of ["127.0.0.2", "10.9.0.2"]) {
    assert.match(await outcome(NOBODY, bound(host) + send), /belongs to user 65534/);
  }
  assert.match(await outcome(0, bound("10.9.0.2") + send), /no mount vouches for it/);
  // As a member of an older version does.
  assert.equal(await outcome(0, bound("127.0.0.2") + send), "x");

  // In the name of a member that runs: with its address as the source, and a voucher of one's own.
  const member = bench.network.bindUdp(MEMBER, () => {});
  const forged =
    `socket(AF_UNIX, SOCK_DGRAM).sendto(b"127.0.0.2:7000 x", "\\0scoutfs/10.9.0.1:7000")
${bound("127.0.0.9")}source = (IPPROTO_IP, 8, bytes(4) + inet_aton("127.0.0.2") + bytes(4))
s.sendmsg([b"x"], [source], 0, ("10.9.0.1", 7000))`;
  assert.match(await outcome(NOBODY, forged), /from 127.0.0.2: .* no mount vouches for it/);
  member.send(Buffer.from("last words"), own);
  member.close();
  assert.equal(await outcome(0, ""), "last words");
  socket.close();
});

testUnless(why, "a member that was busy takes no datagram of another for a forgery", async () => {
  const bench = new Bench(), heard: string[] = [], own = at("10.9.0.1", 7000);
  const socket = bench.network.bindUdp(own, (bytes) => heard.push(`${Buffer.from(bytes)}`));
  const member = bench.network.bindUdp(MEMBER, () => {});
  for (let i = 0; i < 50; i++) member.send(Buffer.from("heartbeat"), own);
  await bench.reactor.runUntil(bench.until(() => heard.length > 0));
  member.send(Buffer.from("vote"), own);
  await bench.reactor.runUntil(bench.until(() => heard.includes("vote")));
  member.close();
  socket.close();
  assert.deepEqual(bench.lines, []);
});
