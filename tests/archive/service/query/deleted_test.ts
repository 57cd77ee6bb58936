/** `find --deleted` and `restore --deleted` among renames, hard links and closed directories. */

import assert from "node:assert/strict";
import { ROOT } from "../../../../archive/service/query/access.ts";
import { deletedPaths } from "../../../../archive/service/query/missing.ts";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { Scene } from "../../transfer/restore/scene.ts";
import { ask } from "./asking.ts";

const USER = { uid: 1, gids: [1] };

/** Each file holds its path. A restore point follows them, and each step. */
async function after(files: string[], ...steps: ((scene: Scene) => unknown)[]): Promise<Scene> {
  const scene = await Scene.begin();
  for (const step of [() => files.map((path) => scene.put(path, path)), ...steps]) {
    step(scene);
    await scene.run();
  }
  return scene;
}

const deleted = async (scene: Scene, path: string, viewer = ROOT) =>
  (await ask(await scene.open(), { kind: "deleted", path, since: 0, filter: {} }, viewer)).paths;

/** Returns all files afterwards. */
async function restored(scene: Scene, path: string) {
  const lastStates = await deletedPaths(await scene.open(), [path], 0);
  assert.deepEqual(await scene.restore({ paths: [path, ...lastStates.keys()], lastStates }), []);
  await scene.run();
  assert.deepEqual(await deleted(scene, path), []);
  return await scene.texts();
}

const link = ({ disk }: Scene, from: string, to: string) =>
  disk.link(disk.lookup(disk.at(from))!, disk.at(to));
const close = (scene: Scene, path: string) => void (scene.edit(path).mode &= ~0o077);

Deno.test("deleted files come back into their folders, whatever those are called now", async () => {
  const scene = await after(
    ["d/f", "d/kept", "d/sub/f", "d/gone/early", "d/gone/late"],
    (s) => s.remove("d/f", "d/sub/f", "d/gone/early"),
    (s) => [s.move("d/sub", "d/new"), s.move("d/gone", "d/new/renamed")],
    (s) => s.remove("d/new/renamed/late", "d/new/renamed"),
    (s) => s.move("d", "e"),
  );
  const below = ["f", "new/f", "new/renamed", "new/renamed/early", "new/renamed/late"];
  assert.deepEqual(await deleted(scene, "e"), below);
  assert.deepEqual(await restored(scene, "e"), {
    "e/f": "d/f",
    "e/kept": "d/kept",
    "e/new/f": "d/sub/f",
    "e/new/renamed/early": "d/gone/early",
    "e/new/renamed/late": "d/gone/late",
  });
});

Deno.test("folders that have swapped their names each get their own files back", async () => {
  const scene = await after(
    ["a/f", "a/only", "b/f"],
    (s) => s.remove("a/f", "a/only"),
    (s) => s.remove("b/f"),
    (s) => [s.move("a", "c"), s.move("b", "a"), s.move("c", "b")],
  );
  assert.deepEqual(await restored(scene, ""), { "a/f": "b/f", "b/f": "a/f", "b/only": "a/only" });
});

Deno.test("a file that a new folder had again is deleted once, and its last contents come back", async () => {
  const scene = await after(
    ["d/sub/f", "d/sub/only"],
    (s) => s.remove("d/sub/f", "d/sub/only", "d/sub"),
    (s) => s.put("d/sub/f", "second"),
    (s) => s.remove("d/sub/f"),
    (s) => s.move("d", "e"),
  );
  assert.deepEqual(await deleted(scene, ""), ["e/sub/f", "e/sub/only"]);
  assert.deepEqual(await restored(scene, "e"), { "e/sub/f": "second", "e/sub/only": "d/sub/only" });
});

Deno.test("a file that was replaced before its folder was renamed is deleted once", async () => {
  const scene = await after(
    ["d/f"],
    (s) => [s.remove("d/f"), s.put("d/f", "second")],
    (s) => s.remove("d/f"),
    (s) => s.move("d", "e"),
  );
  assert.deepEqual(await deleted(scene, "e"), ["f"]);
  assert.deepEqual(await restored(scene, "e"), { "e/f": "second" });
});

