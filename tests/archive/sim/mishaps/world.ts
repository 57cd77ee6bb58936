/** What the parts of a life with mishaps share. */

import { isFile } from "../../../../archive/stored/state/inodes.ts";
import { type ModelDisk, type Node, offlineBlocks } from "../../model/disk.ts";
import { rule, Site } from "../../model/site.ts";
import type { ModelPlace } from "../../model/target.ts";
import { headIn, piecesInPoints } from "../audit.ts";
import { Holdings } from "./holdings.ts";
import { checkRelease } from "./releases.ts";
import { Source } from "./source.ts";
import { filesOf, Versions } from "./versions.ts";

export const MINUTE_MS = 60_000, HOUR_MS = 60 * MINUTE_MS;

/** What no cheap look can know. `status` is excused for it until the next `verify`. */
export const noneUnseen = () => ({
  /** Packs that have rotted in their middle, with the bytes that they had. */
  rot: new Map<Uint8Array, Uint8Array>(),
  /** Inodes that have lost a stamp, as they were before. Any change makes an inode another object. */
  lostStamps: new Map<Node, Node>(),
});

export class World {
  readonly site: Site;
  readonly versions = new Versions();
  readonly source: Source;
  unseen = noneUnseen();
  /** The two targets in use. */
  names = ["a", "b"];
  /** The earlier paths of inodes that were moved while processes ran, whose rules may still count. */
  readonly moved = new Map<number, string[]>();

  constructor(seed: number, private readonly tally: Map<string, number>) {
    const site = this.site = new Site(["a", "b"], seed);
    site.hashers = { ...site.hashers, atOnce: 1 + seed % 3 };
    site.places.a.takesDrafts = seed % 2 === 0;
    site.places.a.server.isFilesystem = seed % 2 === 0;
    site.places.b.isCold = seed % 5 === 3;
    site.places.b.isTape = seed % 5 === 4;
    site.batch = this.pick([3, 1024]);
    site.leastSleepMs = 2000;
    site.policy = {
      ...site.policy,
      settleMs: this.pick([0, 0, 3000]),
      packBytes: this.pick([32 << 10, 1 << 20]),
      chunkBytes: this.pick([4 << 10, 8 << 10]),
      catalog: { ...site.policy.catalog, everyMs: 5000, keepMs: 2 * HOUR_MS },
      reclaim: { ...site.policy.reclaim, graceMs: HOUR_MS / 2 },
      audit: {
        ...site.policy.audit,
        everyMs: this.pick([MINUTE_MS, 2 * HOUR_MS]),
        cheapInodes: this.pick([0, 10_000]),
      },
      rules: [rule("solo/", ["b"]), rule("", ["a", "b"])],
    };
    this.source = new Source(this);
    this.mount(site.disk);
  }

  /** From now on this is the volume, and each of its commits is checked. */
  mount(disk: ModelDisk): void {
    this.site.disk = disk;
    disk.onCommit = (changed) => {
      const isUsers = ({ links: [{ parent, name }] }: Node): boolean =>
        parent === 1 ? name !== ".archive" : isUsers(disk.get(parent));
      for (const node of changed.filter((node) => isFile(node) && isUsers(node))) {
        const before = disk.committed(node.ino);
        const isNew = before === undefined || before.links[0].name !== node.links[0].name;
        if (isNew && offlineBlocks(node) > 0) this.versions.noteRestored(node);
        this.versions.check(node);
        if (before !== undefined) checkRelease(this, before, node);
      }
    };
  }

  files(): [path: string, Node][] {
    return filesOf(this.site.disk);
  }

  /** Of all targets, or of one. */
  holdings(name?: string): Holdings {
    return new Holdings(this.#places(name));
  }

  /** As they seem to whoever reads no pack. */
  seemingHoldings(name?: string): Holdings {
    return new Holdings(this.#places(name), this.unseen.rot);
  }

  /** As they seem to whoever loads no cartridge. */
  cheapHoldings(): Holdings {
    const tapes = this.#places().filter(({ isTape }) => isTape);
    const onTape = new Set(tapes.flatMap(({ objects }) => [...objects.values()]));
    return new Holdings(
      this.#places(),
      new Map(this.unseen.rot.entries().filter(([pack]) => onTape.has(pack))),
    );
  }

  /** Whether the restore points of now lead to all chunks of a scattered file that `holdings` has. */
  canGather(holdings: Holdings, node: Node): boolean {
    return holdings.canGather(
      node,
      this.versions.of(node),
      piecesInPoints(this.#places(), node.ino),
    );
  }

  #places(name?: string): ModelPlace[] {
    return name === undefined ? Object.values(this.site.places) : [this.site.places[name]];
  }

  /** The targets that the rules ask for. */
  targetsOf(path: string): readonly string[] {
    return this.site.policy.rules[path.startsWith("solo/") ? 0 : 1].copies;
  }

  setRules(solo: string[]): void {
    const { site, names } = this, catalog = { ...site.policy.catalog, targets: names };
    site.policy = { ...site.policy, catalog, rules: [rule("solo/", solo), rule("", names)] };
  }

  /** Call it while no process runs. */
  rest(): void {
    this.moved.clear();
    this.thaw();
  }

  /** Thaws that were ordered end. Returns whether there were any. */
  thaw(): boolean {
    const ordered = this.#places().filter(({ thawed }) => [...thawed.values()].includes(false));
    for (const { thawed } of ordered) for (const key of thawed.keys()) thawed.set(key, true);
    return ordered.length > 0;
  }

  /** Whether some target has a point that was begun after that time. */
  hasPointSince(time: number): boolean {
    return Object.values(this.site.places).some(({ objects }) =>
      objects.entries().some(([key, bytes]) =>
        /^catalog\/points\/\d+$/.test(key) && headIn(bytes)!.time > time
      )
    );
  }

  pick<T>(all: readonly T[]): T {
    return all[this.site.random.below(all.length)];
  }

  /** For the tally, and for the log that a failed life prints. */
  count(event: string, detail = ""): void {
    this.tally.set(event, (this.tally.get(event) ?? 0) + 1);
    this.note(`${event} ${detail}`);
  }

  note(line: string): void {
    this.site.log.push(`== ${this.site.now} ${line}`);
  }
}
