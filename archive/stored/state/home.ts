/**
 * `.archive` in the volume's root, where the archive keeps what it knows: as hidden attributes of
 * empty files, which the volume commits with everything else and only root can set.
 *
 * Invariant: these files are under retention, so that `rm -r` and `rsync --delete` leave them.
 */

import { HOME_NAME, ROOT_ONLY_XATTR, STATE_NAME } from "../../../format/archive_names.ts";
import { ROOT_INO } from "../../../format/constants.ts";
import { EINVAL, EPERM } from "../../../format/errno.ts";
import { S_IFDIR, S_IFREG } from "../../../format/linux.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Link, Volume } from "../../../fs/live/volume.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import { NotUnderstoodError } from "../../base/errors.ts";
import { NEWEST_FORMAT } from "../../base/format.ts";
import type { Policy } from "../../base/policy/policy.ts";
import type { HomeValues } from "./home_values.ts";
import { changeOne, describeOne, ensure, isDirectory, unlessRetained } from "./inodes.ts";

/** Of the names of all attributes of ours that have no other tag. */
export const PREFIX = "scoutfs.hide.archive.";
export const PRIVATE_DIRECTORY = S_IFDIR | 0o700;
const HOME: Link = { parent: ROOT_INO, name: HOME_NAME };

/** A volume that has an archive. */
export interface Archive extends ArchiveEnv {
  readonly id: string;
  readonly home: Home;
}

export const isInHome = (path: string): boolean => `${path}/`.startsWith(`${HOME_NAME}/`);

export async function ensureRecordFile(volume: Volume, link: Link): Promise<number> {
  const ino = await ensure(volume, link, S_IFREG | 0o600);
  if (!(await describeOne(volume, ino)).retention) {
    await volume.setFields(ino, { retention: true }).catch(unlessRetained(volume, ino));
  }
  return ino;
}

/** Values as JSON, by the keys of home_values.ts. */
export class Home {
  readonly #drainsBefore = new WeakMap<Policy, ReadonlySet<string>>();

  private constructor(
    private readonly volume: Volume,
    readonly ino: number,
    readonly stateIno: number,
  ) {}

  static async find(volume: Volume): Promise<Home | null> {
    const ino = await volume.lookup(HOME);
    if (ino === null) return null;
    await requirePrivate(volume, ino);
    const state = await volume.lookup({ parent: ino, name: STATE_NAME });
    return state === null ? null : new Home(volume, ino, state);
  }

  static async make(volume: Volume): Promise<Home> {
    if (volume.formatVersion < 2) {
      throw new FsError(EINVAL, "archiving needs format version 2: see change-format-version");
    }
    const ino = await ensure(volume, HOME, PRIVATE_DIRECTORY);
    await requirePrivate(volume, ino);
    return new Home(volume, ino, await ensureRecordFile(volume, { parent: ino, name: STATE_NAME }));
  }

  /** Null unless the directory was renamed, which mounts of other versions allow to users too. */
  async misplacement(): Promise<string | null> {
    const [link] = (await describeOne(this.volume, this.ino)).links;
    if (link?.parent === HOME.parent && link.name === HOME.name) return null;
    return `the archive's directory was renamed to ${link?.name}: move it back to ${HOME_NAME} in ` +
      "the volume's root, or no agent can start";
  }

  /** Fails if the volume takes no change now. Ask before storing what only a record would find. */
  requireWritable(): Promise<void> {
    return this.set("probe", 0);
  }

  /** The archive's format. It rises only after every target has a label of the new one. */
  async format(): Promise<number> {
    const format = await this.get("format") ?? 1;
    if (format <= NEWEST_FORMAT) return format;
    throw new NotUnderstoodError(`the archive has format ${format}: it needs a newer scoutfs`);
  }

  /** Never takes it back. */
  async raiseFormat(format: number): Promise<void> {
    if (format > await this.format()) await this.set("format", format);
  }

  /** Read anew each time: other processes change it. */
  async get<K extends keyof HomeValues>(key: K): Promise<HomeValues[K] | null> {
    const name = PREFIX + key;
    const text = (await describeOne(this.volume, this.stateIno, name)).xattrs.get(name);
    return text === undefined ? null : JSON.parse(text);
  }

  /** By name, in the order given; without the targets that this volume has not labelled. */
  async targetIds(names: Iterable<string>): Promise<Map<string, string>> {
    const { xattrs } = await describeOne(this.volume, this.stateIno), ids = new Map();
    for (const name of names) {
      const id = JSON.parse(xattrs.get(`${PREFIX}target.${name}`) ?? "null");
      if (id !== null) ids.set(name, id);
    }
    return ids;
  }

  /** The drains that had ended at the first call with this reading of the configuration. */
  async drainsBefore(policy: Policy): Promise<ReadonlySet<string>> {
    const known = this.#drainsBefore.get(policy);
    if (known !== undefined) return known;
    const fences = (await describeOne(this.volume, this.stateIno)).xattrs.entries()
      .filter(([name]) => name.startsWith(`${PREFIX}drained.`));
    return this.#drainsBefore.getOrInsert(policy, new Set(fences.map(([, id]) => JSON.parse(id))));
  }

  /** Durable with the volume's next commit, never before earlier changes on this node. */
  set<K extends keyof HomeValues>(key: K, value: HomeValues[K]): Promise<void> {
    const set = [[PREFIX + key, JSON.stringify(value)]] as const;
    return changeOne(this.volume, { ino: this.stateIno, set });
  }
}

/**
 * Keeps the raw calls that release and stage to root, or opens them to whoever may write a file.
 * `isNew`: the volume is just getting its archive. Otherwise only the configuration changes anything.
 */
export async function setRootOnly({ volume, policy }: ArchiveEnv, isNew: boolean): Promise<void> {
  if (policy.rootOnly === undefined && !isNew) return;
  const change = policy.rootOnly ?? true
    ? { set: [[ROOT_ONLY_XATTR, ""]] as const }
    : { remove: [ROOT_ONLY_XATTR] };
  await changeOne(volume, { ino: ROOT_INO, ...change });
}

/** Where users may write to the root, one of them could have made the directory. */
async function requirePrivate(volume: Volume, ino: number): Promise<void> {
  const info = await describeOne(volume, ino);
  if (isDirectory(info) && info.uid === 0 && (info.mode & 0o022) === 0) return;
  // After `chmod -R` or `chown -R` it is known by the id, which no user can set.
  const state = isDirectory(info) ? await volume.lookup({ parent: ino, name: STATE_NAME }) : null;
  if (state !== null && (await describeOne(volume, state)).xattrs.has(`${PREFIX}id`)) {
    return await volume.setFields(ino, { owner: { uid: 0, gid: 0 }, mode: 0o700 });
  }
  throw new FsError(EPERM, `${HOME_NAME} in the volume's root is not the archive's: rename it`);
}

export async function openArchive(env: ArchiveEnv): Promise<Archive> {
  const home = await Home.find(env.volume), id = await home?.get("id") ?? null;
  if (home !== null && id !== null) {
    await home.drainsBefore(env.policy);
    return { ...env, id, home };
  }
  throw new FsError(
    EINVAL,
    "this volume has no archive: run `scoutfs archive init`, or `adopt`. " +
      `If ${HOME_NAME} was renamed, rename it back`,
  );
}
