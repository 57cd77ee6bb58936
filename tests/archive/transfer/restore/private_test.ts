/** Neither a restore nor an export makes a file readable that a directory kept private. */

import assert from "node:assert/strict";
import { deletedPaths } from "../../../../archive/service/query/missing.ts";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { restore } from "../../../../archive/transfer/restore/restore.ts";
import { Place } from "../export/place.ts";
import { Scene } from "./scene.ts";

const chmod = (s: Scene, path: string, mode: number) =>
  void ((path ? s.edit(path) : s.disk.edit(1)).mode = 0o40000 | mode);

async function archived(modes: Record<string, number>): Promise<Scene> {
  const s = await Scene.begin();
  for (const path of ["d/sub/f", "open/f"]) s.put(path, path);
  for (const [path, mode] of Object.entries(modes)) chmod(s, path, mode);
  await s.run();
  return s;
}

Deno.test("a restore refuses a directory that has been opened, also above the path", async () => {
  const s = await archived({ d: 0o700 });
  s.remove("d/sub/f");
  chmod(s, "d", 0o755);
  for (const request of [{ paths: ["d/sub/f"] }, { paths: ["d"] }, { all: true }]) {
    assert.deepEqual(await s.restore(request), ["differs d"]);
  }
  assert.ok(!s.disk.tree().has("d/sub/f"));
  assert.deepEqual(await s.restore({ paths: ["d/sub/f"], to: "new" }), []);
  chmod(s, "d", 0o700);
  assert.deepEqual(await s.restore({ paths: ["d/sub/f"] }), []);
});

Deno.test("a restore refuses a root or a --to that is more open than the root was", async () => {
  const s = await archived({ "": 0o750 });
  s.remove("open/f");
  chmod(s, "", 0o755);
  for (const to of ["", "d"]) {
    await assert.rejects(s.restore({ paths: ["open/f"], to }), /lets in more people.*mode 750/);
  }
  assert.deepEqual(await s.restore({ paths: ["open/f"], to: "new" }), []);
});

Deno.test("the root of a new volume is closed before the first file is restored", async () => {
  const s = await archived({ "": 0o750 });
  s.lose();
  assert.deepEqual(await s.restore({ all: true, dryRun: true }), []);
  let looks = 0;
  const step = () => {
    if (s.disk.tree().has("open/f")) looks++, assert.equal(s.disk.get(1).mode & 7, 0);
  };
  assert.deepEqual(await s.restore({ all: true }, s.env({ step })), []);
  assert.deepEqual([looks > 0, s.disk.get(1).mode & 0o777], [true, 0o750]);
});

Deno.test("files that were deleted at different times get the narrowest directory", async () => {
  const s = await archived({});
  s.remove("d/sub/f");
  await s.run();
  chmod(s, "d", 0o700);
  s.put("d/sub/secret", "x");
  await s.run();
  s.remove("d/sub/secret");
  await s.run();
  chmod(s, "d", 0o755);
  const lastStates = await deletedPaths(await s.open(), ["d"], 0), paths = [...lastStates.keys()];
  assert.deepEqual(await s.restore({ paths, lastStates }), ["differs d"]);
  assert.deepEqual(await s.restore({ paths, lastStates, to: "new" }), []);
  assert.equal(s.edit("new/d").mode & 0o777, 0o700);
});

const modeOf = (s: Scene, path: string) => s.edit(path).mode & 0o777;

/** Deletes `d/sub/f`, and then records `change`. Returns a time at which the file existed. */
async function changedLater(change: (s: Scene) => void): Promise<[Scene, number]> {
  const s = await archived({}), at = s.now;
  s.remove("d/sub/f");
  await s.run();
  change(s);
  await s.run();
  return [s, at];
}

