/** The status of simulated clusters: with a leader that reports, and with one that cannot. */

import assert from "node:assert/strict";
import { hasRecovered, victimAt } from "../../../cli/fenced/rehearse.ts";
import { coveredBy, isDetached } from "../../../cli/status/gather.ts";
import { type Facts, statusOf } from "../../../cli/status/verdict.ts";
import { ridText } from "../../../format/mount_name.ts";
import { DeviceError } from "../../../fs/io/errors.ts";
import { takeCensus } from "../../../net/census.ts";
import { recordEnded } from "../../../net/ended_mounts.ts";
import { fingerprintOf } from "../../../net/keys/keyring.ts";
import { askLeader, encodeReport, keysReport, type Report } from "../../../net/quorum/report.ts";
import { FSID, SimCluster, type SimNode } from "../../helpers/sim_cluster.ts";

async function cluster(): Promise<{ c: SimCluster; clients: SimNode[] }> {
  const c = new SimCluster(1, { slots: 3, fence: "absent" });
  for (const slot of [0, 1, 2]) c.node(slot);
  const clients = [0x0a000101, 0x0a000102].map((addr) => c.node(null, { addr }));
  await c.world.run(5_000);
  return { c, clients };
}

async function factsOf(c: SimCluster, { rid, client, addr }: SimNode): Promise<Facts> {
  const census = takeCensus(c.meta, FSID, c.world.random);
  let report: Report | null | undefined;
  void askLeader(c.world.process(addr), addr, FSID, census.leader!).then((r) => report = r);
  await c.world.until(5_000, () => report !== undefined, "an answer, or none");
  const serverTerm = client.state === "active" ? client.serverTerm : 0;
  const names = { name: "", fsid: "", rid: ridText(rid), mountpoint: "/mnt" };
  const mount = { ...names, phase: "mounted" as const, serverTerm };
  return { mount, census, report: report ?? null, leaderSilentSecs: null };
}

function verdict(facts: Facts): string {
  const { health, problems } = statusOf(facts);
  return [health, ...problems].join("; ");
}

Deno.test("a dead client is seen from another: disconnected, then being fenced", async () => {
  const { c, clients: [own, other] } = await cluster();
  assert.equal(verdict(await factsOf(c, own)), "ok");
  other.crash();
  await c.world.run(100);
  assert.equal(verdict(await factsOf(c, own)), "warning; the client at 10.0.1.2 is disconnected");
  await c.world.run(21_000);
  assert.equal(verdict(await factsOf(c, own)), "warning; the client at 10.0.1.2 is being fenced");
});

Deno.test("without a report the device, the connection and heartbeats decide", async () => {
  const { c, clients: [own] } = await cluster();
  const facts = { ...await factsOf(c, own), report: null };
  assert.deepEqual([verdict(facts), statusOf(facts).leader?.answers], ["ok", false]);
  assert.match(verdict({ ...facts, leaderSilentSecs: 3 }), /^critical; the leader .* not answer$/);
  const behind = { ...facts, census: { ...facts.census, finalizedLogTrees: 64 } };
  assert.equal(verdict(behind), "warning; 64 log trees wait to be merged");
  const withFree = (free: number) =>
    verdict({ ...facts, census: { ...facts.census, meta: { total: 100, free } } });
  assert.deepEqual([10, 9, 0].map(withFree), [
    "ok",
    "warning; the metadata device is almost full",
    "warning; the metadata device is full",
  ]);
  c.leader!.crash();
  await c.world.run(10);
  assert.match(verdict(await factsOf(c, own)), /does not answer; this mount is not connected/);
  assert.match(
    verdict({ ...await factsOf(c, own), report: null }),
    /^critical; .* has not started its server; .* is being fenced$/,
  );
});

Deno.test("while no server reclaims them, mounts that were replaced or have ended are not mounted", async () => {
  const { c, clients: [own, other] } = await cluster(), facts = await factsOf(c, own);
  const dead = [...c.nodes.values().filter(({ slot }) => slot !== null), other];
  for (const node of dead) node.crash();
  const { rid } = c.node(0);
  await c.world.run(100);
  const listed = () => {
    const census = takeCensus(c.meta, FSID, c.world.random);
    const { members, clients } = statusOf({ ...facts, census, report: null });
    return [...members, ...clients].map((node) => `${node.rid} ${node.state}`);
  };
  const replaced = dead.find(({ slot }) => slot === 0)!;
  assert.ok(listed().includes(`${ridText(replaced.rid)} disconnected`), `${listed()}`);
  await recordEnded(c.meta, FSID, dead.map((node) => node.rid), () => Promise.resolve());
  assert.deepEqual(listed(), [
    `${ridText(rid)} joining`,
    "null not mounted",
    "null not mounted",
    `${ridText(own.rid)} mounted`,
  ]);
});

Deno.test("a leader whose metadata device is silent is a warning, until it answers", async () => {
  const { c, clients: [own, other] } = await cluster(), resume = c.leader!.quorumQueue.stall();
  other.crash();
  await c.world.run(100);
  const gone = "warning; the client at 10.0.1.2 is disconnected";
  assert.equal(
    verdict(await factsOf(c, own)),
    `${gone}; the server at 10.0.0.${
      c.leader!.slot! + 1
    }:42000 was busy for over a second, or cannot read its metadata device`,
  );
  resume();
  assert.equal(verdict(await factsOf(c, own)), gone);
});

