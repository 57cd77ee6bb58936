/**
 * What users do to files. Each change is made by system calls in the volume, and in the oracle.
 *
 * Invariant: the tree stays within `MAX_PATHS` and about `MAX_BYTES`, however long a campaign runs.
 */

import { bounded } from "../../helpers/installation.ts";
import { type Inode, isWithin } from "./oracle.ts";
import { PACK_BYTES, type World } from "./world.ts";

const MAX_PATHS = 40, MAX_BYTES = 10 << 20, BLOCK = 4096;
/** So few that names are used again, for other files and other types. */
const NAMES = ["a", "b", "c", "d", "e", "f", "two words", "größe", "-dash", "long".repeat(40)];
const MAX_DEPTH = 3;

const newInode = (type: Inode["type"], mode: number): Inode => (
  { type, mode, owner: 0, bytes: new Uint8Array(), mtime: 0 }
);

/** A path that nothing has, in some directory outside `avoided`. */
function freePath({ oracle, dice }: World, avoided?: string): string {
  const parents = oracle.paths("directory").filter((path) =>
    path.split("/").length < MAX_DEPTH && (avoided === undefined || !isWithin(path, avoided))
  );
  const prefix = dice.pick(["", ...parents.map((path) => `${path}/`)]);
  let path = prefix + dice.pick(NAMES);
  while (oracle.inodes.has(path)) path += dice.below(10);
  return path;
}

function resize(inode: Inode, size: number): void {
  const bytes = new Uint8Array(size);
  bytes.set(inode.bytes.subarray(0, size));
  inode.bytes = bytes;
}

/** The oracle cannot know the time that the kernel gave a change, so it sets one. */
async function touch(world: World, path: string): Promise<void> {
  // Whole quarters of a second survive the runtime's floating point.
  const mtime = world.oracle.at(path).mtime = 1e12 + world.dice.below(1e9) * 250;
  await Deno.utime(world.pathOf(path), new Date(), new Date(mtime));
}

async function write(world: World, path: string, offset: number, length: number): Promise<void> {
  world.note(`write ${length} bytes at ${offset} of ${path}`);
  const inode = world.oracle.at(path), bytes = world.dice.bytes(length);
  {
    using file = await Deno.open(world.pathOf(path), { write: true });
    await file.seek(offset, Deno.SeekMode.Start);
    for (let done = 0; done < length;) done += await file.write(bytes.subarray(done));
  }
  if (length > 0) resize(inode, Math.max(inode.bytes.length, offset + length));
  inode.bytes.set(bytes, length > 0 ? offset : 0);
  await touch(world, path);
}

async function truncate(world: World, path: string, size: number): Promise<void> {
  world.note(`truncate ${path} to ${size}`);
  await Deno.truncate(world.pathOf(path), size);
  resize(world.oracle.at(path), size);
  await touch(world, path);
}

/** Returns its path. */
export async function createFile(world: World, size: number): Promise<string> {
  const path = freePath(world);
  await Deno.writeFile(world.pathOf(path), new Uint8Array(), { createNew: true, mode: 0o644 });
  world.oracle.inodes.set(path, newInode("file", 0o644));
  await write(world, path, 0, size);
  return path;
}

export async function remove(world: World, path: string): Promise<void> {
  world.note(`remove ${path}`);
  await Deno.remove(world.pathOf(path), { recursive: true });
  world.oracle.remove(path);
}

async function rename(world: World, from: string, to: string): Promise<void> {
  world.note(`rename ${from} to ${to}`);
  await Deno.rename(world.pathOf(from), world.pathOf(to));
  world.oracle.rename(from, to);
}

export async function link(world: World, path: string): Promise<void> {
  const name = freePath(world);
  world.note(`link ${path} as ${name}`);
  await Deno.link(world.pathOf(path), world.pathOf(name));
  world.oracle.inodes.set(name, world.oracle.at(path));
}