Deno.test("a directory that was closed and then deleted comes back closed", async () => {
  const [s] = await changedLater((s) => chmod(s, "d", 0o700));
  s.remove("d/sub", "d");
  await s.run();
  assert.deepEqual(await s.restore({ paths: ["d/sub/f"] }), []);
  assert.deepEqual([modeOf(s, "d"), modeOf(s, "d/sub")], [0o700, 0o755]);
  assert.deepEqual(await s.restore({ paths: ["d"] }), []);
});

Deno.test("a directory that got other rights takes its old files, and lends a copy its rights", async () => {
  const later = { uid: 7, gid: 8, mode: 0o42750 };
  const [s, at] = await changedLater((s) => Object.assign(s.edit("d"), later));
  assert.deepEqual(await s.restore({ paths: ["d/sub/f"] }), []);
  for (const [to, what] of Object.entries({ one: { paths: ["d/sub/f"] }, all: { all: true } })) {
    assert.deepEqual(await s.restore({ ...what, at, to }), []);
    assert.partialDeepStrictEqual(s.edit(`${to}/d`), later);
  }
});

Deno.test("a directory that was moved into a closed one is closed at its old path only", async () => {
  const [s, at] = await changedLater((s) => {
    s.move("d", "open/d");
    chmod(s, "open", 0o700);
  });
  assert.deepEqual(await s.restore({ paths: ["d/sub/f"] }), []);
  assert.deepEqual([modeOf(s, "d"), modeOf(s, "d/sub")], [0o700, 0o755]);
  assert.deepEqual(await s.restore({ paths: ["open/d/sub/f"], at, to: "new" }), []);
  assert.deepEqual([modeOf(s, "new/open"), modeOf(s, "new/open/d")], [0o700, 0o755]);
});

Deno.test("an open directory that took the name of a closed one gets no old files", async () => {
  const [s] = await changedLater((s) => chmod(s, "d", 0o700));
  s.remove("d/sub", "d");
  s.put("d/other", "x");
  await s.run();
  assert.deepEqual(await s.restore({ paths: ["d/sub/f"] }), ["differs d"]);
});

Deno.test("restore --all --at into the root, and --old-permissions, bring back the old modes", async () => {
  const [s, at] = await changedLater((s) => ["", "d", "d/sub"].forEach((d) => chmod(s, d, 0)));
  assert.deepEqual(await s.restore({ paths: ["d"], at, to: "new", oldPermissions: true }), []);
  assert.deepEqual([modeOf(s, "new/d"), modeOf(s, "new/d/sub")], [0o755, 0o755]);
  s.lose();
  const notes: string[] = [];
  await restore(s.env(), { all: true, at }, ({ message }) => notes.push(message));
  assert.deepEqual([s.disk.get(1).mode & 0o777, modeOf(s, "d")], [0o755, 0o755]);
  assert.match(notes.join("\n"), /4 directories .* closed later.* open again/);
});

Deno.test("a repeated recovery refuses a directory that the old volume has closed since", async () => {
  for (const dir of ["d", ""]) {
    const s = await archived({}), old = s.disk, spare = s.disk = s.newDisk();
    await s.restore();
    s.disk = old;
    chmod(s, dir, 0o700);
    for (const path of ["d/later", "d/sub/later"]) s.put(path, "x");
    await s.run();
    s.disk = spare;
    await assert.rejects(adopt(s.env()), /restore --all` on a new volume/);
    const told: string[] = [];
    await restore(s.env(), { all: true }, (e) => told.push(`${e.kind} ${e.path}: ${e.message}`))
      .catch((e) => told.push(e.message));
    assert.match(told.join("\n"), /^(differs d|the volume's root): it lets in more people/m);
    assert.match(told.join("\n"), /deleted or renamed .* stays/);
    const later = () => s.disk.tree().keys().filter((path) => path.endsWith("later")).toArray();
    assert.deepEqual(later(), []);
    await assert.rejects(adopt(s.env()), /restore --all` on a new volume/);
    assert.doesNotMatch(told.join("\n"), /move aside/);
    chmod(s, dir, 0o700);
    assert.deepEqual([await s.restore(), later().length], [[], 2]);
    assert.equal((await adopt(s.env())).needsRestore, false);
  }
});