Deno.test("a server that runs, even busy, overrules an old record of failed fencing", async () => {
  const { c, clients: [own, { rid, addr }] } = await cluster(), facts = await factsOf(c, own);
  const census = { ...facts.census, fenceFailures: [{ rid, addr, why: "no session" }] };
  const advisesOff = (server: Report["server"]) =>
    verdict({ ...facts, census, report: { ...facts.report!, server } }).includes("--is-off");
  assert.deepEqual((["up", "busy", "starting"] as const).map(advisesOff), [false, false, true]);
});

Deno.test("a leader whose metadata device fails is a warning", async () => {
  const { c, clients: [own] } = await cluster();
  c.leader!.quorumQueue.read = () => Promise.reject(new DeviceError("meta", "no path"));
  assert.match(verdict(await factsOf(c, own)), /^warning; .*cannot read its metadata device$/);
});

Deno.test("each node's key is told, unless too many differ; older versions get no keys", async () => {
  const { c, clients: [own, other] } = await cluster(), facts = await factsOf(c, own);
  const keysOf = (report: Report | null) =>
    statusOf({ ...facts, report }).clients.map(({ key }) => key);
  assert.deepEqual([keysOf(facts.report), keysOf(null)], [["none", "none"], [null, null]]);
  const [usual, odd] = ["aa", "bb"],
    mounts = (key: string, count: number, from: number) =>
      Array.from({ length: count }, (_, i): [bigint, string] => [BigInt(from + i), key]);
  const withOdd = (more: number): Report => ({
    ...facts.report!,
    keys: keysReport([[other.rid, odd], ...mounts(odd, more, 1), ...mounts(usual, 50, 100)]),
  });
  assert.deepEqual(keysOf(withOdd(0)), [usual, odd].map(fingerprintOf));
  assert.deepEqual(keysOf(withOdd(20)), [null, fingerprintOf(odd)]);
  assert.equal(encodeReport(withOdd(0), 0).length, 5);
});

Deno.test("refused keys of strangers are no problem; a record of damage that cannot be read is", async () => {
  const { c, clients: [own, other] } = await cluster(), facts = await factsOf(c, own);
  const refusing = (addr: number) => verdict({ ...facts, keyRefusals: [{ addr, why: "why" }] });
  assert.deepEqual([0x0b000001, other.addr].map(refusing), [
    "ok",
    "warning; this mount refuses the node at 10.0.1.2: why",
  ]);
  assert.equal(verdict({ ...facts, whyNoDamage: "why" }), "warning; damage may go unseen: why");
});

Deno.test("a test of fencing passes only if its victim alone has gone", async () => {
  const { c, clients: [first, second] } = await cluster();
  const status = async () => statusOf(await factsOf(c, c.leader!));
  const before = await status(), victim = victimAt("10.0.1.1", before);
  const passes = async () => hasRecovered(victim, before, await status());
  c.fence = "kill";
  assert.equal(await passes(), false);
  first.crash();
  await c.world.run(30_000);
  assert.equal(await passes(), true);
  second.crash();
  await c.world.run(100);
  assert.equal(await passes(), false);
  await c.world.run(30_000);
  await assert.rejects(passes, /the mount at 10.0.1.2 has ended too/);
});

Deno.test("a mount that has lost its mount point is a warning", async () => {
  const { c, clients: [own] } = await cluster(), facts = await factsOf(c, own);
  const identity = { device: "8:32", source: "/dev/sdc" };
  const mount = { ...facts.mount, ...identity, pid: 7 };
  const place = {
    target: "/mnt",
    root: "/",
    type: "fuseblk.scoutfs",
    options: [],
    sharedOptions: [],
    readOnly: false,
  };
  const seenBy = (viewer: number | "self" | null) => {
    const tableOf = (pid?: number | "self") => pid === viewer ? [{ ...place, ...identity }] : [];
    return verdict({ ...facts, isDetached: isDetached(mount, tableOf) });
  };
  assert.deepEqual([seenBy("self"), seenBy(mount.pid)], ["ok", "ok"]);
  assert.match(seenBy(null), /^warning; the volume is unmounted here/);
});

Deno.test("a mount that another filesystem hides is critical", async () => {
  const { c, clients: [own] } = await cluster(), facts = await factsOf(c, own);
  const identity = { device: "8:32", source: "/dev/sdc" };
  const rest = { root: "/", options: [], sharedOptions: [], readOnly: false };
  const volume = { ...rest, ...identity, target: "/srv/vol", type: "fuseblk.scoutfs" };
  const disk = (target: string) => ({ ...rest, device: "8:1", source: "a", target, type: "ext4" });
  const seen = (...table: typeof volume[]) =>
    verdict({ ...facts, coveredBy: coveredBy({ ...identity, mountpoint: "/srv/vol" }, table) });
  assert.equal(seen(disk("/srv"), volume, disk("/srv/v"), disk("/srv/vol/below")), "ok");
  assert.match(seen(volume, disk("/srv")), /^critical; .* over the volume, at \/srv:/);
  assert.match(seen(volume, disk("/srv/vol")), /^critical; .* over the volume, at \/srv\/vol:/);
});
