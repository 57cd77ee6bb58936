/**
 * Decides whether one directory lets in people whom another keeps out. Many files are private only
 * because a directory above them is closed, so `import`, `restore` and `export` ask this before they
 * put files into a directory.
 *
 * A *line* holds the rights of a directory, preceded by those of its ancestors.
 *
 * Invariants:
 * - No answer depends on who is in which group, since that changes and differs between hosts.
 * - An owner can always enter her directory, because she can change its mode.
 * - A doubt counts as exposure.
 */

import { encodeAcl, parseAcl } from "../../../format/acl.ts";
import { ROOT_INO } from "../../../format/constants.ts";
import type { InodeInfo, Volume } from "../../../fs/live/volume.ts";
import { ACCESS_ACL } from "../catalog/record.ts";
import { describeOne } from "./inodes.ts";
import { grantsOf, READ, type Rights, rightsOf, SEARCH, type WithRights } from "./rights.ts";

export type Line = readonly Rights[];

/** The lines of the directories of this host that hold a command's source and its destination. */
export interface Surroundings {
  readonly source: Line;
  readonly destination: Line;
}

/** The groups that let one user pass or keep her out, and what happens if she is in none. */
interface Passage {
  readonly granting: ReadonlySet<number>;
  readonly denying: ReadonlySet<number>;
  readonly others: boolean;
}

const NONE: ReadonlySet<number> = new Set();
/** Stands for every user whom no directory names. */
const ANYBODY = -1;
const WRITE = 2, SET_ID = 0o6000;

/** One permission of one inode. */
class Gate {
  readonly named: ReadonlyMap<number, boolean>;
  readonly #usual: Passage;

  constructor(readonly rights: Rights, bit: number) {
    const { users, groups, others } = grantsOf(rights, bit);
    const those = (grants: boolean) =>
      new Set(groups.keys().filter((g) => groups.get(g) === grants));
    this.named = new Map(users).set(rights.uid, true);
    this.#usual = { granting: those(true), denying: those(false), others };
  }

  passageOf(uid: number): Passage {
    const others = this.named.get(uid);
    return others === undefined ? this.#usual : { granting: NONE, denying: NONE, others };
  }
}

const isFree = ({ others, denying }: Passage): boolean => others && denying.size === 0;

/** Whether whoever passes `a` also passes `b`, whatever her groups. */
const implies = (a: Passage, b: Passage): boolean =>
  a.granting.isSubsetOf(b.granting) && (!a.others || b.others && b.denying.isSubsetOf(a.denying));

const gatesOf = (line: Line, lastBit: number): Gate[] =>
  line.map((rights, i) => new Gate(rights, i === line.length - 1 ? lastBit : SEARCH));

export const isOpenToAll = ({ mode, acl }: Rights): boolean => (mode & 0o55) === 0o55 && acl === "";

/** Whether `gate` keeps out somebody who passes all of `ours`, other than root and `trusted`. */
function isLost(gate: Gate, ours: readonly Gate[], trusted: readonly number[]): boolean {
  const uids = new Set([ANYBODY, ...[gate, ...ours].flatMap(({ named }) => [...named.keys()])]);
  return uids.difference(new Set([0, ...trusted])).values().some((uid) => {
    const wanted = gate.passageOf(uid);
    return !isFree(wanted) && !ours.some((own) => implies(own.passageOf(uid), wanted));
  });
}

/**
 * Returns a directory of `source` that keeps out somebody who can search or list the last directory
 * of `destination`, or null if there is none. Root and the users in `trusted` do not count.
 */
export function barrierLost(source: Line, destination: Line, trusted: readonly number[]) {
  if (source.every(isOpenToAll)) return null;
  for (const lastBit of [SEARCH, READ]) {
    const ours = gatesOf(destination, lastBit);
    const lost = gatesOf(source, lastBit).find((gate) => isLost(gate, ours, trusted));
    if (lost !== undefined) return lost.rights;
  }
  return null;
}

