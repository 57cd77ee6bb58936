/** A restore's two all-clears: that a file is already there, and that the volume has everything. */

import assert from "node:assert/strict";
import { EIO } from "../../../format/errno.ts";
import { S_IFLNK } from "../../../format/linux.ts";
import { textOfBytes } from "../../../format/text.ts";
import { errnoError } from "../../../fs/io/errors.ts";
import { TargetError } from "../../../archive/base/errors.ts";
import { initArchive } from "../../../archive/stored/state/ownership.ts";
import { changeOne, describeOne } from "../../../archive/stored/state/inodes.ts";
import { pinning, pinsOn } from "../../../archive/stored/state/pins.ts";
import { FOREVER } from "../../../archive/stored/state/queues.ts";
import { isRestoreDue } from "../../../archive/stored/state/unread.ts";
import type { RestoreRequest } from "../../../archive/transfer/history/results.ts";
import { RestorePlan } from "../../../archive/transfer/restore_plan/plan.ts";
import { adopt } from "../../../archive/transfer/restore/adopt.ts";
import { restore } from "../../../archive/transfer/restore/restore.ts";
import { STEP_STRIDE } from "../../helpers/long.ts";
import { BLOCK } from "../model/disk.ts";
import { ModelPlace } from "../model/target.ts";
import { Scene } from "../transfer/restore/scene.ts";
import { allClear } from "./table.ts";

const FILES = { "lab/data": "data", "lab/log": "log", plan: "plan" };
const test = (title: string, body: () => Promise<void>) => Deno.test(title, body);

async function archived(names = ["a", "b"]): Promise<Scene> {
  const s = await Scene.begin(names);
  for (const [path, text] of Object.entries(FILES)) s.put(path, text);
  await s.run();
  return s;
}

/** Only `b` has what `change` did. A new volume was restored while `b` was away, and now has it back. */
async function withLateTarget(change: (s: Scene) => unknown, request?: RestoreRequest) {
  const s = await archived(), { a, b } = s.places;
  a.fault = "away";
  change(s);
  await s.run();
  [a.fault, b.fault] = [null, "away"];
  s.lose();
  await s.restore(request);
  await adopt(s.env());
  await s.run();
  b.fault = null;
  await adopt(s.env());
  return s;
}

/** A process that lets `event` happen before its first step of that name. */
function envWith(s: Scene, name: string, event: () => unknown) {
  let isDue = true;
  return s.env({
    async step(what) {
      if (!isDue || !what.startsWith(name)) return;
      isDue = false;
      await event();
    },
  });
}

const isThere = async (s: Scene, path: string, env = s.env()): Promise<boolean> => {
  const { present, problems } = await restore(env, { paths: [path] }, () => {});
  return present === 1 && problems === 0;
};
const isWhole = async (s: Scene): Promise<boolean> => !await isRestoreDue(await s.open());