Deno.test("a deleted name of a file that lives on is listed and restored, and a renamed one is not", async () => {
  const scene = await after(
    ["d/one", "d/two", "e/three"],
    (s) => [link(s, "d/one", "e/one"), link(s, "d/two", "e/2"), link(s, "e/three", "d/3")],
    (s) => [s.remove("d/one", "d/two"), s.move("e/2", "e/two2"), s.move("d/3", "d/three")],
    (s) => s.put("e/one", "changed since"),
  );
  assert.deepEqual(await deleted(scene, ""), ["d/one", "d/two"]);
  assert.deepEqual([await deleted(scene, "d/one"), await deleted(scene, "e/one")], [[""], []]);
  const texts = await restored(scene, "d");
  assert.deepEqual([texts["d/one"], texts["d/two"]], ["d/one", "d/two"]);
  assert.equal(texts["e/one"], "changed since");
});

const SECRETS: Record<string, (scene: Scene) => unknown> = {
  "the name is used again": (s) => s.put("d/sub/f", "again"),
  "the name is used in a new folder": (s) => [s.remove("d/sub"), s.put("d/sub/f", "again")],
  "its folder is renamed": (s) => s.move("d/sub", "d/guess"),
  "another file is deleted": (s) => s.remove("d/other"),
  "an open folder is moved in": (s) => s.move("open", "d/guess"),
};

for (const [secret, act] of Object.entries(SECRETS)) {
  Deno.test(`a user does not learn that, in a directory closed to her, ${secret}`, async () => {
    for (const isAtOnce of [false, true]) {
      const scene = await after(
        ["d/sub/f", "d/other", "open/f"],
        (s) => s.remove("d/sub/f", "open/f"),
        (s) => [close(s, "d"), isAtOnce && act(s)],
        (s) => isAtOnce || act(s),
      );
      const paths = ["", "d", "d/sub", "d/sub/f", "d/guess"];
      const answers = await Array.fromAsync(paths, (path) => deleted(scene, path, USER));
      assert.deepEqual(answers, [scene.disk.tree().has("open") ? ["open/f"] : [], [], [], [], []]);
    }
  });
}

Deno.test("a name that was used again while a user could look is not listed for her", async () => {
  const scene = await after(
    ["d/early", "e/late"],
    (s) => s.remove("d/early", "e/late"),
    (s) => [s.put("d/early", "again"), close(s, "e"), s.put("e/late", "again")],
    (s) => [close(s, "d"), s.edit("e").mode |= 0o055],
  );
  assert.deepEqual(await deleted(scene, "", USER), []);
});

/** Each leaves `d/sub`, or what has become of it, closed to the user. */
const CLOSINGS: Record<string, ((scene: Scene) => unknown)[]> = {
  "is closed": [(s) => close(s, "d/sub")],
  "can only be searched": [(s) => s.edit("d/sub").mode &= ~0o044],
  "gets a closed parent": [(s) => close(s, "d")],
  "is renamed and closed": [(s) => [s.move("d/sub", "e"), close(s, "e")]],
  "is moved into a closed directory": [(s) => s.move("d/sub", "safe/sub")],
  "is closed and deleted": [(s) => close(s, "d/sub"), (s) => s.remove("d/sub/kept", "d/sub")],
  "is replaced by a closed one": [
    (s) => [s.remove("d/sub/kept", "d/sub"), s.put("d/sub/new", ""), close(s, "d/sub")],
  ],
};

for (const [what, steps] of Object.entries(CLOSINGS)) {
  Deno.test(`a user finds no old name of a directory that ${what}`, async () => {
    const scene = await after(
      ["d/sub/gone", "d/sub/kept", "safe/f", "open/gone"],
      (s) => [close(s, "safe"), s.remove("d/sub/gone", "open/gone")],
    );
    const at = scene.now, question = { kind: "at", path: "", at, filter: {} } as const;
    const seen = async () =>
      [...(await ask(await scene.open(), question, USER)).paths, ...await deleted(scene, "", USER)]
        .filter((path) => /gone|kept/.test(path));
    assert.deepEqual(await seen(), ["d/sub/kept", "d/sub/gone", "open/gone"]);
    for (const step of steps) {
      step(scene);
      assert.deepEqual(await seen(), ["open/gone"], "before the next restore point");
      await scene.run();
      assert.deepEqual(await seen(), ["open/gone"]);
    }
    await assert.rejects(ask(await scene.open(), { ...question, path: "d/sub" }, USER), /denied/);
  });
}

Deno.test("a directory that is closed after a recovery is closed in the lost volume's points", async () => {
  const scene = await after(["d/f", "open/f"]), at = scene.now;
  scene.lose();
  await scene.restore();
  await adopt(scene.env());
  await scene.run();
  scene.move("d", "e");
  close(scene, "e");
  await scene.run();
  const { paths } = await ask(await scene.open(), { kind: "at", path: "", at, filter: {} }, USER);
  assert.deepEqual(paths, ["", "d", "open", "open/f"]);
});
