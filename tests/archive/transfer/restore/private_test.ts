/** Neither a restore nor an export makes a file readable that a directory kept private. */

import assert from "node:assert/strict";
import { deletedPaths } from "../../../../archive/service/query/missing.ts";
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