/** All files, with `aside/` for the folders of `lost+found`. */
const textsOf = async (s: Scene) =>
  Object.fromEntries(
    Object.entries(await s.texts()).map((
      [path, text],
    ) => [path.replace(/^lost.*\//, "aside/"), text]),
  );

async function assertRestores(s: Scene, problems: string[], texts: object, env = s.env()) {
  assert.deepEqual([await s.restore({ all: true }, env), await textsOf(s)], [problems, texts]);
  assert.ok(await isWhole(s));
  assert.deepEqual([await s.restore(), await textsOf(s)], [[], texts], "the next restore");
}

allClear("already there", test, {
  nothing: {
    async "the file has no copy to be compared with"() {
      const s = await archived();
      s.put("fresh", "fresh");
      await s.point();
      assert.deepEqual([await isThere(s, "plan"), await isThere(s, "fresh")], [true, false]);
    },
    async "the file is offline, and its pack is gone"() {
      const s = await archived(["a"]);
      await s.release();
      assert.ok(await isThere(s, "plan"));
      s.drop("packs/");
      assert.ok(!await isThere(s, "plan"));
    },
  },
  names: {
    async "another offline file of that size has the name"() {
      const s = await archived();
      await s.release();
      s.remove("plan");
      s.move("lab/data", "plan");
      assert.ok(!await isThere(s, "plan"));
    },
    async "the contents have another owner"() {
      const s = await archived();
      s.edit("plan").uid = 9;
      assert.ok(!await isThere(s, "plan"));
    },
    async "the contents are in two packs, and the file's own is gone"() {
      const s = await archived(["a"]);
      s.put("twin", "plan");
      await s.run();
      await s.release();
      s.places.a.objects.delete(s.places.a.packs()[1]);
      s.remove("plan");
      s.move("twin", "plan");
      assert.ok(!await isThere(s, "plan"));
    },
  },
  meanwhile: {
    async "the only pack of an offline file was found rotten"() {
      const s = await archived(["a"]), { a } = s.places;
      await s.release();
      assert.ok(await isThere(s, "plan"));
      const [key] = a.packs();
      a.objects.set(key, new Uint8Array(a.objects.get(key)!.length));
      await s.stage();
      await s.run();
      assert.ok(!await isThere(s, "plan"));
    },
    async "the file grows while it is read"() {
      const s = await archived();
      assert.ok(!await isThere(s, "plan", envWith(s, "open", () => s.put("plan", "plan B"))));
    },
    async "the file grows just after it was read"() {
      const s = await archived();
      let wasOpened = false;
      const step = (what: string) => {
        if (wasOpened && what.startsWith("describe")) s.put("plan", "plan B");
        wasOpened ||= what.startsWith("open");
      };
      assert.ok(!await isThere(s, "plan", s.env({ step })));
    },
    async "the file is moved while it is read"() {
      const s = await archived();
      assert.ok(!await isThere(s, "plan", envWith(s, "open", () => s.move("plan", "away"))));
    },
  },
  undone: {
    async "other bytes are written, and the time is set back"() {
      const s = await archived(), { mtime } = s.edit("plan");
      s.put("plan", "PLAN");
      s.edit("plan").mtime = mtime;
      assert.ok(!await isThere(s, "plan"));
    },
  },
  twoAtOnce: {
    async "one target has lost the pack, and the other is away"() {
      const s = await archived();
      await s.release();
      s.drop("packs/");
      s.places.b.fault = "away";
      assert.ok(!await isThere(s, "plan"));
    },
  },
  trickle: "a comparison waits for nothing",
  slow: {
    async "a target that came late has newer contents"() {
      const s = await withLateTarget((s) => s.put("plan", "PLAN"));
      assert.deepEqual([await isThere(s, "lab/log"), await isThere(s, "plan")], [true, false]);
    },
    async "the comparison needs a pack's map of holes, and cannot read it"() {
      const s = await archived(["a"]), ino = s.disk.put("sparse", new Uint8Array(0));
      s.disk.write(ino, 3 * BLOCK, s.bytes(BLOCK));
      await s.run();
      // Staging fills holes with zeros where it cannot punch them.
      s.edit("sparse").blocks.set(0, new Uint8Array(BLOCK));
      assert.ok(await isThere(s, "sparse"));
      const away = new TargetError("a", "unavailable", "no reply");
      const step = (what: string) => /read packs/.test(what) ? Promise.reject(away) : undefined;
      assert.deepEqual(await s.restore({ paths: ["sparse"] }, s.env({ step })), ["damage sparse"]);
    },
    async "a target that came late has tighter permissions"() {
      const s = await withLateTarget((s) => s.edit("plan").mode = 0o100600);
      assert.deepEqual(await s.restore(), ["differs plan"]);
    },
  },
  host: "a comparison keeps nothing from one run to the next",
  advice: "the answer advises nothing",
});

allClear("everything is restored", test, {
  nothing: {
    async "a defect keeps the planned files from the builder"() {
      const s = await archived(), { takeFilesIn } = RestorePlan.prototype;
      s.lose();
      RestorePlan.prototype.takeFilesIn = function* () {};
      await s.restore().finally(() => RestorePlan.prototype.takeFilesIn = takeFilesIn);
      assert.ok(!await isWhole(s));
    },
    async "the targets have only their labels"() {
      const s = await archived(["a"]);
      for (const folder of ["packs/", "catalog/"]) s.drop(folder);
      s.lose();
      await adopt(s.env());
      assert.deepEqual([await s.restore(), await isWhole(s)], [["failed"], false]);
    },
  },
  names: {
    async "a late file's directory was renamed, and another has its name"() {
      const s = await withLateTarget((s) => [s.put("lab/new", "new"), s.put("lab/log", "LOG")]);
      s.move("lab", "done");
      s.put("lab/other", "other");
      const done = { "done/data": "data", "done/log": "LOG", "done/new": "new" };
      await assertRestores(s, [], { ...done, "lab/other": "other", plan: "plan" });
    },
    async "a late file was saved by rename"() {
      const s = await withLateTarget((s) => [s.remove("plan"), s.put("plan", "saved")]);
      await assertRestores(s, [], { ...FILES, plan: "saved" });
    },
    async "a stale file has got a second name"() {
      const s = await withLateTarget((s) => s.put("plan", "PLAN"));
      s.disk.link(s.edit("plan").ino, s.disk.at("link"));
      await assertRestores(s, ["differs plan"], { ...FILES, link: "plan", "aside/plan": "PLAN" });
    },
    async "a file has the name of a directory"() {
      const s = await archived();
      s.lose();
      s.put("lab", "in the way");
      assert.deepEqual([await s.restore(), await isWhole(s)], [["differs lab"], false]);
    },
  },
  meanwhile: {
    async "users delete, rename and write between two runs"() {
      for (const hasPoint of [false, true]) {
        const s = await withLateTarget(() => {});
        s.put("brief", "brief");
        await s.run();
        s.remove("lab/log", "brief");
        s.move("lab/data", "data");
        s.put("plan", "mine");
        s.disk.edit(1).mode = 0o40711;
        if (hasPoint) await s.run();
        await assertRestores(s, [], { data: "data", plan: "mine" });
        assert.equal(s.disk.get(1).mode, 0o40711);
      }
    },
    async "a user writes to a stale file just as it is replaced"() {
      const s = await withLateTarget((s) => s.put("plan", "PLAN"));
      const env = envWith(s, "rename", () => s.put("plan", "mine"));
      await assertRestores(
        s,
        ["differs plan"],
        { ...FILES, plan: "mine", "aside/plan": "PLAN" },
        env,
      );
    },
    async "the administrator pins a stale file"() {
      const s = await withLateTarget((s) => s.put("plan", "PLAN")), { volume } = s.env();
      const plan = () => describeOne(volume, s.disk.tree().get("plan")!.ino);
      await changeOne(volume, pinning(await plan(), "pin", FOREVER));
      await assertRestores(s, [], { ...FILES, plan: "PLAN" });
      assert.deepEqual(pinsOn(await plan()).map(({ until }) => until), [FOREVER]);
    },
    async "between two shares, the old volume rewrites a file at its size"() {
      const s = await archived(), old = s.disk;
      s.lose();
      const { disk } = s;
      await s.restore({ all: true, share: { nr: 1, of: 2 } });
      s.disk = old;
      s.put("lab/data", "DATA");
      await s.run();
      s.disk = disk;
      await s.restore({ all: true, share: { nr: 2, of: 2 } });
      assert.ok(!await isWhole(s));
      await assertRestores(s, [], { ...FILES, "lab/data": "DATA" });
    },
    async "the old volume archives another file"() {
      const s = await archived(), old = s.disk;
      s.lose();
      const { disk } = s;
      const goOn = async () => {
        s.disk = old;
        s.put("last", "last");
        await s.run();
        s.disk = disk;
      };
      await s.restore({ all: true }, envWith(s, "make", goOn));
      assert.ok(!await isWhole(s));
      await assertRestores(s, [], { ...FILES, last: "last" });
    },
  },
  undone: {
    async "the restored volume goes back to a snapshot"() {
      for (const archive of ["run", "copy"] as const) {
        const s = await withLateTarget(() => {});
        await s.run();
        const snapshot = s.disk.snapshot();
        s.put("after", "after");
        await s[archive]();
        s.disk = snapshot;
        await adopt(s.env());
        await assertRestores(s, [], { ...FILES, after: "after" });
      }
    },
    async "the administrator empties the volume, and begins again"() {
      const s = await archived();
      s.lose();
      await s.restore({ all: true, at: s.now });
      s.remove("lab/data", "lab/log", "lab", "plan");
      s.put(".hidden", "left");
      await assertRestores(s, [], { ...FILES, ".hidden": "left" });
    },
    async "the volume is emptied after one share"() {
      const s = await archived();
      s.lose();
      await s.restore({ all: true, share: { nr: 1, of: 2 } });
      s.remove("lab/data", "lab");
      await s.restore({ all: true, share: { nr: 2, of: 2 } });
      assert.ok(!await isWhole(s));
      await s.restore({ all: true, share: { nr: 1, of: 2 } });
      assert.deepEqual([await isWhole(s), await textsOf(s)], [true, FILES]);
    },
    async "the volume is emptied after a whole restore, and the next one ends halfway"() {
      const s = await archived();
      s.lose();
      await s.restore();
      s.remove("lab/data", "lab/log", "lab", "plan");
      await s.restore({ all: true, share: { nr: 1, of: 2 } });
      await adopt(s.env());
      await s.run();
      await assertRestores(s, [], FILES);
    },
    async "the administrator removes a part, and expects it back"() {
      for (const gone of [["plan"], ["lab/data", "lab/log", "lab"]]) {
        const s = await archived(), named: unknown[] = [];
        s.lose();
        await s.restore();
        s.remove(...gone);
        await restore(s.env(), { all: true }, ({ path }) => named.push(path));
        assert.deepEqual(named, gone.slice(-1));
      }
    },
    async "the administrator has chosen an earlier time"() {
      const at = (await archived()).now;
      const s = await withLateTarget((s) => s.put("plan", "ransom"), { all: true, at });
      await assertRestores(s, ["differs plan"], { ...FILES, "aside/plan": "ransom" });
    },
  },
  twoAtOnce: {
    async "users and a late target have both changed the files"() {
      const s = await withLateTarget((s) => [s.put("plan", "PLAN"), s.put("lab/sub/new", "new")]);
      s.put("plan", "mine");
      s.remove("lab/data", "lab/log", "lab");
      await s.run();
      const texts = { plan: "mine", "aside/plan": "PLAN", "aside/new": "new" };
      await assertRestores(s, ["differs lab/sub/new", "differs plan"], texts);
    },
    async "a late target has lost the pack of the newer contents"() {
      const s = await withLateTarget((s) => s.put("plan", "PLAN"));
      s.places.b.objects.delete(s.places.b.packs()[1]);
      assert.ok((await s.restore()).includes("differs plan"));
      await s.stage();
      assert.equal(textOfBytes(s.disk.read(s.edit("plan").ino)), "plan");
    },
    async "a forgotten target has lost the pack of the newer contents"() {
      const s = await archived(), { a, b } = s.places, { policy } = s;
      a.fault = "away";
      s.put("plan", "PLAN");
      await s.run();
      a.fault = null;
      b.objects.delete(b.packs()[1]);
      delete s.places.b;
      s.policy = new Scene(["a"]).policy;
      s.lose();
      await s.restore();
      await adopt(s.env());
      await s.run();
      [s.places.b, s.policy] = [b, policy];
      await adopt(s.env());
      assert.ok((await s.restore()).includes("differs plan"));
    },
    async "a stale file is the last copy of its contents"() {
      const s = await withLateTarget((s) => s.put("plan", "PLAN"));
      await s.stage();
      for (const place of Object.values(s.places)) place.objects.delete(place.packs()[0]);
      assert.deepEqual(await s.restore(), ["differs plan"]);
      assert.deepEqual(await textsOf(s), { ...FILES, "aside/plan": "PLAN" });
    },
    async "after two losses, a late target has an emptied file and a link"() {
      const s = await withLateTarget((s) => {
        s.remove("plan", "lab/log");
        s.put("plan", "");
        s.disk.create(s.disk.at("lab/log"), { mode: S_IFLNK | 0o777, target: "data" });
      });
      s.lose();
      assert.deepEqual(await s.restore(), ["differs lab/log", "differs plan"]);
    },
    async "the second volume is lost before the late target was read"() {
      const s = await withLateTarget((s) => s.put("plan", "PLAN"));
      s.put("lab/log", "mine");
      await s.run();
      s.lose();
      assert.deepEqual(await s.restore(), ["differs plan"]);
      assert.deepEqual(await textsOf(s), { ...FILES, "lab/log": "mine", "aside/plan": "PLAN" });
    },
  },
  trickle: {
    async "a program keeps a stale file open for writing"() {
      const s = await withLateTarget((s) => s.put("plan", "PLAN"));
      s.disk.writers.add(new Set([s.edit("plan").ino]));
      assert.deepEqual(await s.restore(), ["differs plan"]);
      assert.deepEqual(await textsOf(s), { ...FILES, "aside/plan": "PLAN" });
    },
  },
  slow: {
    async "a target is away"() {
      const s = await archived();
      s.lose();
      s.places.b.fault = "away";
      const { unreadTargets } = await restore(s.env(), { all: true }, () => {});
      assert.deepEqual([unreadTargets, await isWhole(s)], [["b"], false]);
    },
    async "a part of the catalog does not answer"() {
      const s = await archived(["a"]);
      s.disk.create(s.disk.at("link"), { mode: S_IFLNK | 0o777, target: "plan" });
      const before = new Set(s.places.a.objects.keys());
      await s.run();
      const added = [...s.places.a.objects.keys()].filter((key) => !before.has(key));
      const step = (what: string) => {
        if (!added.some((key) => what.startsWith(`a: read ${key}`))) return;
        throw new TargetError("a", "unavailable", "no answer");
      };
      s.lose();
      await s.restore({ all: true }, s.env({ step }));
      assert.deepEqual([s.disk.tree().has("link"), await isWhole(s)], [false, false]);
      await s.restore();
      assert.deepEqual([s.disk.tree().has("link"), await isWhole(s)], [true, true]);
    },
    async "the last pack is cold"() {
      const s = await archived(["a"]);
      s.put("last", "last");
      await s.copy();
      s.places.a.aged.add(s.places.a.packs()[1]);
      s.lose();
      assert.deepEqual([await s.restore(), await isWhole(s)], [["damage"], false]);
    },
  },
  host: {
    async "the second run is cut short, at a sample of its steps"() {
      const s = await withLateTarget((s) => s.put("plan", "PLAN"));
      s.remove("lab/log");
      const before = s.disk.snapshot();
      for (let nr = 0, wasCut = true; wasCut; nr += STEP_STRIDE) {
        s.disk = before.snapshot();
        wasCut = await s.interrupted(nr, (env) => s.restore({ all: true }, env));
        const isNamed = (await s.restore()).includes("differs plan"), texts = await textsOf(s);
        assert.equal(texts[isNamed ? "aside/plan" : "plan"], "PLAN", `step ${nr}`);
        assert.ok(!("lab/log" in texts), `step ${nr}`);
      }
    },
    async "the volume fails to finish a directory"() {
      const s = await archived();
      s.lose();
      const env = s.env(), finishDirectories = () => Promise.reject(errnoError(EIO));
      await s.restore({ all: true }, { ...env, volume: { ...env.volume, finishDirectories } });
      assert.ok(!await isWhole(s));
      await assertRestores(s, [], FILES);
    },
    async "fsck drops a restored file, which no user has deleted"() {
      const s = await archived();
      s.lose();
      await s.restore();
      s.remove("plan");
      s.disk.damageRecord = { ...s.disk.damageRecord, lossyRepairAt: s.now };
      await assertRestores(s, [], FILES);
    },
  },
  advice: {
    async "three of four targets are lost with the volume, and replaced in two steps"() {
      const s = await archived(["a", "b", "c", "d"]);
      for (const name of "abd") s.places[name] = new ModelPlace();
      s.lose();
      await s.restore();
      await adopt(s.env());
      s.remove("lab/data", "lab/log", "lab");
      await assert.rejects(initArchive(s.env()), /init --replace a --replace b --replace d`/);
      await assert.rejects(initArchive(s.env(), ["b"]), /init --replace a --replace d`/);
      await initArchive(s.env(), ["a", "d"]);
      await assertRestores(s, [], { plan: "plan" });
    },
    async "what a recovery has left deleted is restored by its name"() {
      const s = await withLateTarget(() => {});
      s.remove("plan");
      await s.restore();
      assert.deepEqual([await s.restore({ paths: ["plan"] }), await s.texts()], [[], FILES]);
    },
  },
});
