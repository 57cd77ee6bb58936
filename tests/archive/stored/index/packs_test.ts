/** The index counts the pieces that stamps name, to know whose manifests it need not read. */

import assert from "node:assert/strict";
import type { InodeRecord } from "../../../../archive/stored/catalog/record.ts";
import { Tables } from "../../../../archive/base/tables.ts";
import { replay } from "../../../../archive/stored/index/open.ts";
import { PackChanges, PackTables } from "../../../../archive/stored/index/packs.ts";
import { findSources } from "../../../../archive/stored/state/sources.ts";
import { Scene } from "../../transfer/restore/scene.ts";

const FILES = 200;

Deno.test("a piece counts once, in whatever order the records of its pack come", async () => {
  const s = await Scene.begin();
  s.policy = { ...s.policy, packBytes: 1 << 20 };
  const inos = Array.from({ length: FILES }, (_, i) => s.put(`${i}`, `file ${i}`));
  await s.run();
  const env = s.env();
  using replayed = await replay(env, await findSources(env));
  const records = inos.map((ino) => replayed.index.inodes.recordsOf(0, ino).at(-1)!.record);
  const [{ id }] = replayed.index.packs.all();

  /** Each list is a segment of a point. Without `remembers`, a new process takes each. */
  const counter = (remembers: boolean) => (...segments: InodeRecord[][]) => {
    using db = new Tables(env.spool);
    const tables = new PackTables(db), recentGaps = new Map();
    tables.create();
    for (const segment of segments) {
      db.change(() => {
        const changes = new PackChanges(
          tables,
          { eraNr: 0, nr: 1 },
          remembers ? recentGaps : new Map(),
        );
        for (const record of segment) changes.replace(null, record);
        changes.save();
      });
    }
    return tables.get(id)!.pieces;
  };
  const countOf = counter(false), inOneGo = counter(true);
  const every = (step: number, from: number) => records.filter((_, i) => i % step === from);
  const [ends, middle] = [records.toSpliced(50, 100), records.slice(50, 150)];
  assert.equal(countOf(ends, middle), FILES);
  assert.equal(countOf(every(4, 3), every(4, 0), every(4, 1), every(4, 2)), FILES);
  // As restored files do, these name pieces again. They must not stand in for the one that is missing.
  assert.equal(countOf(ends, middle.slice(1), ends, middle.slice(1)), FILES - 1);
  // With more gaps than it keeps, it counts too few, and never too many.
  assert.ok(countOf(every(2, 0), every(2, 1), records) < FILES);
  assert.equal(inOneGo(every(2, 0), every(2, 1), records), FILES);
  assert.equal(inOneGo(every(2, 0), every(2, 1).slice(1), records.slice(2)), FILES - 1);
});
