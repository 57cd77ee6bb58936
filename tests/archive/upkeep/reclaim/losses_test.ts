/** Kept points that cannot be read: told, copied from another target, or given up. */

import assert from "node:assert/strict";
import { runOnce } from "../../../../archive/agent/run.ts";
import { archiveStatus } from "../../../../archive/service/status/status.ts";
import { agentOf } from "../../../../archive/agent.ts";
import { writePoint } from "../../../../archive/stored/points/point.ts";
import { readPointList } from "../../../../archive/stored/catalog/point_list.ts";
import { TargetError } from "../../../../archive/base/errors.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { type GivenUp, giveUpPoints } from "../../../../archive/upkeep/reclaim/give_up.ts";
import { repairCatalog, watchCatalog } from "../../../../archive/upkeep/verify/repair_catalog.ts";
import { verifyDue } from "../../../../archive/upkeep/verify/scrub.ts";
import { drain } from "../../../../archive/upkeep/reclaim/drain.ts";
import { versionsOf } from "../../../../archive/transfer/history/versions.ts";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import { before, GRACE, KEEP, Yard } from "./yard.ts";

type Harm = (y: Yard, name: string) => unknown;

const headOf = (y: Yard, name: string, at: number) => y.keys("catalog/points/", name).at(at)!;
const baseOf = (y: Yard, name: string) => y.keys("catalog/bases/", name)[0];
const spoil = (at: number): Harm => (y, name) => y.places[name].spoil(headOf(y, name, at));

const HARMS: Record<string, Harm> = {
  "a spoilt head": spoil(-3),
  "a missing head": (y, name) => y.places[name].objects.delete(headOf(y, name, -3)),
  "two spoilt heads": (y, name) => [-3, -2].map((at) => spoil(at)(y, name)),
  "the spoilt newest head": spoil(-1),
  "a spoilt base": (y, name) => y.places[name].spoil(baseOf(y, name)),
  "a missing base": (y, name) => y.places[name].objects.delete(baseOf(y, name)),
};

/** The next pass removes a pack. Only points know of the file that is renamed to 0, 1, 2 and 3. */
async function begin(names: string[]) {
  const [y, pack] = await Yard.beforeRemoval(names), times: number[] = [];
  for (const nr of [0, 1, 2, 3]) {
    y.move(nr === 0 ? "y" : `${nr - 1}`, `${nr}`);
    times.push(await y.run());
  }
  return { start: y, pack, times };
}

/** A `?` follows those of a restore that told of damage. */
async function namesAt(y: Yard, times: number[], target: string): Promise<string> {
  const names: string[] = [];
  for (const at of times) {
    const fork = y.fork();
    fork.lose();
    const problems = await fork.restore({ all: true, at }, fork.env({ targets: [target] }));
    for (const name of Object.keys(fork.places)) if (name !== target) delete fork.places[name];
    names.push(
      ...Object.keys(await fork.texts()),
      ...problems.map((p) => p === "damage" ? "?" : p),
    );
  }
  return names.join("");
}

const GAP = "0?0?0?0?";

const problems = async (y: Yard) => (await archiveStatus(await y.open())).catalogProblems.join();

async function alerts(y: Yard): Promise<string> {
  const archive = await y.open();
  await runOnce(archive);
  return [...archive.monitor.alerts.values()].join();
}

async function giveUp(y: Yard, dryRun = false, env = y.env()): Promise<GivenUp[]> {
  const all: GivenUp[] = [];
  await giveUpPoints(await openArchive(env), { dryRun }, (lost) => all.push(lost));
  return all;
}

const ADVICE = /nothing is removed: target a: .*a repair has failed.*reclaim --give-up-points/;
const FIRST_ADVICE = /nothing is removed: target a: .*archive verify.*reclaim --give-up-points/;

