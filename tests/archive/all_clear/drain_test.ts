/** After "the target can be taken out", the target is gone and every file must still be read. */

import assert from "node:assert/strict";
import { copyFiles } from "../../../archive/agent/commands.ts";
import { runOnce } from "../../../archive/agent/run.ts";
import { archiveStatus } from "../../../archive/service/status/status.ts";
import type { ArchiveEnv } from "../../../archive/base/env.ts";
import { writePoint } from "../../../archive/stored/points/point.ts";
import type { Archive } from "../../../archive/stored/state/home.ts";
import { initArchive } from "../../../archive/stored/state/ownership.ts";
import { PackRecords } from "../../../archive/stored/state/pack_records.ts";
import { agentOf } from "../../../archive/agent.ts";
import { Member } from "../../../archive/transfer/nodes/member.ts";
import { readRoster, writeEntry } from "../../../archive/stored/state/roster.ts";
import { drain } from "../../../archive/upkeep/reclaim/drain.ts";
import { rule } from "../model/site.ts";
import type { Step } from "../model/volume.ts";
import { TapeSite } from "../stored/targets/tape/site.ts";
import { before, textOf, textsOf, Yard } from "../upkeep/reclaim/yard.ts";
import { allClear } from "./table.ts";

const CLEAR = "can be taken out", RAISING = /^set .*drained\./;

/** The offline file `x` is on `a`, and the configuration asks for `b`. */
const declare = (title: string, body: (y: Yard) => Promise<unknown>) =>
  Deno.test(title, async () => {
    const y = await Yard.begin(["a", "b", "c"]);
    y.use("a");
    await y.pack("x");
    await y.release();
    y.use("b");
    await body(y);
  });

async function answer(y: Yard, step?: Step): Promise<string> {
  const { empty, left } = (await drain(await y.open(step && { step }), { target: "a" }))!;
  assert.equal(empty === null, left.length > 0);
  return empty === null ? left.map(({ pack, reason }) => `${pack}: ${reason}`).join("\n") : CLEAR;
}

/** A process with the earlier configuration. */
function outdated(y: Yard, options?: Parameters<Yard["open"]>[0], names = ["a"]): Promise<Archive> {
  y.use(...names);
  const archive = y.open(options);
  y.use("b");
  return archive;
}

function copyNew(y: Yard, archive: Archive): Promise<void> {
  return copyFiles(archive, [y.put("z", textOf("z"))], { wait: false, dryRun: false }, () => {});
}

async function takeOut(y: Yard, ...files: string[]): Promise<void> {
  await y.release();
  delete y.places.a;
  await y.run();
  assert.deepEqual([await y.texts(), await y.textsAt()], [textsOf(...files), textsOf(...files)]);
}

async function agentOn(host: string, archive: Archive): Promise<Member> {
  const member = new Member(agentOf(archive), { host, pid: 1, stageOnly: false });
  await member.look(false);
  return member;
}

/** Starts work that stands still before a step. The result lets it end. */
async function stopped(pattern: RegExp, work: (step: Step) => Promise<unknown>) {
  const reached = Promise.withResolvers<void>(), resumed = Promise.withResolvers<void>();
  const ended = work(before(pattern, () => (reached.resolve(), resumed.promise)));
  await reached.promise;
  return () => (resumed.resolve(), ended);
}

const stoppedStore = (y: Yard) =>
  stopped(/^a: store packs/, async (step) => copyNew(y, await outdated(y, { step })));

