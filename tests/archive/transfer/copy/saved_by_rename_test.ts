/** A new inode under an old name is that name's next version, for copying and for restoring. */

import assert from "node:assert/strict";
import { uncopied } from "../../../../archive/service/status/status.ts";
import { agentOf } from "../../../../archive/agent.ts";
import { lastLook } from "../../../../archive/transfer/copy/ages.ts";
import { copyPass } from "../../../../archive/transfer/copy/copy_pass.ts";
import { notesOf } from "../../../../archive/stored/state/name_notes.ts";
import { NAMED } from "../../../../archive/stored/state/queues.ts";
import { Yard } from "../../upkeep/reclaim/yard.ts";

const MINUTE_MS = 60_000;

function save(y: Yard, path: string, text: string): void {
  y.put(`${path}.new`, text);
  if (y.disk.tree().has(path)) y.remove(path);
  y.move(`${path}.new`, path);
}

async function unsettled(copyWithinMs = 5 * MINUTE_MS): Promise<Yard> {
  const y = await Yard.begin();
  y.set({ settleMs: 2 * MINUTE_MS, copyWithinMs });
  return y;
}

/** Saves `d/state` each minute, with the minute's number, and lets the agent run. */
async function saveFor(y: Yard, from: number, to: number): Promise<void> {
  for (let minute = from; minute <= to; minute++) {
    y.now += MINUTE_MS;
    save(y, "d/state", `${minute}`);
    await y.run();
  }
}

const hasNotes = ({ disk }: Yard): boolean =>
  disk.nodes.values().some((node) => NAMED.has(node) || notesOf(node).length > 0);

Deno.test("a file that is saved by rename all the time is copied once in copy_within", async () => {
  const y = await unsettled();
  await saveFor(y, 1, 4);
  assert.equal(y.places.a.packs().length, 0);
  // A change is dated by the pass before it, so the copies are of the minutes 5 and 9.
  await saveFor(y, 5, 12);
  assert.equal(y.places.a.packs().length, 2);
  const fork = y.fork();
  fork.lose();
  assert.deepEqual(new Set(await fork.restore()), new Set(["outdated d/state"]));
  assert.deepEqual(await fork.texts(), { "d/state": "9" });
  y.now += 2 * MINUTE_MS;
  await y.run();
  assert.deepEqual(await y.textsAt(), { "d/state": "12" });
  assert.ok(!hasNotes(y));
});

Deno.test("the backlog is as old as the name's wait, also when no agent has seen the last save", async () => {
  for (const minutes of [1, 4]) {
    const y = await unsettled(Infinity), began = y.now;
    await saveFor(y, 1, minutes);
    y.now += 100 * MINUTE_MS;
    save(y, "d/state", "last");
    y.disk.commit();
    const { backlog } = await uncopied(await y.open());
    assert.deepEqual(backlog, { files: 1, bytes: 4, oldest: began, isPartial: false });
  }
});

Deno.test("a name that was copied or deleted passes no age on", async () => {
  const y = await unsettled();
  for (const path of ["copied", "deleted"]) y.put(path, "first");
  await y.run();
  y.remove("deleted");
  y.now += 3 * MINUTE_MS;
  await y.run();
  assert.ok(!hasNotes(y));
  const savedAt = y.now += 60 * MINUTE_MS;
  for (const path of ["copied", "deleted"]) save(y, path, "second");
  y.disk.commit();
  assert.equal((await uncopied(await y.open())).backlog.oldest, savedAt);
});

Deno.test("a crowd of new files leaves room for the note of a replaced name", async () => {
  const y = await unsettled();
  await saveFor(y, 1, 2);
  for (let i = 0; i < 150; i++) y.put(`d/${`${i}`.padEnd(250, "x")}`, "x");
  await saveFor(y, 3, 3);
  const notes = notesOf(y.disk.tree().get("d")!);
  assert.ok(notes.length < 150 && notes.some(({ name }) => name === "state"));
});

Deno.test("a point keeps a name that goes to a new inode after its walk", async () => {
  const y = await unsettled();
  await saveFor(y, 1, 6);
  const step = (what: string) => void (what === "walk" && save(y, "d/state", "late"));
  await y.point({ fullScan: true }, await y.open({ step }));
  y.lose();
  await y.restore();
  assert.deepEqual(await y.texts(), { "d/state": "5" });
});

Deno.test("a restore falls back on the file that had the name, with that file's rights", async () => {
  const y = await Yard.begin();
  for (const path of ["d/saved", "d/backed", "private/f"]) y.put(path, "draft 1");
  Object.assign(y.edit("d/saved"), { uid: 7, mode: 0o100600 });
  await y.run();
  y.set({ settleMs: 10 * MINUTE_MS });
  save(y, "d/saved", "draft 2");
  await y.run();
  save(y, "d/saved", "draft 3");
  y.move("d/backed", "d/backed~");
  y.put("d/backed", "draft 2");
  y.remove("private/f", "private");
  y.put("private/f", "another directory's");
  await y.run();
  assert.deepEqual(await y.restore(), []);
  for (
    const request of [{ all: true }, { paths: ["d/saved", "d/backed", "d/backed~", "private"] }]
  ) {
    y.lose();
    const problems = ["no-copy private/f", "outdated d/backed", "outdated d/saved"];
    assert.deepEqual(await y.restore(request), problems);
    assert.deepEqual(Object.values(await y.texts()), ["draft 1", "draft 1", "draft 1"]);
    const tree = y.disk.tree(), { uid, mode } = tree.get("d/saved")!;
    assert.deepEqual([uid, mode, tree.get("d/backed")!.links.length], [7, 0o100600, 1]);
  }
});

Deno.test("noting the names of unsettled files does not keep writers waiting for a copy pass", async () => {
  const y = await unsettled();
  y.batch = 3;
  for (let nr = 0; nr < 300; nr++) y.put(`d${nr}/f`, "text");
  y.disk.commit();
  // Each call takes locks from a writer on another node.
  const agent = agentOf(await y.open({ step: () => void (y.now += 100) }));
  const passMs = async (hasWriters: boolean) => {
    const began = y.now,
      pressure = { isHigh: false, isUrgent: false, hasWriters, lacksStagingRoom: false };
    await copyPass(agent, { settleMs: Infinity, retriesAll: false, pressure });
    return y.now - began;
  };
  const cutShort = await passMs(true), { seq } = await lastLook(agent), whole = await passMs(false);
  assert.ok(cutShort < whole / 4, `${cutShort} ms against ${whole}`);
  assert.equal(seq, 0);
  assert.equal(y.disk.nodes.values().filter((node) => NAMED.has(node)).toArray().length, 300);
});
