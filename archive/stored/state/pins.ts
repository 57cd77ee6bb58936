/**
 * Stores pins, which keep files online, and finds the pins that cover a file. A pin is an entry of
 * the queue `PINS` on a file or directory, so it follows renames and is visible to every node. A
 * directory's pin covers each inode that has any name below that directory.
 *
 * Invariant: if a directory above an inode cannot be read, the inode's pins are unknown. The inode
 * is never treated as unpinned.
 */

import { LOCAL_PREFIX } from "../../../format/archive_names.ts";
import { ROOT_INO } from "../../../format/constants.ts";
import { EAGAIN, ENOENT, ENOSPC } from "../../../format/errno.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import type { InodeChange, InodeInfo, NewXattr } from "../../../fs/live/volume.ts";
import { expiryTime } from "./clock.ts";
import type { Archive } from "./home.ts";
import { changeAll, isUnlinked } from "./inodes.ts";
import { FOREVER, HELD, PINS, REPINNED, START } from "./queues.ts";
import { holdEndOf, holdLookup } from "./requests.ts";

/** The attribute that holds the id of an inode's pin. The entry in `PINS` cannot have a value. */
const PIN_ID = `${LOCAL_PREFIX}pin`,
  /** The attribute that lists the pins for which an inode in `HELD` has been handled. */
  HELD_FOR = `${LOCAL_PREFIX}held`;

export interface Pin {
  /** The file or directory on which the pin is set. */
  readonly ino: number;
  /** A random id, which changes each time that the inode is pinned. */
  readonly id: string;
  /** When the pin ends, in milliseconds since 1970, or `FOREVER`. */
  readonly until: number;
  /** Set if this is not a real pin, but the hold of the stage request whose id is `id`. */
  readonly isHold?: true;
}

/** Returns the pins that are set on the inode itself, including expired pins. */
export const pinsOn = (info: InodeInfo): Pin[] =>
  PINS.entriesOf(info).map((name) => (
    { ino: info.ino, id: info.xattrs.get(PIN_ID) ?? `${info.ino}`, until: PINS.placeOf(name) }
  ));

export const longestOf = (pins: readonly Pin[]): Pin | undefined =>
  pins.toSorted((a, b) => b.until - a.until).at(0);

/** Returns the change that pins the inode, replacing any earlier pin. */
export function pinning(info: InodeInfo, id: string, until: number): InodeChange {
  const [name] = PINS.entry(until);
  return {
    ino: info.ino,
    set: [[PIN_ID, id], [name, ""]],
    remove: PINS.entriesOf(info).filter((other) => other !== name),
  };
}

/**
 * Returns the attributes for a new inode that replaces `old`. They are `xattrs`, but with the pin
 * of `old` instead of any pin of their own.
 */
export const withPinOf = (old: InodeInfo, xattrs: readonly NewXattr[]): NewXattr[] => [
  ...xattrs.filter(([name]) => !PINS.isEntry(name)),
  ...PINS.entriesOf(old).map((name) => [name, ""] as const),
];

export const unpinning = (info: InodeInfo): InodeChange => (
  { ino: info.ino, remove: [...PINS.entriesOf(info), PIN_ID] }
);

/**
 * Applies changes that set or remove pins, and queues the inodes in `REPINNED`. The keeper needs
 * that queue because its walk of meta_seq misses a directory that keeps changing. If the metadata
 * device is full, the inodes are not queued, so that removing a pin still works.
 */
export async function changePins({ volume, random }: Archive, changes: readonly InodeChange[]) {
  await changeAll(volume, changes);
  const set = [REPINNED.entry(random.u32())];
  await changeAll(volume, changes.map(({ ino }) => ({ ino, set }))).catch(nullFor(ENOSPC));
  await volume.sync();
}

/**
 * Returns the attributes that put an inode into the queue `HELD`. `words` are the ids of the pins
 * that need no further work on the inode. For a directory, they begin with the inode number of its
 * parent (stage/pinned.ts).
 */
export const heldEntries = (words: readonly string[]) =>
  [HELD.entry(0), [HELD_FOR, words.join(" ")]] as const;

/** The names of the attributes of `heldEntries`, in the order in which they are removed. */
export const HELD_NAMES = [HELD_FOR, HELD.entry(0)[0]];

/**
 * Returns the `words` that were passed to `heldEntries`, joined by spaces. Returns undefined if the
 * inode is not in the queue `HELD`.
 */
export const heldFor = (info: InodeInfo): string | undefined =>
  HELD.has(info) ? info.xattrs.get(HELD_FOR) ?? "" : undefined;

export const hasPins = async ({ volume }: Archive): Promise<boolean> =>
  (await PINS.head(volume, FOREVER, START)).length > 0;

/** A directory, followed by its ancestors up to the root. */
type Ancestry = InodeInfo[];

/** Finds the pins that cover a batch of inodes. It reads each directory above them only once. */
export class Coverage {
  readonly #dirs = new Map<number, InodeInfo | FsError>();
  readonly #pinsOfDirs = new Map<number, readonly Pin[] | FsError>();
  #now: number;

  private constructor(private readonly archive: Archive) {
    this.#now = archive.clock.now();
  }

