/** Fencing by reservations on a model of the disks. tests/kernels/scsi.ts has real ones. */

import assert from "node:assert/strict";
import { newRid, Registration } from "../../../cli/mount/registration.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { Gate } from "../../../fs/io/gate.ts";
import { SystemRandom } from "../../../fs/sys/clock.ts";
import { pathsBelow } from "../../../fs/sys/scsi.ts";
import {
  type FenceAgent,
  type FenceRequest,
  FenceRequests,
} from "../../../net/fencing/requests.ts";
import { ReservationAgent } from "../../../net/fencing/reservation_agent.ts";
import {
  admitHost,
  clearDisk,
  IDLE_KEY,
  isRegistering,
  type Joining,
  preempt,
  register,
  unregister,
  withMark,
} from "../../../net/fencing/reservations.ts";
import { ModelDisk } from "../../helpers/reserved_disk.ts";
import { SimWorld } from "../../helpers/sim_reactor.ts";
import { until } from "../../helpers/volume.ts";

const ALONE: Joining = { knownDead: () => false, mounted: [] };
const PLAIN_RID = 0x0123_4567_89ab_cdefn;

class Host {
  readonly paths: string[];
  readonly disks;
  rid = 0n;

  constructor(name: string, private readonly models: readonly ModelDisk[]) {
    this.paths = [`${name}1`, `${name}2`];
    this.disks = models.map((model) => model.through(this.paths));
  }

  async mount(joining: Partial<Joining> = {}): Promise<void> {
    this.rid = newRid(new SystemRandom(), true);
    await register(this.disks, this.rid, { ...ALONE, ...joining });
  }

  async unmount(): Promise<void> {
    for (const disk of this.disks) await unregister(disk, this.rid);
  }

  fence(other: { rid: bigint }): Promise<void> {
    return preempt(this.disks, this.rid, other.rid);
  }

  /** On how many of its paths to both disks it can write. */
  get writes(): number {
    return this.models.flatMap((m) => this.paths.filter((path) => m.takesWritesOf(path))).length;
  }
}

function san() {
  const models = [new ModelDisk("meta"), new ModelDisk("data")], [meta, data] = models;
  const [a, b, c] = ["a", "b", "c"].map((name) => new Host(name, models));
  const keys = () => [...new Set(models.flatMap((model) => [...model.keys.values()]))];
  return { models, meta, data, a, b, c, keys };
}

