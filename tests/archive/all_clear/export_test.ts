/** The success of `export`, and of the other commands that answer from the targets alone. */

import assert from "node:assert/strict";
import { openArchive } from "../../../archive/stored/state/home.ts";
import { versionsOf } from "../../../archive/transfer/history/versions.ts";
import { S_IFLNK } from "../../../format/linux.ts";
import { rule } from "../model/site.ts";
import { ask } from "../service/query/asking.ts";
import { Place } from "../transfer/export/place.ts";
import { Scene } from "../transfer/restore/scene.ts";
import { allClear } from "./table.ts";

/** Each reader returns whether it has succeeded. */
const READERS: Record<string, (s: Scene) => Promise<boolean>> = {
  async export(s) {
    using place = new Place();
    return (await place.export(s.env(), "directory")).length === 0;
  },
  "restore --all": async (s) => (await s.restore({ all: true, dryRun: true })).length === 0,
  "restore PATH": async (s) =>
    (await s.restore({ paths: ["bulk/film"], dryRun: true })).length === 0,
  async versions(s) {
    let isWhole = true;
    await versionsOf(s.env(), "bulk/film", ({ kind }) => void (isWhole &&= kind === "note"));
    return isWhole;
  },
  "find --at": (s) => finds(s, { kind: "at", path: "", at: s.now, filter: {} }),
  "find --deleted": (s) => finds(s, { kind: "deleted", path: "", since: 0, filter: {} }),
};

const finds = async (s: Scene, question: Parameters<typeof ask>[1]): Promise<boolean> =>
  await ask(await openArchive(s.env()), question).then(() => true, (e) => {
    assert.match(e.message, /may lack files|no restore point/);
    return false;
  });

/** Returns the names of the readers that succeed. */
async function succeeding(s: Scene): Promise<string[]> {
  const names: string[] = [];
  for (const [name, succeeds] of Object.entries(READERS)) if (await succeeds(s)) names.push(name);
  return names;
}

const ALL = Object.keys(READERS);
const newestHead = (s: Scene, name: string) => s.keys("catalog/points/", name).sort().at(-1)!;

async function addLink(s: Scene, name: string): Promise<void> {
  s.disk.create(s.disk.at(name), { mode: S_IFLNK | 0o777, target: "thesis" });
  await s.run();
}

type Case = (s: Scene) => Promise<void>;

/** Only `a` has the thesis, and only `b` has the film. */
const test = (title: string, body: Case) =>
  Deno.test(title, async () => {
    const s = await Scene.begin(["a", "b"]);
    s.policy = { ...s.policy, rules: [rule("bulk", ["b"]), rule("", ["a"])] };
    for (const path of ["thesis", "bulk/film"]) s.put(path, path);
    await s.run();
    assert.deepEqual(await succeeding(s), ALL);
    await body(s);
  });

allClear<Case>("export: complete", test, {
  nothing: {
    async "no target has a restore point"(s) {
      for (const name of "ab") s.drop("catalog/", name);
      const names = await succeeding(s);
      assert.deepEqual(names.filter((name) => /export|restore/.test(name)), ["restore PATH"]);
    },
  },
  names: "The readers take a target's archive from its label, which restore_test.ts tries.",
  meanwhile: "The answer is about a restore point, which does not change.",
  undone: "The answer is about a restore point, which does not change.",
  twoAtOnce: {
    async "one target's newest point is lost, and the other target has missed that point"(s) {
      s.places.b.fault = "away";
      await addLink(s, "link");
      s.places.b.fault = null;
      s.places.a.spoil(newestHead(s, "a"), 5);
      assert.deepEqual(await succeeding(s), []);
    },
    async "one target's newest point is lost, and the other target has it"(s) {
      await addLink(s, "link");
      s.places.a.spoil(newestHead(s, "a"), 5);
      assert.deepEqual(await succeeding(s), ALL);
    },
  },
  trickle: "An export waits for nothing but its own reads.",
  slow: {
    async "a target does not answer"(s) {
      s.places.a.fault = "away";
      assert.deepEqual(await succeeding(s), []);
    },
  },
  host: {
    async "a target is not mounted"(s) {
      s.places.a.fault = "unmounted";
      assert.deepEqual(await succeeding(s), []);
    },
  },
  advice: {
    async "the target that has everything is named with --from"(s) {
      s.policy = { ...s.policy, rules: [rule("", ["a", "b"])] };
      for (const _ of [1, 2]) await s.run();
      s.places.a.fault = "away";
      using place = new Place();
      assert.deepEqual(await place.export(s.env(), "directory", { from: "b" }), []);
      assert.equal(place.sh("cat out/thesis"), "thesis");
    },
  },
});
