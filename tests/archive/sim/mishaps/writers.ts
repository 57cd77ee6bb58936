/** Users who make, change, read, save, move and delete files. Only a save gives a name twice. */

import { FsError } from "../../../../fs/io/errors.ts";
import { type Node, offlineBlocks } from "../../model/disk.ts";
import type { Claims } from "./claims.ts";
import type { World } from "./world.ts";

const DIRS = ["", "d/", "solo/"];
/** An inode that fsck makes anew keeps its size only if that is a multiple of a block. */
const SIZES = [100, 4096, 4096, 5000, 8192, 40_000];
const MOST_FILES = 10;

export class Writers {
  #names = 0;

  constructor(private readonly world: World, private readonly claims: Claims) {}

  /** One call, which may fail as real ones do. */
  act(): void {
    const { world } = this, { site } = world, files = world.files();
    site.now++;
    try {
      if (site.random.below(MOST_FILES) >= files.length) this.#create();
      else this.#use(...world.pick(files));
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
    }
  }

  #newPath(): string {
    return `${this.world.pick(DIRS)}f${this.#names++}`;
  }

  #create(): void {
    const { world } = this, { site, site: { disk } } = world, path = this.#newPath();
    const bytes = site.bytes(world.pick(SIZES));
    disk.requireRoom(bytes.length);
    const ino = disk.put(path, bytes);
    this.claims.wrote(world.versions.add(disk, ino, null));
    world.note(`made ${path}, inode ${ino}`);
  }

  #use(path: string, node: Node): void {
    const { world } = this, { disk, random } = world.site;
    if (random.oneIn(4)) {
      disk.remove(disk.at(path));
      this.claims.deleted(world.versions.of(node));
      world.note(`deleted ${path}`);
    } else if (random.oneIn(5)) {
      const to = this.#newPath();
      disk.rename(disk.at(path), disk.at(to));
      world.moved.set(node.ino, [...world.moved.get(node.ino) ?? [], path]);
      this.claims.moved(world.versions.of(node));
      world.note(`moved ${path} to ${to}`);
    } else if (random.below(4) === 0) this.#save(path, node);
    else if (offlineBlocks(node) > 0) disk.waiting.add(node.ino);
    else this.#write(path, node);
  }

  /** As editors do. */
  #save(path: string, node: Node): void {
    const { world } = this, { site, site: { disk } } = world, previous = world.versions.of(node);
    const bytes = site.bytes(world.pick(SIZES));
    disk.requireRoom(bytes.length);
    disk.requireNewInode();
    disk.remove(disk.at(path));
    const ino = disk.put(path, bytes);
    this.claims.wrote(world.versions.add(disk, ino, previous, true));
    world.count("saves by rename", `${path}, inode ${ino}`);
  }

  /** Mostly in place, so that versions of one size follow each other. */
  #write(path: string, node: Node): void {
    const { world } = this, { site, site: { disk } } = world, previous = world.versions.of(node);
    if (site.random.oneIn(4)) disk.write(node.ino, node.size, site.bytes(world.pick(SIZES)));
    else disk.write(node.ino, 0, site.bytes(100));
    this.claims.wrote(world.versions.add(disk, node.ino, previous));
    world.note(`wrote ${path}`);
  }
}