/** Overwrites, appends, leaves a hole or truncates, at a block's edge or not. */
export async function changePart(world: World, path: string): Promise<void> {
  const { dice } = world, size = world.oracle.at(path).bytes.length;
  const aligned = (bytes: number) => dice.oneIn(2) ? bytes - bytes % BLOCK : bytes;
  const [inside, length] = [aligned(dice.below(size + 1)), aligned(dice.below(5 * BLOCK)) || 1];
  await dice.pick([
    () => write(world, path, inside, length),
    () => write(world, path, inside, length),
    () => write(world, path, size, length),
    () => write(world, path, size + dice.below(50 * BLOCK), length),
    () => truncate(world, path, inside),
    () => truncate(world, path, size + length),
  ])();
}

export const someFile = async (world: World): Promise<string> =>
  world.oracle.paths("file").length > 0
    ? world.dice.pick(world.oracle.paths("file"))
    : await createFile(world, 1000);

const CHANGES: Record<string, (world: World) => Promise<unknown>> = {
  smallFile: (world) => createFile(world, world.dice.pick([0, 1, BLOCK, world.dice.below(9000)])),
  mediumFile: (world) => createFile(world, world.dice.below(PACK_BYTES / 2)),
  fileOfSeveralPacks: (world) => createFile(world, PACK_BYTES + world.dice.below(2 * PACK_BYTES)),
  async sparseFile(world) {
    const { dice } = world, path = await createFile(world, 0);
    for (const _ of [1, 2, 3]) {
      await write(world, path, dice.below(2 * PACK_BYTES), dice.below(9000));
    }
  },
  async directory(world) {
    const path = freePath(world);
    world.note(`mkdir ${path}`);
    await Deno.mkdir(world.pathOf(path), { mode: 0o755 });
    world.oracle.inodes.set(path, newInode("directory", 0o755));
  },
  async symlink(world) {
    const path = freePath(world), target = `nowhere/${world.dice.pick(NAMES)}`;
    world.note(`symlink ${path}`);
    await Deno.symlink(target, world.pathOf(path));
    world.oracle.inodes.set(path, { ...newInode("symlink", 0o777), target });
  },
  link: async (world) => link(world, await someFile(world)),
  changePart: async (world) => changePart(world, await someFile(world)),
  async rewrite(world) {
    const path = await someFile(world), size = world.oracle.at(path).bytes.length;
    await truncate(world, path, 0);
    await write(world, path, 0, size);
  },
  async replace(world) {
    const path = await someFile(world);
    await rename(world, await createFile(world, world.dice.below(30_000)), path);
  },
  async rename(world) {
    const from = world.dice.pick([await someFile(world), ...world.oracle.paths("directory")]);
    await rename(world, from, freePath(world, from));
  },
  async changeAccess(world) {
    const { dice, oracle } = world,
      path = dice.pick([await someFile(world), ...oracle.paths("directory")]);
    const [mode, owner] = [dice.pick([0o600, 0o640, 0o755, 0o711]), dice.pick([0, 1000, 70_000])];
    world.note(`give ${path} to ${owner}, with mode ${mode.toString(8)}`);
    await Deno.chown(world.pathOf(path), owner, owner);
    await Deno.chmod(world.pathOf(path), mode);
    Object.assign(oracle.at(path), { mode, owner });
  },
  remove: async (world) => remove(world, await someFile(world)),
};

/** Some changes of offline files wait for the agent. */
export async function changeFiles(world: World, count: number): Promise<void> {
  const { dice, oracle } = world;
  for (const name of dice.shuffled(Object.keys(CHANGES)).slice(0, count)) {
    await bounded(`the change ${name}`, CHANGES[name](world));
    while (oracle.inodes.size > MAX_PATHS || oracle.bytes > MAX_BYTES) {
      await bounded("a removal", remove(world, dice.pick(oracle.paths())));
    }
  }
}