Deno.test("a repeated recovery accepts directories that users have opened since", async () => {
  const s = await archived({ "": 0o750, d: 0o700 });
  s.lose();
  await s.restore();
  for (const dir of ["", "d"]) chmod(s, dir, 0o755);
  assert.deepEqual(await s.restore(), []);
});

const exportTest = (name: string, fn: (place: Place) => Promise<void>) =>
  Deno.test(`export: ${name}`, { ignore: Deno.uid() !== 0 }, async () => {
    using place = new Place();
    await fn(place);
  });

exportTest("an existing directory must be as closed, unless an ancestor is", async (place) => {
  const s = await archived({ d: 0o750 });
  for (const open of ["chmod 755", "chgrp 9", "chown 9", "setfacl -m u:9:x"]) {
    place.sh(`rm -rf out; mkdir -m755 out; mkdir -m750 out/d; ${open} out/d`);
    assert.deepEqual(await place.export(s.env(), "directory"), ["differs d"], open);
    assert.equal(place.sh("ls -A out/d out/open"), "out/d:\n\nout/open:\nf\n");
  }
  place.sh("chmod 700 out");
  assert.deepEqual(await place.export(s.env(), "directory"), []);
  assert.deepEqual(place.files(), ["d/sub/f", "open/f"]);
});

exportTest("the destination is closed like the root and its ancestors", async (place) => {
  const closed = { source: [{ mode: 0o700, uid: 0, gid: 0, acl: "" }], destination: [] };
  for (const paths of [[], ["open"]]) {
    for (const above of [undefined, closed]) {
      const s = await archived(above ? {} : { "": 0o700 });
      place.sh("rm -rf out; mkdir -m755 out");
      await assert.rejects(place.export(s.env(), "directory", { paths, above }), /lets in more/);
      place.sh("rmdir out");
      assert.deepEqual(await place.export(s.env(), "directory", { paths, above }), []);
      assert.equal(place.sh("stat -c %a out"), "700\n");
    }
  }
});

const setMode = (s: Scene, mode: number, path = "open/f") => s.edit(path).mode = 0o100000 | mode;

/** Records `open/f` with the mode 664, and then `change`. Returns the time of the first point. */
async function fileChangedLater(change: (s: Scene) => void): Promise<[Scene, number]> {
  const s = await archived({});
  setMode(s, 0o664);
  await s.run();
  const at = s.now;
  s.now += 1000;
  change(s);
  await s.run();
  return [s, at];
}

const FILE_CHANGES: Record<string, [change: (s: Scene) => void, restored: number]> = {
  "closed": [(s) => setMode(s, 0o400), 0o600],
  "closed to others": [(s) => setMode(s, 0o640), 0o660],
  "given to another group": [
    (s) => Object.assign(s.edit("open/f"), { mode: 0o100640, gid: 9 }),
    0o600,
  ],
  "made read-only": [(s) => setMode(s, 0o444), 0o664],
  "given to another owner": [(s) => s.edit("open/f").uid = 9, 0o664],
  "replaced by a closed one": [(s) => {
    s.remove("open/f");
    s.put("open/f", "later");
    setMode(s, 0o600);
  }, 0o600],
  "moved into a closed directory": [(s) => {
    s.move("open/f", "d/f");
    chmod(s, "d", 0o700);
  }, 0o600],
  "closed only by its directory": [(s) => chmod(s, "open", 0o700), 0o664],
};

for (const [what, [change, mode]] of Object.entries(FILE_CHANGES)) {
  Deno.test(`a file that was later ${what} comes back with mode ${mode.toString(8)}`, async () => {
    const [s, at] = await fileChangedLater(change), request = { paths: ["open"], at };
    assert.deepEqual(await s.restore({ ...request, to: "new" }), []);
    assert.deepEqual(await s.restore({ ...request, to: "old", oldPermissions: true }), []);
    assert.deepEqual([modeOf(s, "new/open/f"), modeOf(s, "old/open/f")], [mode, 0o664]);
  });
}