allClear("the target can be taken out", declare, {
  nothing: {
    async "it lists no pack, and the volume counts on one"(y) {
      y.drop("packs/");
      assert.match(await answer(y), new RegExp(`^${y.packOf("x")}`));
    },
    async "it lists nothing of a cartridge that has turned up unread"() {
      await using site = await TapeSite.begin({ targets: ["a", "lto"] });
      site.set({ catalog: { ...site.policy.catalog, targets: ["a"] }, rules: [rule("", ["a"])] });
      const records = site.target().cartridgeSet.requireRecords();
      site.before(RAISING, () => records.update("A02", { isUnread: true }));
      const { empty, left } = (await drain(await site.archive(), { target: "lto" }))!;
      assert.equal(empty, null);
      assert.match(left[0].reason, /A02/);
    },
    async "it is unmounted before the last look"(y) {
      const unmount = before(RAISING, () => y.places.a.fault = "unmounted");
      await assert.rejects(answer(y, unmount), /is it mounted/);
    },
  },
  names: {
    async "another host uses it under another name"(y) {
      const archive = await outdated(y, {}, ["former"]);
      await archive.home.set("target.former", (await archive.home.get("target.a"))!);
      await using _agent = await agentOn("far", archive);
      assert.match(await answer(y), /the agent on far still uses it/);
    },
    async "the destination is the same place"(y) {
      y.places.b = y.places.a;
      await assert.rejects(answer(y), /not the place that had this name/);
    },
  },
  meanwhile: {
    async "a command that began before the drain stores nothing after it"(y) {
      const command = await outdated(y);
      assert.equal(await answer(y), CLEAR);
      const had = y.keys("");
      await copyNew(y, command);
      await assert.rejects(writePoint(command), /it was drained/);
      assert.deepEqual(y.keys(""), had);
      await takeOut(y, "x", "z");
    },
    async "a pack for two targets is not recorded as lacking the drained one"(y) {
      const command = await outdated(y, {}, ["a", "b"]);
      assert.equal(await answer(y), CLEAR);
      await copyNew(y, command);
      assert.deepEqual((await new PackRecords(command).get(y.packOf("z")))!.targets, ["b"]);
    },
    async "a pack arrives before the fence, and has no record yet"(y) {
      const [key] = y.places.a.packs(), bytes = y.places.a.objects.get(key)!;
      const arrive = before(RAISING, () => y.places.a.objects.set(key, bytes));
      assert.match(await answer(y, arrive), /written during the drain/);
    },
    async "a record comes to ask for a copy there"(y) {
      const records = new PackRecords(await y.open()), record = await records.get(y.packOf("x"));
      assert.match(await answer(y, before(RAISING, () => records.add(record!))), /written during/);
    },
    async "a restore point arrives before the fence"(y) {
      const point = before(RAISING, async () => writePoint(await outdated(y)));
      assert.match(await answer(y, point), /^catalog/);
    },
    async "a store begins just before the fence"(y) {
      let resume!: () => Promise<unknown>;
      const begin = before(RAISING, async () => resume = await stoppedStore(y));
      assert.match(await answer(y, begin), /still storing/);
      await resume();
      assert.ok(y.has(y.packOf("z")), "a drain that fails leaves no fence");
    },
  },
  undone: {
    async "the target is used again during the last look"(y) {
      const use = before(/^a: list catalog/, async () => initArchive(await outdated(y), ["a"]));
      let isRaised = false;
      const step: Step = async (what) => {
        isRaised ||= RAISING.test(what);
        if (isRaised) await use(what);
      };
      assert.match(await answer(y, step), /another process uses/);
    },
    async "it comes back into the rules, and is drained once more"(y) {
      assert.equal(await answer(y), CLEAR);
      const between = await initArchive(await outdated(y), ["a"]);
      await copyNew(y, between);
      assert.ok(y.has(y.packOf("z")));
      assert.equal(await answer(y), CLEAR);
      await assert.rejects(writePoint(between), /it was drained/);
      await takeOut(y, "x", "z");
    },
  },
  twoAtOnce: {
    async "another drain is moving packs onto it"(y) {
      await y.pack("z");
      const onto = { target: "b", to: ["a"], keep: true };
      const resume = await stopped(
        /^b: read packs/,
        async (step) => drain(await y.open({ step }), onto),
      );
      assert.equal(await answer(y), CLEAR);
      await resume();
      assert.deepEqual(y.places.a.packs(), []);
    },
  },
  trickle: {
    async "stores on other targets do not hold it up"(y) {
      const elsewhere = async (step: Step) => copyNew(y, await outdated(y, { step }, ["c"]));
      const resume = await stopped(/^c: store packs/, elsewhere);
      assert.equal(await answer(y), CLEAR);
      await resume();
    },
  },
  slow: {
    async "a pack is being stored"(y) {
      const resume = await stoppedStore(y);
      assert.match(await answer(y), /still storing/);
      await resume();
      assert.equal(await answer(y), CLEAR);
      await takeOut(y, "x", "z");
    },
    async "a restore point is being stored"(y) {
      y.put("empty", "");
      const point = async (step: Step) => writePoint(await outdated(y, { step }));
      const resume = await stopped(/^a: store catalog\/points/, point);
      assert.match(await answer(y), /still storing/);
      await resume();
    },
    async "a pack from a node whose locks nobody sees does not count"(y) {
      const mount = { waiting: new Set<number>(), failed: [], scope: "alone" };
      const store = async (step: Step) => copyNew(y, await outdated(y, { step, mount }));
      const resume = await stopped(/^a: store packs/, store);
      assert.equal(await answer(y), CLEAR);
      await resume();
      assert.throws(() => y.packOf("z"));
      await takeOut(y, "x", "z");
    },
  },
  host: {
    async "a host that was switched off starts with its old file"(y) {
      assert.equal(await answer(y), CLEAR);
      await initArchive(y.env());
      const had = y.keys("");
      y.use("a", "b");
      await assert.rejects(initArchive(y.env()), /target a: it was drained.* init --replace a`/);
      y.put("z", textOf("z"));
      for (let runs = 0; runs < 4; runs++, y.now += 3_600_000) await runOnce(await y.open());
      assert.deepEqual([y.keys(""), y.places.b.packs().length], [had, 2]);
      const { targets } = await archiveStatus(await y.open());
      assert.match(targets[0].problem!, /it was drained: take it out .* init/);
      y.use("b");
      await takeOut(y, "x", "z");
    },
    async "the fence outlasts a crash of the drain's node"(y) {
      assert.equal(await answer(y), CLEAR);
      y.disk.crash();
      assert.match(`${await agentOf(await y.open()).destinations.writable("a")}`, /it was drained/);
    },
    async "an agent of an older version runs"(y) {
      const archive = await y.open();
      await using agent = await agentOn("old", archive);
      const { storesOn: _, ...entry } = (await readRoster(archive)).get(agent.id)!;
      await writeEntry(archive, agent.id, entry);
      assert.match(await answer(y), /the agent on old is too old/);
    },
  },
  advice: {
    async "an idle agent gets the new configuration, and its earlier work stores nothing"(y) {
      const earlier = await outdated(y);
      let inForce: ArchiveEnv = earlier;
      const configured = () => ({
        policy: inForce.policy,
        targets: earlier.targets,
        spool: earlier.spool,
      });
      const archive = { ...await y.open(), inForce: configured };
      await using agent = await agentOn("spare", archive);
      assert.match(await answer(y), /change the configuration on that host/);
      inForce = y.env();
      await agent.look(false);
      assert.equal(await answer(y), CLEAR);
      await assert.rejects(writePoint({ ...archive, policy: earlier.policy }), /it was drained/);
      await takeOut(y, "x");
    },
  },
});
