/**
 * What the archive must not lose. A mishap may destroy the last copy of a version, and nothing else may:
 * whatever had a good copy after the last mishap, on the volume or on a target, must still have one.
 */

import assert from "node:assert/strict";
import { currentStamp } from "../../../../archive/stored/state/stamp.ts";
import type { Holdings } from "./holdings.ts";
import { filesOf, type Version } from "./versions.ts";
import type { World } from "./world.ts";

/** An archived file of a volume that has gone back or is lost. */
interface Owed {
  readonly path: string;
  readonly version: Version;
  /**
   * When the volume went back, if no point was written since its snapshot. No target can tell that, so
   * from the volume's next point on the file counts as deleted then (docs/archive/recovery.md).
   */
  readonly unnoticedAt: number | null;
}

export class Claims {
  /** Versions on the volume that had a good copy at the last look. */
  #safe = new Set<Version>();
  /** The same of scattered versions, with what the targets had then. They last as their points do. */
  readonly #scattered = new Map<Version, Holdings>();
  #owed: Owed[] = [];
  /** Files that users have deleted. A snapshot that has them is owed nothing until it has taken over. */
  readonly #deleted = new Set<symbol>();
  /** Versions that were replaced by a new inode, which then left their name before it had a copy. */
  readonly #leftBehind = new Set<Version>();

  constructor(private readonly world: World) {}

  wrote(version: Version): void {
    this.#safe.add(version);
    this.#settle((owed) => owed.version.file === version.file && owed.version === version.previous);
  }

  /** Whoever deletes a file that no target has destroys its last copy. A point may still name it. */
  deleted(version: Version): void {
    if (!this.world.holdings().has(version)) this.#safe.delete(version);
    this.#waive(version);
  }

  moved(version: Version): void {
    let isReplaced = false, old: Version | null = version;
    for (; old !== null && !old.wasCopied; old = old.previous) isReplaced ||= old.isNewInode;
    for (; old !== null && isReplaced; old = old.previous) this.#leftBehind.add(old);
  }

  #waive({ file }: Version): void {
    this.#deleted.add(file);
    this.#settle((owed) => owed.version.file === file);
  }

  /** The volume owns the targets, and their newest point shows it. */
  recovered(): void {
    for (const [, node] of this.world.files()) {
      this.#deleted.delete(this.world.versions.of(node).file);
    }
  }

  /** Before another volume takes the place of this one. */
  abandon({ isUnnoticed }: { isUnnoticed: boolean }): void {
    const { site, versions } = this.world, holdings = this.world.holdings();
    for (const [path, node] of filesOf(site.disk)) {
      const version = versions.of(node), unnoticedAt = isUnnoticed ? site.now : null;
      if (this.#deleted.has(version.file) || !holdings.canStage(node, version)) continue;
      this.#owed.push({ path, version, unnoticedAt });
    }
  }

  /** Nothing was lost since the last look. */
  check(): void {
    this.#checkScattered();
    const { world } = this, safe = this.#safeNow(), holdings = world.holdings();
    const present = new Map(world.files().map(([path, node]) => [world.versions.of(node), path]));
    for (const [path, node] of world.files()) {
      const version = world.versions.of(node);
      if (safe.has(version) || !this.#safe.has(version) || holdings.has(version)) continue;
      // An online file can come to share a chunk that has rotted. releases.ts sees that it stays online.
      const shares = currentStamp(node)?.pieces.some(({ within }) => within);
      assert.ok(shares && world.versions.isWholeOnline(node), `${path} has lost its last copy`);
      world.count("excused: shares a rotted chunk");
    }
    this.#safe = safe;
    const expired = world.site.now - world.site.policy.catalog.keepMs;
    // A snapshot from before fsck made an inode anew may have the very same bytes.
    const isPresent = (version: Version) =>
      world.versions.withSameBytes(version).some((same) => present.has(same));
    this.#settle((owed) => isPresent(owed.version) || (owed.unnoticedAt ?? Infinity) < expired);
    for (const { version, path } of this.#owed) {
      assert.ok(holdings.has(version), `${path} was reclaimed before it was restored`);
    }
  }

  /** Only the expiry of the versions that had its chunks may cost a scattered version its last copy. */
  #checkScattered(): void {
    const { world } = this;
    for (const [path, node] of this.#scattered.size > 0 ? world.files() : []) {
      const version = world.versions.of(node), before = this.#scattered.get(version);
      if (before === undefined || world.holdings().has(version)) continue;
      assert.ok(!world.canGather(before, node), `${path} has lost its last copy`);
      world.count("excused: scattered", path);
    }
  }

  /** After a mishap: what it has destroyed is not held against the archive. */
  acceptLosses(): void {
    const holdings = this.world.holdings();
    this.#safe = this.#safeNow();
    this.#settle(({ version }) => !holdings.has(version));
  }

  /** A restore replaces nothing. It has done its part when it has named a file as different. */
  toldDifferent(path: string): void {
    const node = this.world.site.disk.tree().get(path);
    if (node === undefined) return;
    const { versions } = this.world, first = versions.firstOf(versions.of(node));
    this.#waive(versions.of(node));
    // Its later contents count as another file's if fsck has made the inode anew since.
    this.#settle((owed) => versions.firstOf(owed.version) === first);
  }

  /** After `restore --all`. Returns the files that count as deleted, for a restore by name. */
  checkRestored(): Owed[] {
    const { world } = this, byName: Owed[] = [];
    this.check();
    for (const owed of this.#owed.splice(0)) {
      const { path, version, unnoticedAt } = owed;
      const others = world.files().map(([, node]) => world.versions.of(node))
        .filter(({ file }) => file === version.file);
      if (others.some(({ time }) => time > version.time)) continue;
      const isDeleted = unnoticedAt !== null && world.hasPointSince(unnoticedAt);
      if (!isDeleted && this.#leftBehind.has(version)) {
        world.count("excused: saved and moved", path);
      } else assert.ok(isDeleted, `restore --all has not brought back ${path}`);
      if (others.length === 0) byName.push(owed);
    }
    return byName;
  }

  #settle(isSettled: (owed: Owed) => boolean): void {
    this.#owed = this.#owed.filter((owed) => !isSettled(owed));
  }

  /**
   * An online file whose copies have rotted unseen is not safe: it may be released at any time. Nor is one
   * whose own pack has rotted unseen on tape: no cartridge is loaded before a surplus pack goes.
   */
  #safeNow(): Set<Version> {
    const { world } = this, [real, seeming] = [world.holdings(), world.seemingHoldings()];
    const safe = new Set<Version>(),
      cheap = world.unseen.rot.size > 0 ? world.cheapHoldings() : real;
    this.#scattered.clear();
    for (const [, node] of world.files()) {
      const version = world.versions.of(node);
      if (real.has(version) && !real.canStage(node, version) && cheap.canStage(node, version)) {
        world.count("excused: rot on tape");
      } else if (real.isScattered(node, version)) {
        this.#scattered.set(version, real);
      } else if (real.has(version)) safe.add(version);
      else if (world.versions.isWholeOnline(node)) {
        // Without a stamp it cannot be released, whatever the targets seem to have.
        if (currentStamp(node) === null || !seeming.has(version)) safe.add(version);
      }
    }
    return safe;
  }
}