/**
 * Whether `copy` has a set-id bit that the file `original` lacks, or lets somebody read or write whom
 * `original` does not. Root and the user `trusted` do not count.
 */
export function isWider(copy: Rights, original: Rights, trusted: number): boolean {
  if ((["mode", "uid", "gid", "acl"] as const).every((key) => copy[key] === original[key])) {
    return false;
  }
  return (copy.mode & ~original.mode & SET_ID) !== 0 ||
    [READ, WRITE].some((bit) => isLost(new Gate(original, bit), [new Gate(copy, bit)], [trusted]));
}

/** Works like `barrierLost`, and trusts the user whose directory held the files. */
export const exposureOf = (source: Line, destination: Line, ...trusted: number[]): Rights | null =>
  source.length === 0 ? null : barrierLost(source, destination, [source.at(-1)!.uid, ...trusted]);

/** Returns the inode itself, then closed to others unless it has an ACL, then to its group too. */
function closings<T extends WithRights>(inode: T): T[] {
  const { mode } = inode, xattrs = [...inode.xattrs].filter(([name]) => name !== ACCESS_ACL);
  const toGroup = rightsOf(inode).acl ? [] : [{ ...inode, mode: mode & ~0o7 }];
  return [inode, ...toGroup, { ...inode, mode: mode & ~0o77, xattrs }];
}

/**
 * Returns the fields for a new directory below `above` that exposes nothing of `source`: `dir`
 * itself if possible, and else `dir` closed to others, to its group too, or to all but root.
 */
export function narrowed<T extends WithRights>(dir: T, source: Line, above: Line): T {
  const choices = closings(dir);
  return choices.find((one) => exposureOf(source, [...above, rightsOf(one)]) === null) ??
    { ...choices.at(-1)!, uid: 0 };
}

/**
 * Works like `narrowed`, for reading a file. `source` ends with a file's rights. The owner and her
 * permissions never change.
 */
export function narrowedFile<T extends WithRights>(file: T, source: Line, above: Line): T {
  const gates = gatesOf(source, READ), trusted = [file.uid, source.at(-1)!.uid];
  const choices = closings(file);
  return choices.find((one) => {
    const ours = gatesOf([...above, rightsOf(one)], READ);
    return !gates.some((gate) => isLost(gate, ours, trusted));
  }) ?? choices.at(-1)!;
}

/** Returns the rights of a directory that lets in those who can read the file, such as a tar file. */
export function asDirectory({ mode, uid, gid, acl }: Rights): Rights {
  const entering = (bits: number) => bits & 0o444 | (bits & 0o444) >> 2;
  const entries = parseAcl(Uint8Array.fromHex(acl))?.map((e) => ({ ...e, perm: entering(e.perm) }));
  return { mode: entering(mode), uid, gid, acl: entries ? encodeAcl(entries).toHex() : "" };
}

/** Reads the line of a directory of the volume, without the inodes for which `counts` is false. */
export async function lineOf(
  volume: Volume,
  dir: InodeInfo,
  counts: (dir: InodeInfo) => boolean = () => true,
): Promise<Rights[]> {
  const line = new Map([[dir.ino, dir]]);
  for (let at = dir; at.ino !== ROOT_INO && at.links[0] && !line.has(at.links[0].parent);) {
    at = await describeOne(volume, at.links[0].parent);
    line.set(at.ino, at);
  }
  return [...line.values()].filter(counts).map(rightsOf).reverse();
}

export const rightsText = ({ uid, gid, mode, acl }: Rights): string =>
  `owner ${uid}:${gid}, mode ${(mode & 0o777).toString(8).padStart(3, "0")}${acl && ", an ACL"}`;

/** Says why an existing directory is refused. `barrier` is the result of `exposureOf`. */
export const exposureText = (barrier: Rights, what: "imported" | "restored" | "exported"): string =>
  `it lets in more people than could reach these files before (${rightsText(barrier)}), ` +
  `so nothing below it was ${what}: close it as far, or ${
    what === "imported" ? "import into" : "give --to"
  } a new directory`;
