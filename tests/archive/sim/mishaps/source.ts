/** Old storage that is imported, and is destroyed as soon as `status` says that it can go. */

import assert from "node:assert/strict";
import { S_IFDIR, S_IFREG } from "../../../../format/linux.ts";
import { archiveStatus } from "../../../../archive/agent/status.ts";
import { SourceAwayError, survivable } from "../../../../archive/base/errors.ts";
import type { Listed, SourceListing } from "../../../../archive/base/import_source.ts";
import { sourceOf } from "../../../../archive/base/target.ts";
import { importTree } from "../../../../archive/import/import.ts";
import { openArchive } from "../../../../archive/state/home.ts";
import { offlineBlocks } from "../../model/disk.ts";
import type { Version } from "./versions.ts";
import type { World } from "./world.ts";

const nothingToClose = { [Symbol.asyncDispose]: () => Promise.resolve() };

async function* inTurn<T>(all: readonly T[]): AsyncIterable<T> {
  yield* all;
}

export class Source {
  /** By name. Empty before the import, and once the source is destroyed. */
  readonly #files = new Map<string, Version>();
  #wasImported = false;

  constructor(private readonly world: World) {
    world.site.openSource = () => ({
      ...nothingToClose,
      open: ({ path }) => {
        const bytes = this.#files.get(path)?.bytes;
        if (bytes === undefined) return Promise.reject(new SourceAwayError("the source is gone"));
        const dataRanges = () => inTurn([{ offset: 0, length: bytes.length }]);
        return Promise.resolve({ ...nothingToClose, dataRanges, read: sourceOf(bytes).read });
      },
    });
  }

  /** Returns whether it has, which it does once. */
  async import(): Promise<boolean> {
    const { site, versions } = this.world, entries: Listed[] = [];
    if (this.#wasImported) return false;
    this.#wasImported = true;
    const fields = () => {
      site.now++;
      const { time } = site.disk;
      return { uid: 0, gid: 0, rdev: 0, atime: time, mtime: time, target: null, xattrs: [] };
    };
    entries.push({ ...fields(), path: "", mode: S_IFDIR | 0o755, location: null });
    for (const size of [100, 8192, 40_000]) {
      const path = `i${size}`, location = { path, size, identity: path };
      const entry = { ...fields(), path, mode: S_IFREG | 0o644, location };
      this.#files.set(path, versions.addImported(entry.mtime, site.bytes(size)));
      entries.push(entry);
    }
    const listing: SourceListing = {
      ...nothingToClose,
      ...{ name: "/old", scope: "/old", key: "/old", address: { directory: "/old", ino: 2 } },
      kind: "tar",
      tops: [],
      find: () => Promise.resolve(null),
      traitsOf: ({ identity }) => identity,
      entries: () => inTurn([...entries, { endOf: "", digest: null }]),
    };
    const request = { listing, to: "in", lists: [], umask: 0, dryRun: false };
    await importTree(await openArchive(site.env()), request, ({ kind, message }) => {
      assert.notEqual(kind, "problem", message);
    });
    site.disk.commit();
    return true;
  }

  async goIfAllowed(): Promise<void> {
    const { world } = this;
    if (this.#files.size === 0) return;
    const status = await openArchive(world.site.env()).then(archiveStatus).catch(survivable);
    if (status instanceof Error || status.imports.at(0)?.neededFor !== null) return;
    const holdings = world.seemingHoldings(), imported = new Set(this.#files.values());
    for (const [path, node] of world.files()) {
      const version = world.versions.of(node);
      const isSafe = !imported.has(version) || offlineBlocks(node) === 0 || holdings.has(version);
      assert.ok(isSafe, `the source can go, and ${path} has no copy`);
    }
    this.#files.clear();
    world.count("sources destroyed");
  }
}