Deno.test("whoever finds a lost point, status and an alert tell of it until it has expired", async () => {
  const { start } = await begin(["a"]);
  const finders: [Harm, (y: Yard) => Promise<unknown>][] = [
    [spoil(-3), (y) => y.verify()],
    [spoil(-3), (y) => y.assertRefused(ADVICE)],
    [spoil(-1), (y) => y.point()],
    [spoil(-3), async (y) => {
      await (await y.open()).home.set("verify.catalog", 0);
      await verifyDue(agentOf(await y.open()));
    }],
  ];
  for (const [i, [harm, find]] of finders.entries()) {
    const y = start.fork();
    assert.equal(await problems(y), "");
    harm(y, "a");
    await find(y);
    // Only the writer of a point tries no repair.
    assert.match(await problems(y), i === 2 ? FIRST_ADVICE : ADVICE);
    assert.equal((await problems(y)).includes("verify"), i === 2);
    assert.match(await alerts(y), ADVICE);
    y.now += (KEEP - 1) * DAY_MS;
    assert.match(await alerts(y), ADVICE);
    y.now += 2 * DAY_MS;
    if (i % 2 === 0) await y.reclaim();
    else assert.equal(await alerts(y), "");
    assert.equal(await problems(y), "");
  }
});

Deno.test("a lost head is copied from another target, and all points restore from each", async () => {
  const { start, pack, times } = await begin(["a", "b"]);
  for (const [what, harm] of Object.entries(HARMS)) {
    const y = start.fork();
    harm(y, "a");
    const had = y.everything();
    assert.deepEqual(
      await repairCatalog(await y.open(), "a"),
      { wasWhole: false, loss: null },
      what,
    );
    assert.deepEqual(
      await repairCatalog(await y.open(), "a"),
      { wasWhole: true, loss: null },
      what,
    );
    assert.ok(new Set(had).isSubsetOf(new Set(y.everything())));
    assert.equal(await namesAt(y, times, "a"), "0123", what);
    await y.days(KEEP + 1);
    await y.pack("z");
    await y.days(KEEP + 1);
    assert.deepEqual(
      [y.has(pack), y.keys("catalog/").length],
      [false, y.keys("catalog/", "b").length],
      what,
    );
    assert.equal(await namesAt(y, [y.now], "a"), "3z");
  }
});

Deno.test("reclaim repairs by itself, also where the other target missed the point before", async () => {
  const { start: y, pack, times } = await begin(["a", "b"]);
  for (const [nr, away] of [[4, "b"], [5, "a"], [6, null], [7, null]] as const) {
    y.move(`${nr - 1}`, `${nr}`);
    if (away) y.places[away].fault = "away";
    times.push(await y.point());
    if (away) y.places[away].fault = null;
  }
  spoil(-2)(y, "a");
  await y.reclaim();
  assert.deepEqual([y.has(pack), await problems(y)], [false, ""]);
  assert.equal(await namesAt(y, times, "a"), "01234567");
});

Deno.test("a head whose point no other target has is not voided by the repair of its neighbour", async () => {
  const { start: y } = await begin(["a", "b"]);
  y.places.b.fault = "away";
  y.move("3", "4");
  await y.point();
  y.places.b.fault = null;
  for (const at of [-2, -1]) spoil(at)(y, "a");
  await y.assertRefused(ADVICE);
  assert.deepEqual(y.keys("catalog/").filter((key) => key.endsWith(".void")), []);
  assert.deepEqual((await giveUp(y)).map(({ target, points }) => [target, points]), [["a", 2]]);
  await y.reclaim();
});

Deno.test("points are given up on demand; whole ones stay, and reclaiming goes on", async () => {
  const { start, pack, times } = await begin(["a"]);
  const segment: Harm = (y) => y.places.a.spoil(y.keys("catalog/segments/").at(-6)!);
  const left = [GAP, GAP, GAP, "012?2?", null, null, GAP];
  for (const [i, harm] of [...Object.values(HARMS), segment].entries()) {
    const y = start.fork();
    harm(y, "a");
    await y.assertRefused(ADVICE);
    const had = y.everything(), plan = await giveUp(y, true);
    assert.deepEqual(y.everything(), had);
    assert.deepEqual((await giveUp(y))[0], plan[0]);
    assert.deepEqual([y.has(pack), await problems(y), await giveUp(y)], [true, "", []]);
    await y.reclaim();
    assert.equal(await alerts(y), "");
    if (left[i] !== null) {
      assert.equal(y.has(pack), false);
      assert.equal(await namesAt(y, times, "a"), left[i], `harm ${i}`);
    }
    await y.pack("z");
    await y.days(2 * KEEP + 2 * GRACE);
    assert.deepEqual([y.has(pack), y.keys("catalog/").length], [false, 4], `harm ${i}`);
    assert.equal(await namesAt(y, [y.now], "a"), "3z");
  }
});