Deno.test("a file that was opened and copied after the last point comes back open", async () => {
  const [s] = await fileChangedLater((s) => setMode(s, 0o600));
  s.now += 1000;
  s.put("open/f", "public");
  setMode(s, 0o644);
  await s.copy();
  assert.deepEqual(await s.restore({ paths: ["open/f"], to: "new" }), []);
  assert.equal(modeOf(s, "new/open/f"), 0o644);
});

exportTest("a file that was closed later is closed", async (place) => {
  const [s, at] = await fileChangedLater((s) => setMode(s, 0o600));
  for (const form of ["directory", "tar"] as const) {
    assert.deepEqual(await place.export(s.env(), form, { at }), []);
    assert.match(place.said.join("\n"), /^open.f: it was closed later.*--old-permissions/m);
    if (form === "tar") place.unpack();
    assert.equal(place.sh("stat -c %a out/open/f"), "600\n");
  }
});

Deno.test("--old-permissions restores in place after the root was closed by mistake", async () => {
  const [s, at] = await changedLater((s) => chmod(s, "", 0o700));
  chmod(s, "", 0o755);
  assert.deepEqual(await s.restore({ paths: ["d/sub/f"], at, oldPermissions: true }), []);
  assert.ok(s.disk.tree().has("d/sub/f"));
});

exportTest("--old-permissions exports the modes of the point", async (place) => {
  const [s, at] = await changedLater((s) => chmod(s, "d", 0));
  assert.deepEqual(await place.export(s.env(), "directory", { at, oldPermissions: true }), []);
  assert.equal(place.sh("stat -c %a out/d"), "755\n");
});

exportTest("a directory or a root that was closed later is closed", async (place) => {
  for (const dir of ["d", ""]) {
    for (const paths of [[], ["d/sub/f"]]) {
      const [s, at] = await changedLater((s) => chmod(s, dir, 0o700));
      place.sh("rm -rf out");
      assert.deepEqual(await place.export(s.env(), "directory", { paths, at }), []);
      assert.equal(place.sh(`stat -c %a out/${dir} out/d/sub`), "700\n755\n");
    }
  }
});

exportTest("tar learns that a directory is private before it gets its files", async (place) => {
  const s = await archived({ d: 0o700 });
  assert.deepEqual(await place.export(s.env(), "tar"), []);
  assert.match(place.sh("tar tvf out.tar"), /^drwx------ .* d\/\n/);
});

exportTest("the top of a tar stream is closed like the root and its ancestors", async (place) => {
  const closed = { source: [{ mode: 0o750, uid: 0, gid: 0, acl: "" }], destination: [] };
  const modes = async (s: Scene, paths: string[], above?: typeof closed) => {
    place.sh("rm -rf out out.tar");
    assert.deepEqual(await place.export(s.env(), "tar", { paths, above }), []);
    return [
      ...new Set(place.sh("tar tvf out.tar | awk '{print $1, $NF}' | sort").trim().split("\n")),
    ];
  };
  for (const above of [undefined, closed]) {
    const s = await archived(above ? {} : { "": 0o750 });
    s.put("top", "x");
    await s.run();
    assert.deepEqual(
      new Set(await modes(s, ["open", "top"], above)),
      new Set(["drwxr-x--- open/", "-rw-r--r-- open/f", "-rw-r----- top"]),
    );
    const all = await modes(s, [], above);
    assert.deepEqual(all.filter((line) => line.includes("--- ")), ["drwxr-x--- ./"]);
  }
});

exportTest("tar closes a directory of unknown owner before it gets its files", async (place) => {
  const s = await archived({});
  s.drop("catalog/");
  assert.deepEqual(await place.export(s.env(), "tar"), ["damage null"]);
  assert.match(place.sh("tar tvf out.tar"), /^(drwx------ .*\n){3}-/);
});
