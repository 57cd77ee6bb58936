/** Filters of search blocks: no entry is missed or met twice, and little else is decoded. */

import assert from "node:assert/strict";
import { LG_SIZE } from "../../../format/constants.ts";
import { srchNameHash } from "../../../format/hash.ts";
import { appendSrchEntry, SrchBlock, SrchEntry } from "../../../format/srch.ts";
import { SrchFilter } from "../../../fs/trees/srch_filter.ts";

function entryOf(ino: number): SrchEntry {
  const entry = SrchEntry.alloc();
  entry.set(srchNameHash(new TextEncoder().encode(`scoutfs.srch.${ino}`)), ino, ino % 3);
  return entry;
}

Deno.test("search filter: finds each entry of a block in a small part of it", () => {
  for (const count of [0, 1, 31, 32, 33, 64, 1000, 5000]) {
    const block = SrchBlock.at(new Uint8Array(LG_SIZE));
    const entries = Array.from({ length: count }, (_, i) => entryOf(i + 1));
    for (const entry of entries) assert.ok(appendSrchEntry(block, entry));
    const filter = new SrchFilter(block);
    const all: number[] = [];
    filter.readRuns(block, ~0, ({ ino }) => void all.push(ino));
    assert.deepEqual(all, entries.map(({ ino }) => ino));
    let decoded = 0;
    for (const wanted of entries) {
      let met = 0;
      filter.readRuns(block, filter.runsWith(wanted), (entry) => {
        decoded++;
        if (entry.compare(wanted) === 0) met++;
      });
      assert.equal(met, 1);
    }
    assert.ok(decoded <= count * Math.ceil(count / 28), `${decoded} entries for ${count} searches`);
  }
});
