/**
 * Decides where each npm package goes in the `node_modules` folder of a copy of the program.
 *
 * Invariant: every import finds the version that the lock file names. A package goes to the top
 * level unless another version of it is there. It then goes below the package that needs it.
 */

import { EIO } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";

/**
 * The part of `deno.lock` that lists npm packages. A key is NAME@VERSION, and may end in _PEERS.
 */
export interface Lock {
  readonly npm: Readonly<Record<string, LockedPackage>>;
}

/**
 * A package in the lock file. It names a dependency without a version if the lock file has only one
 * version of that dependency.
 */
interface LockedPackage {
  readonly dependencies?: readonly string[];
  readonly optionalDependencies?: readonly string[];
}

export interface PlacedPackage {
  readonly name: string;
  readonly version: string;
  /** The path below `node_modules`. */
  readonly folder: string;
  readonly isOptional: boolean;
}

interface Import {
  readonly wanted: string;
  readonly isOptional: boolean;
  /** The paths to which the runtime appends the package's name to find it, nearest first. */
  readonly searched: readonly string[];
}

function findInLock(lock: Lock, wanted: string): LockedPackage & { name: string; version: string } {
  const key = Object.keys(lock.npm).find((key) =>
    key === wanted || key.startsWith(`${wanted}@`) || key.startsWith(`${wanted}_`)
  );
  if (key === undefined) throw new FsError(EIO, `${wanted}: not in deno.lock`);
  const [, name, version] = /^(@?[^@]+)@([^_]+)/.exec(key)!;
  return { ...lock.npm[key], name, version };
}

/**
 * Lists `dependencies` and all that they need. Each package comes before the packages that are
 * nested in its folder.
 */
export function layOutPackages(
  dependencies: Readonly<Record<string, string>>,
  lock: Lock,
): PlacedPackage[] {
  const placed = new Map<string, PlacedPackage>();
  const queue: Import[] = Object.entries(dependencies)
    .map(([name, version]) => ({
      wanted: `${name}@${version}`,
      isOptional: false,
      searched: [""],
    }));
  // The queue grows while we read it, so the program's own dependencies get the top level first.
  for (const { wanted, isOptional, searched } of queue) {
    const { name, version, ...needs } = findInLock(lock, wanted);
    const found = searched.map((path) => placed.get(path + name)).find(Boolean);
    if (found?.version === version) continue;
    const parents = found === undefined ? [""] : searched;
    const folder = parents[0] + name;
    placed.set(folder, { name, version, folder, isOptional });
    const below = [`${folder}/node_modules/`, ...parents];
    for (const wanted of needs.dependencies ?? []) {
      queue.push({ wanted, isOptional: false, searched: below });
    }
    for (const wanted of needs.optionalDependencies ?? []) {
      queue.push({ wanted, isOptional: true, searched: below });
    }
  }
  return [...placed.values()];
}
