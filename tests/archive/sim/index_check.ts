/**
 * Compares a host's index with a plain replay of the bytes that were stored, point by point. The index
 * may still have a point that the targets have lost since, but must lack none that they have.
 */

import assert from "node:assert/strict";
import { bytesOfText } from "../../../format/text.ts";
import { DamageError, TargetError } from "../../../archive/base/errors.ts";
import type { PointHead } from "../../../archive/stored/catalog/documents.ts";
import type { InodeRecord } from "../../../archive/stored/catalog/record.ts";
import { readPointList } from "../../../archive/stored/catalog/point_list.ts";
import type { CatalogIndex, IndexedPoint } from "../../../archive/stored/index/catalog_index.ts";
import { KeptIndex } from "../../../archive/stored/index/open.ts";
import { recordOf } from "../../../archive/stored/state/pack_records.ts";
import { findSources } from "../../../archive/stored/state/sources.ts";
import type { Site } from "../model/site.ts";
import type { ModelPlace } from "../model/target.ts";
import { apply, headIn } from "./audit.ts";

/** Most records are compared at many points. */
const texts = new WeakMap<InodeRecord, string>();
function textOf(record: InodeRecord): string {
  const text = texts.get(record) ??
    JSON.stringify(Object.entries({ ...record, xattrs: record.xattrs.toSorted() }).sort());
  texts.set(record, text);
  return text;
}

export class IndexCheck {
  readonly #objects = new Map<string, Uint8Array>();
  readonly #heads: PointHead[] = [];

  constructor(private readonly site: Site) {
    for (const place of Object.values(site.places)) this.watch(place);
  }

  watch(place: ModelPlace): void {
    place.onStore = (key, bytes) => {
      if (key.startsWith("catalog/segments/")) this.#objects.set(key, bytes);
      else if (/^catalog\/(points\/\d+$|bases|moved)/.test(key)) this.#heads.push(headIn(bytes)!);
    };
  }

  /** Returns how many points it compared: none while one cannot be read, and no index takes it. */
  async check(): Promise<number> {
    const env = this.site.env(), sources = await findSources(env);
    using kept = new KeptIndex(env, sources.archive);
    try {
      await kept.repairing(() => kept.update(sources));
    } catch (e) {
      if (e instanceof DamageError || e instanceof TargetError) return 0;
      throw e;
    }
    const points = kept.index.points(), ids = points.map(({ id }) => id);
    for (const { target } of sources.usable) {
      for (const { head } of (await readPointList(target, sources.archive)).live) {
        assert.ok(ids.includes(head.id), `the index lacks the point ${head.id}`);
      }
    }
    let inodes = new Map<number, InodeRecord>();
    for (const [i, point] of points.entries()) {
      if (point.era !== points[i - 1]?.era) inodes = new Map();
      const heads = this.#heads.filter(({ id, merged }) => id === point.id && !merged?.retired);
      const head =
        heads.find(({ previous, merged }) =>
          !merged && (previous === null ? i > 0 || point.nr === 1 : ids.includes(previous.id))
        ) ?? heads.findLast(({ merged }) => merged) ?? heads[0];
      apply({ head, place: { objects: this.#objects } }, inodes);
      compare(kept.index, point, inodes);
      if (point === points.at(-1)) compareSizes(kept.index, point, inodes);
    }
    return points.length;
  }
}

function compare(index: CatalogIndex, point: IndexedPoint, inodes: Map<number, InodeRecord>): void {
  const what = `the index differs at the point ${point.id}`;
  const inos = [...inodes.keys()].sort((a, b) => a - b), records = [...inodes.values()];
  assert.deepEqual([...index.inodes.inodesAt(point)], inos, what);
  const names = new Map<number, string[]>(inos.map((ino) => [ino, []]));
  for (const record of records) {
    assert.equal(textOf(index.inodes.recordAt(point, record.ino)!.record), textOf(record), what);
    for (const [parent, name] of record.links) names.get(parent)?.push(`${name}/${record.ino}`);
    const pack = recordOf({ ino: record.ino, xattrs: new Map(record.xattrs) });
    if (pack !== null) assert.ok(index.packs.get(pack.id)!.since <= point.nr, what);
  }
  for (const [dir, wanted] of names) {
    const found = [...index.inodes.namesIn(point, dir)].flat().map(({ name, ino }) =>
      `${name}/${ino}`
    );
    assert.deepEqual(found.sort(), wanted.sort(), what);
  }
}

function compareSizes(index: CatalogIndex, newest: IndexedPoint, inodes: Map<number, InodeRecord>) {
  const links = [...inodes.values()].flatMap(({ links }) => links);
  for (const dir of inodes.keys()) {
    const names = links.filter(([parent]) => parent === dir).map(([, name]) => name);
    const size = names.reduce((sum, name) => sum + bytesOfText(name).length, 0);
    assert.equal(index.inodes.sizeByNames(newest.eraNr, dir), size, `the size of directory ${dir}`);
  }
}
