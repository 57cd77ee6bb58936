/** A file whose last contents have no copy gets earlier ones, and never the mtime of other contents. */

import assert from "node:assert/strict";
import { millisecondsOf } from "../../../../archive/stored/state/inodes.ts";
import { restore } from "../../../../archive/transfer/restore/restore.ts";
import { bytesOfText } from "../../../../format/text.ts";
import { Scene } from "./scene.ts";

const textOf = (letter: string): string => letter.repeat(4096);

/** Overwrites `f`, and returns its mtime. */
function write(s: Scene, letter: string): number {
  s.disk.write(s.edit("f").ino, 0, bytesOfText(textOf(letter)));
  return millisecondsOf(s.edit("f").mtime);
}

/** Version 2 of `f` holds "b" and is copied. Then fsck remakes the inode, with version 1. */
async function remade(): Promise<[Scene, mtimeOfB: number]> {
  const s = await Scene.begin();
  s.put("f", textOf("a"));
  const mtime = write(s, "b");
  assert.equal(s.edit("f").dataVersion, 2n);
  await s.copy();
  await s.point();
  s.disk.remakeInode(s.edit("f").ino);
  return [s, mtime];
}

async function assertRestored(s: Scene, letter: string, mtime: number): Promise<void> {
  s.lose();
  assert.deepEqual(await s.restore(), ["outdated f"]);
  assert.deepEqual(await s.texts(), { f: textOf(letter) });
  assert.equal(millisecondsOf(s.edit("f").mtime), mtime);
}

for (const source of ["point", "manifest"]) {
  Deno.test(`contents with a reused version number get their mtime from a ${source}`, async () => {
    const [s] = await remade();
    const mtime = write(s, "c");
    assert.equal(s.edit("f").dataVersion, 2n);
    await s.copy();
    if (source === "point") await s.point();
    write(s, "d");
    await s.point();
    await assertRestored(s, "c", mtime);
  });
}

Deno.test("contents from before fsck do not get the mtime of a later version with their number", async () => {
  const [s, mtime] = await remade();
  for (const letter of ["c", "d"]) {
    write(s, letter);
    await s.point();
  }
  await assertRestored(s, "b", mtime);
});

/** `f` is at version 2 again, with "c", and a point has recorded it with the stamp of "b". */
async function withStaleStamp(): Promise<[Scene, mtimeOfB: number, mtimeOfC: number]> {
  const [s, earlier] = await remade(), later = write(s, "c");
  await s.point();
  return [s, earlier, later];
}

Deno.test("a stamp whose version number has come twice is not taken for the last contents", async () => {
  const [s, mtime] = await withStaleStamp();
  await assertRestored(s, "b", mtime);
  assert.deepEqual([...s.edit("f").xattrs.keys()].filter((name) => /unconfirmed/.test(name)), []);
});

for (const source of ["point", "manifest"]) {
  Deno.test(`a copy that only a later ${source} shows replaces such a stamp`, async () => {
    const [s, , mtime] = await withStaleStamp(), at = s.now;
    await s.copy();
    if (source === "point") await s.point();
    s.lose();
    assert.deepEqual(await s.restore(source === "point" ? { all: true, at } : { all: true }), []);
    assert.deepEqual(await s.texts(), { f: textOf("c") });
    assert.equal(millisecondsOf(s.edit("f").mtime), mtime);
  });
}

Deno.test("earlier contents whose mtime is not known do not get that of the last ones", async () => {
  const s = await Scene.begin();
  s.put("f", textOf("a"));
  await s.copy();
  await s.point();
  s.remove("f");
  assert.deepEqual(await s.restore({ paths: ["f"] }), []);
  await s.stage();
  const mtime = write(s, "b");
  await s.point();
  await assertRestored(s, "a", mtime - 2000);
});

for (const [points, minutes, letter] of [[1, 15, "b"], [2, 1, "b"], [2, 15, "a"]] as const) {
  Deno.test(`a rollback and ${points} points, ${minutes} min apart, restore as "${letter}"`, async () => {
    const s = await Scene.begin();
    s.put("f", textOf("a"));
    await s.run();
    const snapshot = s.disk.snapshot();
    write(s, "b");
    await s.copy();
    s.disk = snapshot;
    for (let nr = 0; nr < points; nr++) {
      s.now += minutes * 60_000;
      s.put(`other${nr}`, "");
      await s.point();
    }
    s.lose();
    const notes: string[] = [];
    await restore(s.env(), { all: true }, ({ kind, message }) => {
      if (kind !== "restored") notes.push(message);
    });
    assert.equal((await s.texts()).f, textOf(letter));
    assert.equal(notes.length, letter === "a" ? 1 : 0);
    if (letter === "b") return;
    s.lose();
    await s.restore({ all: true, at: Date.parse(/--at (\S+Z)/.exec(notes[0])![1]) });
    assert.equal((await s.texts()).f, textOf("b"));
  });
}