  /** Reads all directories above `infos`, with one call for each level. */
  static async of(archive: Archive, infos: readonly InodeInfo[]): Promise<Coverage> {
    const coverage = new Coverage(archive), dirs = coverage.#dirs;
    for (let level = infos; level.length > 0;) {
      const parents = new Set(level.flatMap(({ links }) => links.map(({ parent }) => parent)));
      const inos = [...parents].filter((ino) => !dirs.has(ino));
      const found = inos.length === 0 ? [] : await archive.volume.describe(inos);
      found.forEach((dir, i) => dirs.set(inos[i], dir));
      level = found.filter((dir): dir is InodeInfo => !(dir instanceof FsError));
    }
    const hasEnded = (info: InodeInfo) => pinsOn(info).some(({ until }) => until <= coverage.#now);
    if (infos.some(hasEnded) || coverage.directories.some(hasEnded)) {
      coverage.#now = await expiryTime(archive);
    }
    return coverage;
  }

  /** The directories above the inodes, except those that could not be read. */
  get directories(): InodeInfo[] {
    return [...this.#dirs.values()].filter((dir): dir is InodeInfo => !(dir instanceof FsError));
  }

  /**
   * Returns the unexpired pins on the inode and its ancestors, or the error if they are unknown.
   */
  pinsOver(info: InodeInfo): readonly Pin[] | FsError {
    // No pin applies to `.archive`, nor to an unlinked file, which nobody could unpin.
    if (info.ino === this.archive.home.ino || isUnlinked(info)) return [];
    const pins = new Map(this.#inForce(info).map((pin) => [pin.id, pin]));
    for (const { parent } of info.links) {
      const above = this.#pinsOfDirs.get(parent) ?? this.#pinsFrom(parent);
      this.#pinsOfDirs.set(parent, above);
      if (above instanceof FsError) return above;
      for (const pin of above) pins.set(pin.id, pin);
    }
    return [...pins.values()];
  }

  /** Whether one of the inode's names is below one of the directories. */
  isBelow(info: InodeInfo, dirs: ReadonlySet<number>): boolean {
    return this.linesOf(info).some((line) => line.some(({ ino }) => dirs.has(ino)));
  }

  /**
   * Returns the ancestor directories of each of the inode's names. Omits a name whose ancestors
   * cannot be followed up to the root.
   */
  linesOf({ links }: InodeInfo): Ancestry[] {
    return links.map(({ parent }) => this.#lineFrom(parent)).filter((line) => Array.isArray(line));
  }

  /** Returns the path of the inode's first name, or null if that path cannot be determined. */
  pathOf(info: InodeInfo): string | null {
    if (info.links.length === 0) return info.ino === ROOT_INO ? "" : null;
    const line = this.#lineFrom(info.links[0].parent);
    if (line instanceof FsError) return null;
    return [info, ...line.slice(0, -1)].map(({ links }) => links[0].name).reverse().join("/");
  }

  /**
   * Returns the path of the inode on which `pin` is set. The pin must be one that covers `info`.
   */
  pathOfPin(pin: Pin, info: InodeInfo): string | null {
    const owner = pin.ino === info.ino ? info : this.#dirs.get(pin.ino)!;
    return owner instanceof FsError ? null : this.pathOf(owner);
  }

  #inForce(info: InodeInfo): Pin[] {
    return pinsOn(info).filter(({ until }) => until > this.#now);
  }

  #pinsFrom(dir: number): Pin[] | FsError {
    const line = this.#lineFrom(dir);
    if (line instanceof FsError) return line;
    if (line.some(({ ino }) => ino === this.archive.home.ino)) return [];
    return line.flatMap((info) => this.#inForce(info));
  }

  #lineFrom(first: number): Ancestry | FsError {
    const line: Ancestry = [];
    // The directories were read at different times, so the chain can break off or form a cycle.
    for (let ino: number | undefined = first; ino !== undefined && line.length < this.#dirs.size;) {
      const dir: InodeInfo | FsError = this.#dirs.get(ino)!;
      if (dir instanceof FsError) {
        if (dir.errno === ENOENT) break;
        return new FsError(dir.errno, `the directory with inode ${ino}: ${dir.message}`);
      }
      line.push(dir);
      if (ino === ROOT_INO) return line;
      ino = dir.links.at(0)?.parent;
    }
    return new FsError(EAGAIN, "its directory is being moved");
  }
}

/**
 * Returns a function that gives the pins which cover an inode of `infos`. Unlike
 * `Coverage.pinsOver`, it also reports the holds of stage requests, as pins. On a volume without
 * pins or holds, this costs one call.
 */
export async function pinLookup(
  archive: Archive,
  infos: readonly InodeInfo[],
): Promise<Coverage["pinsOver"]> {
  const holdersOf = await holdLookup(archive, infos);
  const coverage = infos.length > 0 && await hasPins(archive)
    ? await Coverage.of(archive, infos)
    : null;
  return (info) => {
    const pins = coverage?.pinsOver(info) ?? [], holders = holdersOf(info);
    if (pins instanceof FsError) return pins;
    if (holders instanceof FsError) return holders;
    const holds = holders.map((record): Pin => (
      { ino: info.ino, id: record.head.id, until: holdEndOf(record), isHold: true }
    ));
    return [...pins, ...holds];
  };
}