Deno.test("no point is given up that another target has, or may have", async () => {
  const { start: y, times } = await begin(["a", "b"]);
  spoil(-3)(y, "b");
  for (const when of [/^a: /, /^b: read catalog\/segments/]) {
    const env = y.env({ step: before(when, () => y.places.a.fault = "away") });
    await assert.rejects(
      giveUp(y, false, env),
      /no restore point is given up: target a: it is away/,
    );
    y.places.a.fault = null;
  }
  assert.deepEqual(await giveUp(y), []);
  assert.equal(await namesAt(y, times, "b"), "0123");
});

Deno.test("repairing and giving up go on after a crash at any store", async () => {
  for (const names of [["a"], ["a", "b"]]) {
    const { start, pack, times } = await begin(names);
    for (let nth = 1, isCut = true; isCut; nth++) {
      const y = start.fork(), env = y.env({ step: before(/: store/, () => env.kill(), nth) });
      HARMS["two spoilt heads"](y, "a");
      await giveUp(y, false, env).catch((e) => assert.equal(e, env.signal.reason));
      isCut = env.signal.aborted;
      y.disk.crash();
      await giveUp(y);
      await y.reclaim();
      assert.deepEqual(
        [y.has(pack), await namesAt(y, times, "a")],
        [false, names.length > 1 ? "0123" : GAP],
        `store ${nth}`,
      );
    }
  }
});

Deno.test("a volume that has not restored all gives up no point", async () => {
  const { start: y } = await begin(["a"]);
  spoil(-3)(y, "a");
  y.lose();
  await adopt(y.env());
  await assert.rejects(giveUp(y), /only a part of the archive.*restore --all/);
});

Deno.test("a former catalog target's points are given up too, and none is added to later", async () => {
  const { start: y } = await begin(["a", "b"]);
  y.use("b");
  y.move("3", "4");
  await y.point();
  for (const name of ["a", "b"]) y.places[name].spoil(headOf(y, "a", -2));
  assert.deepEqual((await giveUp(y)).map(({ target, points }) => target + points), ["a2", "b3"]);
  y.use("a", "b");
  await y.point();
  assert.equal(await namesAt(y, [y.now], "a"), "4");
});

Deno.test("a point that is merged while the next one reads it is no loss", async () => {
  const y = await Yard.begin();
  await y.pack("x");
  await y.reclaim();
  const step = before(/^a: read catalog\/segments/, () => y.days(KEEP + 1));
  await writePoint(await y.open({ step }));
  assert.equal(await problems(y), "");
});

Deno.test("a point whose head is lost on one target and a segment on the other is not given up", async () => {
  const { start, times } = await begin(["a", "b"]);
  for (const [headless, other] of [["a", "b"], ["b", "a"]]) {
    for (const first of [headless, other]) {
      const y = start.fork();
      const { live } = await readPointList(
        (await y.open()).targets.get(other)!,
        (await y.open()).id,
      );
      spoil(-3)(y, headless);
      y.places[other].spoil(live.at(-3)!.head.records[0].key);
      assert.equal((await repairCatalog(await y.open(), first)).loss, null);
      assert.deepEqual(await giveUp(y), []);
      for (const name of ["a", "b"]) assert.equal(await namesAt(y, times, name), "0123");
    }
  }
});

Deno.test("no point is given up because its copying failed once", async () => {
  const { start: y, times } = await begin(["a", "b"]);
  spoil(-3)(y, "a");
  const step = before(/^a: store catalog\/moved/, () => {
    throw new TargetError("a", "unavailable", "no answer");
  });
  await assert.rejects(
    giveUp(y, false, y.env({ step })),
    /no restore point is given up: .*no answer/,
  );
  assert.deepEqual(await giveUp(y), []);
  assert.equal(await namesAt(y, times, "a"), "0123");
});

