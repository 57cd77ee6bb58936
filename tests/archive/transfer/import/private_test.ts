/** An import makes no file readable that a directory of its source kept private. */

import assert from "node:assert/strict";
import { ImportRig } from "./rig.ts";

const TOO_OPEN = /^in\/d: it lets in more people .*\(owner 7:8, mode 750\), so nothing below/;
const dir = (mode: number) => ({ mode, uid: 0, gid: 0, acl: "" });
const modeOf = (rig: ImportRig, path: string) => rig.disk.get(rig.ino(path)).mode & 0o777;
const test = (name: string, fn: (rig: ImportRig) => Promise<void>) =>
  Deno.test(`import: ${name}`, { ignore: Deno.uid() !== 0 }, async () => {
    using rig = await ImportRig.begin();
    rig.sh(`umask 022; mkdir -p src/d; truncate -s 9M src/d/f; chown 7:8 src/d; chmod 750 src/d
      tar cf d.tar -C src .; tar czf late.tgz -C src --no-recursion d/f d`);
    await fn(rig);
  });
const existing = (rig: ImportRig, mode: number, uid = 7, gid = 8) =>
  Object.assign(rig.disk.edit(rig.disk.at("in/d/f").parent), { mode: 0o40000 | mode, uid, gid });

for (const source of ["src", "d.tar", "late.tgz"]) {
  test(`${source} goes into an existing directory only if that is as closed`, async (rig) => {
    for (const [mode, uid, gid] of [[0o755, 7, 8], [0o751, 7, 8], [0o750, 7, 9], [0o700, 6, 8]]) {
      existing(rig, mode, uid, gid);
      assert.match((await rig.import(source))[0], TOO_OPEN);
      assert.deepEqual([rig.disk.tree().has("in/d/f"), modeOf(rig, "in/d")], [false, mode]);
    }
    existing(rig, 0o710, 0, 8);
    assert.deepEqual(await rig.import(source), []);
    assert.ok(rig.disk.tree().has("in/d/f"));
  });
}

test("a closed ancestor in the volume is enough, and the volume's root is checked too", async (rig) => {
  existing(rig, 0o755);
  rig.disk.edit(rig.ino("in")).mode = 0o40700;
  assert.deepEqual(await rig.import(), []);
  assert.match(`${await rig.import("src/d", { to: "" })}`, /^: it lets in more people/);
  assert.ok(!rig.disk.tree().has("f"));
});

test("a pipe that describes an existing directory too late closes it", async (rig) => {
  existing(rig, 0o755);
  assert.match(`${await rig.import(await rig.pipe("late.tgz"))}`, /^in\/d: only after its files/);
  assert.deepEqual([rig.disk.tree().has("in/d/f"), modeOf(rig, "in/d")], [true, 0o700]);
});

test("a pipe gives no existing directory away, and leaves the volume's root alone", async (rig) => {
  const fieldsOf = (ino: number) => {
    const { mode, uid, gid } = rig.disk.get(ino);
    return [mode & 0o7777, uid, gid];
  };
  existing(rig, 0o2750, 0, 9);
  assert.match(`${await rig.import(await rig.pipe("late.tgz"))}`, /^in\/d: only after its files/);
  assert.deepEqual(fieldsOf(rig.ino("in/d")), [0o2700, 0, 9]);

  rig.sh("tar czf root.tgz -C src/d --no-recursion ./f .");
  const before = fieldsOf(1), problems = await rig.import(await rig.pipe("root.tgz"), { to: "" });
  assert.match(`${problems}`, /^: only after its files/);
  assert.deepEqual(fieldsOf(1), before);
});

test("nobody passes a directory before its stream has described it", async (rig) => {
  const step = rig.step.bind(rig);
  let looks = 0;
  rig.step = (what) => {
    if (rig.disk.tree().has("in/d/f")) looks++, assert.equal(modeOf(rig, "in/d") & 7, 0);
    return step(what);
  };
  assert.deepEqual(await rig.import(await rig.pipe("late.tgz")), []);
  assert.deepEqual([looks > 0, modeOf(rig, "in/d"), modeOf(rig, "in")], [true, 0o750, 0o755]);
});

test("the top is closed like the source's ancestors, until somebody opens it", async (rig) => {
  const above = { source: [dir(0o755), dir(0o750)], destination: [dir(0o755)] };
  assert.deepEqual(await rig.import("src", { above }), []);
  assert.match(`${rig.notes}`, /^in: not everybody could .* mode 750/);
  assert.equal(modeOf(rig, "in"), 0o750);
  rig.disk.edit(rig.ino("in")).mode |= 0o5;
  rig.sh("echo y >src/new");
  assert.deepEqual(await rig.import("src", { above }), []);
  assert.deepEqual([modeOf(rig, "in"), rig.disk.tree().has("in/new")], [0o755, true]);

  const both = { ...above, destination: above.source };
  assert.deepEqual(await rig.import("src", { to: "same", above: both }), []);
  assert.equal(modeOf(rig, "same"), 0o755);
  rig.disk.at("made/x");
  assert.match(`${await rig.import("src", { to: "made", above })}`, /^made: it lets in more/);
});

test("a source that does not describe its root gets a closed top too", async (rig) => {
  const above = { source: [dir(0o700)], destination: [] };
  rig.disk.at("made/x");
  for (const to of ["made", ""]) {
    assert.match((await rig.import("late.tgz", { to, above }))[0], /: it lets in more/);
  }
  assert.deepEqual(await rig.import("late.tgz", { to: "a/in", above }), []);
  assert.deepEqual([modeOf(rig, "a"), modeOf(rig, "a/in")], [0o755, 0o700]);
});