Deno.test("a fenced mount writes on no path, also after all others have left", async () => {
  const { a, b, c, keys } = san();
  for (const host of [a, b, c]) await host.mount();
  await a.fence(b);
  assert.deepEqual([a.writes, b.writes, c.writes], [4, 0, 4]);
  // The next leader asks again.
  await c.fence(b);
  await assert.rejects(b.fence(a), /does not have this mount's own key/);
  await a.unmount();
  assert.deepEqual(keys(), [c.rid]);
  await c.unmount();
  assert.deepEqual([keys(), b.writes], [[IDLE_KEY], 0]);
  await b.mount();
  assert.deepEqual([keys(), b.writes, c.writes], [[b.rid], 4, 0]);
});

Deno.test("in any order of commands, one of two rivals wins and the disks stay reserved", async () => {
  for (let seed = 1; seed <= 300; seed++) {
    const { models, a, b, c } = san(), { random } = new SimWorld(seed);
    for (const model of models) {
      model.delay = async () => {
        for (let turns = random.below(60); turns > 0; turns--) await null;
      };
    }
    await Promise.all([a, b, c].map((host) => host.mount()));
    const results = await Promise.allSettled([a.fence(b), b.fence(a)]);
    const [winner, loser] = results[0].status === "fulfilled" ? [a, b] : [b, a];
    assert.equal(results.filter(({ status }) => status === "fulfilled").length, 1, `seed ${seed}`);
    assert.deepEqual([winner.writes, loser.writes], [4, 0], `seed ${seed}`);
    await Promise.all([winner.unmount(), c.unmount()]);
    assert.equal(loser.writes, 0, `seed ${seed}`);
  }
});

Deno.test("only the disks' own word is proof, and no mount fences itself", async () => {
  const { data, a, b } = san();
  for (const host of [a, b]) await host.mount();
  await assert.rejects(a.fence(a), /does not preempt its own key/);
  assert.equal(a.writes, 4);
  data.ignores.add("preempt");
  await assert.rejects(a.fence(b), /still has the key/);
  data.ignores.clear();
  data.type = null;
  await assert.rejects(a.fence(b), /is not reserved/);
});

Deno.test("a mount that did not register is never called fenced", async () => {
  const { a, b } = san();
  for (const host of [a, b]) await host.mount();
  // The mount of b has died, and one of an older version writes under its key.
  await assert.rejects(a.fence({ rid: PLAIN_RID }), /was not mounted with fence=scsi/);
  const draws = [withMark(7n << 40n), PLAIN_RID, 0n, PLAIN_RID];
  const random = { u64: () => draws.shift()! };
  assert.deepEqual([false, true].map((mark) => isRegistering(newRid(random, mark))), [false, true]);
  assert.equal(draws.length, 0);
});

Deno.test("stale keys go: a host's own, those of dead mounts, and the idle key", async () => {
  const { meta, a, b, c, keys } = san();
  for (const host of [a, b]) await host.mount();
  const [oldOfA, oldOfB] = [a.rid, b.rid];
  await a.mount();
  assert.deepEqual(keys(), [a.rid, oldOfB]);
  await c.mount({ knownDead: (rid) => rid === oldOfB });
  assert.equal(b.writes, 0);
  // Fencing its earlier mount does a host no harm.
  await c.fence({ rid: oldOfA });
  assert.equal(a.writes, 4);
  a.paths.push("a3");
  meta.keys.set("a3", IDLE_KEY);
  await c.fence(a);
  assert.equal(a.writes, 0);
});

Deno.test("a stale key that the disk keeps is an error", async () => {
  const { meta, a, b, keys } = san();
  await a.mount();
  meta.barred.add("b1").add("b2");
  const why = /b1: does not let this host remove the stale key/;
  await assert.rejects(b.mount({ knownDead: () => true }), why);
  await assert.rejects(admitHost(b.disks[0], [a.rid]), why);
  meta.barred.delete("b2");
  await b.mount({ knownDead: () => true });
  assert.deepEqual(keys(), [b.rid]);
});

Deno.test("a mount that is refused leaves the disks as they were", async () => {
  const cases: [RegExp, (s: ReturnType<typeof san>) => unknown, Partial<Joining>?][] = [
    [/rejects readKeys/, ({ data }) => data.rejects.add("readKeys")],
    [/rejects preempt/, ({ data }) => data.rejects.add("preempt")],
    [/a1: is down/, ({ data }) => data.paths.set("a1", "down").set("a2", "down")],
    [/path that is down, which may have the key/, ({ data }) => {
      data.paths.set("a2", "down");
      data.keys.set("a2", withMark(7n << 40n));
    }],
    [/is not reserved/, ({ meta }) => meta.ignores.add("reserve")],
    [/has the key 0000000000000007 of another/, ({ data }) => data.keys.set("x", 7n)],
    [/has a reservation of type 5 of another/, ({ data }) => data.type = 5],
    [/mount 0123456789abcdef does not register/, () => {}, { mounted: [PLAIN_RID] }],
  ];
  for (const [why, prepare, joining] of cases) {
    const s = san(), state = () => s.models.map(({ keys, type }) => [[...keys], type]);
    prepare(s);
    const before = state();
    await assert.rejects(s.a.mount(joining), why);
    assert.deepEqual(state(), before, `${why}`);
  }
  await san().a.mount({ mounted: [PLAIN_RID], knownDead: () => true });
});

Deno.test("paths that are down or silent hold up neither fencing nor leaving", async () => {
  const { meta, data, a, b, c, keys } = san();
  for (const host of [a, b, c]) await host.mount();
  meta.paths.set("a1", "silent");
  data.paths.set("a1", "down").set("c1", "down");
  await a.fence(b);
  await c.unmount();
  assert.deepEqual(keys(), [a.rid]);
  data.paths.set("a2", "down");
  await assert.rejects(preempt(a.disks.slice(1), a.rid, b.rid), /a1: is down/);
});

Deno.test("commands such as fsck get to write, and clearing ends the reservation", async () => {
  const { a, b, c, keys } = san();
  await a.mount();
  for (const disk of b.disks) await admitHost(disk, [a.rid]);
  assert.deepEqual([a.writes, b.writes, c.writes], [0, 4, 0]);
  for (const disk of c.disks) await clearDisk(disk);
  assert.deepEqual([keys(), a.writes], [[], 4]);
});

Deno.test("a mount ends when its key is gone, and not when it cannot look", async () => {
  const { data, a, b } = san(), log: string[] = [], ends: FsError[] = [];
  b.rid = withMark(1n << 40n);
  const registration = new Registration(b.disks, b.rid, (line) => log.push(line));
  await registration.begin(ALONE);
  await a.mount();
  const stop = registration.watch(new Gate(), (e) => ends.push(e), 1);
  const logged = (text: string) => until(() => log.some((line) => line.includes(text)), text);
  data.rejects.add("readKeys");
  await logged("the keys cannot be read");
  data.rejects.clear();
  b.paths.push("b3");
  await until(() => b.writes === 6, "the new path to get the key");
  assert.equal(ends.length, 0);
  await a.fence(b);
  await until(() => ends.length > 0, "the end of the mount");
  stop();
  assert.match(ends.map((e) => e.message).join("|"), /^this mount was fenced: [^|]*again$/);
  assert.equal(b.writes, 0);
});

/** A mount of host b that watches its key; its path b2 was down when it began. */
async function withPathDown(how: "down" | "silent") {
  const s = san(), { a, b } = s, gate = new Gate(), ends: FsError[] = [];
  await a.mount();
  s.meta.paths.set("b2", "down");
  s.data.paths.set("b2", how);
  b.rid = withMark(1n << 40n);
  const registration = new Registration(b.disks, b.rid, () => {});
  await registration.begin({ ...ALONE, mounted: [a.rid] });
  assert.equal(b.writes, 2);
  const watch = () => registration.watch(gate, (e) => ends.push(e), 1);
  return { ...s, gate, ends, watch };
}

Deno.test("a path that was down at mounting gets the key, also when the first is down then", async () => {
  for (const how of ["down", "silent"] as const) {
    const { b, models, gate, ends, watch } = await withPathDown(how);
    for (const model of models) model.paths.set("b1", "down").delete("b2");
    const stop = watch();
    await until(() => b.writes === 4 && gate.tryHold(), "the key on the second path");
    stop();
    assert.deepEqual([ends, gate.open], [[], true]);
  }
});

Deno.test("a mount that is fenced while it adds a path never writes again", async () => {
  let undone = 0;
  for (let commands = 1; commands <= 16; commands++) {
    const { b, meta, gate, ends, watch } = await withPathDown("down");
    let seen = 0, hasWritten = false, wasUndone = false;
    meta.paths.clear();
    meta.delay = () => {
      if (++seen === commands) ["b1", "b2"].forEach((path) => meta.keys.delete(path));
      if (seen <= commands || !meta.takesWritesOf("b2")) return Promise.resolve();
      wasUndone = true;
      hasWritten ||= gate.open && gate.tryHold();
      return Promise.resolve();
    };
    const stop = watch();
    await until(() => ends.length > 0 && !meta.takesWritesOf("b2"), "the end of the mount");
    stop();
    assert.equal(hasWritten, false, `fenced before command ${commands}`);
    assert.equal(b.writes, 1, "only the first path to the data disk is left");
    undone += Number(wasUndone);
  }
  assert.ok(undone > 0, "no REGISTER came after the preemption");
});

Deno.test("a held gate stops the write of another thread, which fails if it closes", async () => {
  const gate = new Gate(), module = new URL("../../../fs/io/gate.ts", import.meta.url);
  gate.beginWrite();
  assert.equal(gate.tryHold(), false);
  gate.endWrite();
  assert.ok(gate.tryHold());
  const code = `import { Gate } from "${module}";
    onmessage = ({ data }) => {
      postMessage("begins");
      try { new Gate(data).beginWrite(); postMessage("writes"); } catch { postMessage("fails"); }
    };`;
  const url = `data:text/javascript,${encodeURIComponent(code)}`, said: string[] = [];
  const worker = new Worker(url, { type: "module" });
  worker.onmessage = ({ data }) => said.push(data);
  worker.postMessage(gate.shared);
  // `notify` counts the threads that wait.
  const words = new Int32Array(gate.shared);
  await until(() => said.length > 1 || Atomics.notify(words, 3) > 0, "the thread to wait");
  gate.close();
  gate.release();
  await until(() => said.length > 1, "the thread to go on");
  worker.terminate();
  assert.deepEqual(said, ["begins", "fails"]);
});

Deno.test("the server tries again, and runs the fence command only after a failure", async () => {
  for (const hasCommand of [false, true]) {
    const world = new SimWorld(1), timers = world.process(1), commanded: bigint[] = [];
    const failures = new Map([[1n, 0], [2n, 3], [3n, Infinity]]);
    const command: FenceAgent = { publish: ({ rid }) => commanded.push(rid), withdraw() {} };
    let tries = 0;
    const agent = new ReservationAgent({
      timers,
      preempt(rid) {
        tries++;
        const left = failures.get(rid)!;
        failures.set(rid, left - 1);
        return left > 0 ? Promise.reject(new FsError(5)) : Promise.resolve();
      },
      fallback: hasCommand ? command : null,
      log() {},
    });
    const requests = new FenceRequests({
      timers,
      agents: [agent],
      knownDead: () => false,
      log() {},
    });
    for (const rid of failures.keys()) requests.start(rid, 1, "client_reconnect");
    await world.run(1000);
    assert.equal(requests.stateOf(1n), "pending", "a live victim has the time to end");
    await world.run(35_000);
    assert.deepEqual(
      [requests.all.map(({ state }) => state), commanded],
      hasCommand ? [["fenced", "error", "error"], [2n, 3n]] : [["fenced", "fenced", "error"], []],
    );
    const before = tries;
    await world.run(10_000);
    assert.equal(tries, before);
  }
});

Deno.test("only whole SCSI disks and multipath maps of them get commands", () => {
  const dir = Deno.realPathSync(Deno.makeTempDirSync());
  const make = (name: string, uuid: string, slaves: string[]) => {
    for (const sub of ["dm", "slaves"]) {
      Deno.mkdirSync(`${dir}/${name}/${sub}`, { recursive: true });
    }
    Deno.writeTextFileSync(`${dir}/${name}/dm/uuid`, `${uuid}\n`);
    for (const slave of slaves) {
      Deno.symlinkSync(`${dir}/${slave}`, `${dir}/${name}/slaves/${slave}`);
    }
  };
  for (
    const sub of ["sda/device/scsi_disk", "sdb/device/scsi_disk", "sda/sda1", "nvme0n1/device"]
  ) {
    Deno.mkdirSync(`${dir}/${sub}`, { recursive: true });
  }
  make("map", "mpath-36001", ["sda", "sdb", "removed"]);
  make("lvm", "LVM-abc", ["sda"]);
  make("part", "part1-mpath-36001", ["map"]);
  make("fabric", "mpath-eui.1", ["nvme0n1"]);
  const paths = (name: string) => pathsBelow(`${dir}/${name}`)?.map((p) => p.split("/").at(-1));
  assert.deepEqual([paths("sda"), paths("map")], [["sda"], ["sda", "sdb"]]);
  for (const name of ["sda/sda1", "nvme0n1", "lvm", "part", "fabric"]) {
    assert.equal(paths(name), undefined);
  }
  Deno.removeSync(dir, { recursive: true });
});

Deno.test("a mount that was fenced first does not run the fence command on the winner", async () => {
  const { a, b } = san(), commanded: bigint[] = [], log: string[] = [];
  for (const host of [a, b]) await host.mount();
  await a.fence(b);
  const timers = new SimWorld(1).process(1);
  const agent = new ReservationAgent({
    timers,
    preempt: () => b.fence(a),
    fallback: { publish: ({ rid }) => commanded.push(rid), withdraw() {} },
    log: (line) => log.push(line),
  });
  const request = { rid: a.rid, state: "pending" } as FenceRequest;
  agent.publish(request, () => assert.fail("it has answered"));
  await until(() => log.length > 0, "the failure");
  assert.deepEqual([commanded, a.writes], [[], 4]);
  assert.match(log[0], /own key/);
});
