/** Searching for xattrs on a volume with mounts that make and remove them, against a plain model. */

import assert from "node:assert/strict";
import { TYPE_SRCH_BLOCKS, ZONE_SRCH } from "../../../format/constants.ts";
import { srchNameHash } from "../../../format/hash.ts";
import { Key } from "../../../format/key.ts";
import { next } from "../../../fs/trees/btree.ts";
import { create } from "../../../fs/ops/names.ts";
import { removeXattr, setXattr } from "../../../fs/ops/xattr.ts";
import { SrchFilters } from "../../../fs/trees/srch_filter.ts";
import { type SearchResult, searchXattrs } from "../../../fs/trees/srch_search.ts";
import { LocalCluster } from "../../helpers/local_cluster.ts";
import { LocalFs } from "../../helpers/local_fs.ts";
import { SeededRandom } from "../../helpers/sim_reactor.ts";

const utf8 = (s: string): Uint8Array => new TextEncoder().encode(s);
const NAMES = ["scoutfs.srch.a", "scoutfs.hide.srch.b"];

/** The same with what former searches remember, and without. */
async function search(m: LocalFs, name: string, next: number, last: number, room: number) {
  const source = {
    cache: m.fs.cache,
    roots: () => m.fs.roots.fresh(),
    filters: new SrchFilters(),
    pause: () => {},
  };
  const hash = srchNameHash(utf8(name));
  const found = await searchXattrs(source, hash, next, last, room);
  const { srchFilters: filters } = m.fs;
  assert.deepEqual(await searchXattrs({ ...source, filters }, hash, next, last, room), found);
  return found;
}

Deno.test("search: finds what has the xattr, in any file of entries, piece by piece", async () => {
  const random = new SeededRandom(3);
  const cluster = await LocalCluster.make();
  let m = await LocalFs.mount(cluster);
  const having = new Map(NAMES.map((name) => [name, new Set<number>()]));
  const inos: number[] = [];
  for (let n = 0; n < 60; n++) {
    inos.push(await m.run((op, fs) => create(op, fs, 1, utf8(`f${n}`), 0o100644)));
  }
  for (let round = 0; round < 6; round++) {
    for (let n = 0; n < 80; n++) {
      const ino = inos[random.below(inos.length)]!, name = NAMES[random.below(2)]!;
      const owners = having.get(name)!;
      if (owners.delete(ino)) await m.run((op, fs) => removeXattr(op, fs, ino, utf8(name)));
      else {
        owners.add(ino);
        await m.run((op, fs) => setXattr(op, fs, ino, utf8(name), utf8("v"), 0));
      }
    }
    await m.sync();
    for (const [name, owners] of having) {
      const expected = [...owners].sort((a, b) => a - b);
      const all = await search(m, name, 0, Number.MAX_SAFE_INTEGER, 1000);
      assert.deepEqual(all, { inos: expected, complete: true });
      const pieces: number[] = [];
      let from = 0, piece: SearchResult;
      do {
        piece = await search(m, name, from, Number.MAX_SAFE_INTEGER, 7);
        assert.ok(piece.inos.length <= 7);
        pieces.push(...piece.inos);
        from = (piece.inos.at(-1) ?? from) + 1;
      } while (!piece.complete);
      assert.deepEqual(pieces, expected);
      const [low, high] = [expected[3]!, expected[9]!];
      assert.deepEqual((await search(m, name, low, high, 99)).inos, expected.slice(3, 10));
    }
    // What was appended to becomes a rotated log; four of them become a sorted file.
    await m.unmount();
    m = await LocalFs.mount(cluster);
    await cluster.timers.advance(25_000);
  }
  const sorted = Key.of(ZONE_SRCH, 0, TYPE_SRCH_BLOCKS);
  const item = next({ cache: m.fs.cache }, cluster.superBlock().srchRoot, sorted);
  assert.equal(item?.key.type, TYPE_SRCH_BLOCKS);
  assert.deepEqual(await search(m, "scoutfs.srch.none", 0, 1 << 30, 9), {
    inos: [],
    complete: true,
  });
  await m.unmount();
});