Deno.test("a newest head that has vanished is copied back, whoever meets it first", async () => {
  const { start, times } = await begin(["a", "b"]);
  const finders: ((y: Yard) => Promise<unknown>)[] = [
    (y) => y.reclaim(),
    (y) => y.point().then(() => y.reclaim()),
    (y) => y.point().then(() => alerts(y)),
    async (y) => {
      await y.point();
      y.places.b.fault = "away";
      await assert.rejects(repairCatalog(await y.open(), "a"), /target b: it is away/);
      y.places.b.fault = null;
      await y.reclaim();
    },
    ...[/^b: /, /^b: list catalog\/points/].map((when) => async (y: Yard) => {
      await y.point();
      const archive = await y.open({ step: before(when, () => y.places.b.fault = "unmounted") });
      await assert.rejects(repairCatalog(archive, "a"), /target b: it has no label/);
      y.places.b.fault = null;
      await y.reclaim();
    }),
    async (y) => {
      y.places.a.fault = "full";
      await y.reclaim();
      assert.equal(y.keys("packs/").length, 1, "the dead pack has gone");
      y.places.a.fault = null;
      await y.reclaim();
    },
  ];
  for (const [i, find] of finders.entries()) {
    const y = start.fork();
    y.places.a.objects.delete(headOf(y, "a", -1));
    await find(y);
    assert.deepEqual([await namesAt(y, times, "a"), await problems(y)], ["0123", ""], `${i}`);
  }
});

Deno.test("a vanished newest head that no target has holds up no reclaiming", async () => {
  const { start: y, pack } = await begin(["a"]);
  y.places.a.objects.delete(headOf(y, "a", -1));
  await y.reclaim();
  assert.deepEqual([y.has(pack), await problems(y)], [false, ""]);
});

/** On `a`, the points of the names 1 to 3 are not whole, and a new base has 4. */
async function beginAnew(names: string[]) {
  const { start: y, times } = await begin(names);
  y.use("a");
  y.places.a.spoil(y.keys("catalog/segments/").at(-6)!);
  y.move("3", "4");
  await repairCatalog(await y.open({ targets: ["a"] }), "a");
  return { y, times: [...times, y.now] };
}

Deno.test("the points behind one that is lost on both targets are copied all the same", async () => {
  const { start: y, times } = await begin(["a", "b"]), lost = y.keys("catalog/segments/").at(-6)!;
  for (const name of ["a", "b"]) y.places[name].spoil(lost);
  const heads = [headOf(y, "a", -3)];
  await y.verify();
  for (const nr of [4, 5]) {
    y.move(`${nr - 1}`, `${nr}`);
    times.push(await y.run());
  }
  for (const key of [...heads, headOf(y, "a", -2)]) y.places.a.objects.delete(key);
  await y.verify();
  assert.equal(await namesAt(y, times.slice(-2), "a"), "45");
});

Deno.test("restore and versions tell of points that were given up, also after a drain", async () => {
  const { y, times } = await beginAnew(["a", "b"]), notes: string[] = [];
  y.drop("catalog/", "b");
  await giveUp(y);
  assert.equal(await namesAt(y, times, "a"), `${GAP}4`);
  await versionsOf(y.env(), "4", ({ message }) => notes.push(message));
  assert.match(
    notes.join(),
    /^the restore points between .* were given up: .* listed too late[^:]*$/,
  );
  await versionsOf(y.env(), "x", assert.fail as () => void);
  y.use("b");
  assert.deepEqual((await drain(await y.open(), { target: "a" }))!.left, []);
  assert.equal(await namesAt(y, times, "b"), `${GAP}4`);
  assert.deepEqual(y.keys("catalog/points/gap"), []);
});

Deno.test("a repair that failed is tried again soon, then less and less often", async () => {
  const { start: y } = await begin(["a"]), hours: number[] = [];
  spoil(-3)(y, "a");
  await repairCatalog(await y.open(), "a");
  for (let hour = 1; hour <= 80; hour++) {
    y.now += 3_600_000;
    await watchCatalog(await y.open({ step: before(/^a: /, () => hours.push(hour)) }));
  }
  assert.deepEqual(hours, [1, 2, 4, 8, 16, 32, 56, 80]);
});
