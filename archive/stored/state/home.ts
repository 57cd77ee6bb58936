/**
 * Opens the archive's *home*: the directory `.archive` in the volume's root, in which the archive
 * stores its state. Most of the state consists of hidden attributes of empty files. The volume
 * commits these attributes together with all other changes, and only root can set them.
 *
 * Invariant: the state file and the records are under retention, so `rm -r` and `rsync --delete`
 * cannot remove them.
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
import type { HomeValues } from "./home_values.ts";
import { changeOne, describeOne, ensure, isDirectory, unlessRetained } from "./inodes.ts";

/** The prefix of the archive's attributes, except those with an `indx`, `srch` or `totl` tag. */
export const PREFIX = "scoutfs.hide.archive.";
export const PRIVATE_DIRECTORY = S_IFDIR | 0o700;
const RECORD_FILE = S_IFREG | 0o600;
const HOME: Link = { parent: ROOT_INO, name: HOME_NAME };

/** The environment of a volume that has an archive, with the archive's id and home. */
export interface Archive extends ArchiveEnv {
  readonly id: string;
  readonly home: Home;
}

export const isInHome = (path: string): boolean => `${path}/`.startsWith(`${HOME_NAME}/`);

export async function ensureRecordFile(volume: Volume, link: Link): Promise<number> {
  const ino = await ensure(volume, link, RECORD_FILE);
  if (!(await describeOne(volume, ino)).retention) {
    await volume.setFields(ino, { retention: true }).catch(unlessRetained(volume, ino));
  }
  return ino;
}

/** Reads and writes the values of home_values.ts, as JSON in attributes of `.archive/state`. */
export class Home {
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
    await requireNoOtherFiles(volume, ino);
    return new Home(volume, ino, await ensureRecordFile(volume, { parent: ino, name: STATE_NAME }));
  }

  /**
   * Returns a message if `.archive` has been renamed, and otherwise null. Ordinary users can rename
   * it through a mount that runs another version of scoutfs.
   */
  async misplacement(): Promise<string | null> {
    const [link] = (await describeOne(this.volume, this.ino)).links;
    if (link?.parent === HOME.parent && link.name === HOME.name) return null;
    return `the archive's directory was renamed to ${link?.name}: move it back to ${HOME_NAME} in ` +
      "the volume's root, or no agent can start";
  }

  /**
   * Throws if the volume cannot be changed at present. Call it before storing an object on a
   * target, if nobody could find that object without a record in the volume.
   */
  requireWritable(): Promise<void> {
    return this.set("probe", 0);
  }

  /**
   * Returns the archive's format. An upgrade raises the format only after every target has a label
   * in the new format.
   */
  async format(): Promise<number> {
    const format = await this.get("format") ?? 1;
    if (format <= NEWEST_FORMAT) return format;
    throw new NotUnderstoodError(`the archive has format ${format}: it needs a newer scoutfs`);
  }

  /** Raises the archive's format to `format`, and never lowers it. */
  async raiseFormat(format: number): Promise<void> {
    if (format > await this.format()) await this.set("format", format);
  }

  /**
   * Reads a value from the volume. Nothing is cached, because other processes change the values.
   */
  async get<K extends keyof HomeValues>(key: K): Promise<HomeValues[K] | null> {
    const name = PREFIX + key;
    const text = (await describeOne(this.volume, this.stateIno, name)).xattrs.get(name);
    return text === undefined ? null : JSON.parse(text);
  }

  /** Maps the targets' names to their ids, in the order given. Omits targets with no known id. */
  async targetIds(names: Iterable<string>): Promise<Map<string, string>> {
    const { xattrs } = await describeOne(this.volume, this.stateIno), ids = new Map();
    for (const name of names) {
      const id = JSON.parse(xattrs.get(`${PREFIX}target.${name}`) ?? "null");
      if (id !== null) ids.set(name, id);
    }
    return ids;
  }

  /**
   * Sets a value. It becomes durable with the next commit, which also includes all earlier changes
   * of this node.
   */
  set<K extends keyof HomeValues>(key: K, value: HomeValues[K]): Promise<void> {
    const set = [[PREFIX + key, JSON.stringify(value)]] as const;
    return changeOne(this.volume, { ino: this.stateIno, set });
  }
}

/**
 * Restricts the release and stage ioctls to root, or opens them to anybody who may write the file.
 * A new archive (`isNew`) restricts them by default. An existing archive keeps its setting, unless
 * the configuration specifies one.
 */
export async function setRootOnly({ volume, policy }: ArchiveEnv, isNew: boolean): Promise<void> {
  if (policy.rootOnly === undefined && !isNew) return;
  const change = policy.rootOnly ?? true
    ? { set: [[ROOT_ONLY_XATTR, ""]] as const }
    : { remove: [ROOT_ONLY_XATTR] };
  await changeOne(volume, { ino: ROOT_INO, ...change });
}

/**
 * Throws unless the directory `ino` is really the archive's. If users may write to the volume's
 * root, a user could have created `.archive`.
 */
async function requirePrivate(volume: Volume, ino: number): Promise<void> {
  const info = await describeOne(volume, ino);
  if (isDirectory(info) && info.uid === 0 && (info.mode & 0o022) === 0) return;
  // `chmod -R` or `chown -R` may have changed the real directory. Recognize it by the archive's id,
  // which no user can set, and reset its owner and mode.
  const state = isDirectory(info) ? await volume.lookup({ parent: ino, name: STATE_NAME }) : null;
  if (state !== null && (await describeOne(volume, state)).xattrs.has(`${PREFIX}id`)) {
    return await volume.setFields(ino, { owner: { uid: 0, gid: 0 }, mode: 0o700 });
  }
  throw notTheArchives();
}

const notTheArchives = (): FsError =>
  new FsError(EPERM, `${HOME_NAME} in the volume's root is not the archive's: rename it`);

/**
 * Throws if the directory `ino` holds somebody's own files, which would never be copied or listed
 * again. After a repair, the archive's directory can lack its state and still have its records.
 */
async function requireNoOtherFiles(volume: Volume, ino: number): Promise<void> {
  if (await hasState(volume, ino) || await hasRecords(volume, ino)) return;
  for await (const entries of volume.list(ino)) {
    // Look again, since another process may be creating the archive at this moment.
    if (entries.length > 0 && !await hasState(volume, ino)) throw notTheArchives();
  }
}

/** Whether the directory has the archive's state file, and not just a file of that name. */
async function hasState(volume: Volume, parent: number): Promise<boolean> {
  const ino = await volume.lookup({ parent, name: STATE_NAME });
  if (ino === null) return false;
  const info = await describeOne(volume, ino, `${PREFIX}id`);
  return info.xattrs.has(`${PREFIX}id`) || (info.mode === RECORD_FILE && info.size === 0);
}

/** Whether the directory has `packs` with a folder of records (record_folders.ts). */
async function hasRecords(volume: Volume, parent: number): Promise<boolean> {
  const ino = await volume.lookup({ parent, name: "packs" });
  if (ino === null || !isDirectory(await describeOne(volume, ino))) return false;
  for await (const entries of volume.list(ino)) {
    if (entries.some(({ name }) => /^[0-9a-f]{2}$/.test(name))) return true;
  }
  return false;
}

export async function openArchive(env: ArchiveEnv): Promise<Archive> {
  const home = await Home.find(env.volume), id = await home?.get("id") ?? null;
  if (home !== null && id !== null) return { ...env, id, home };
  throw new FsError(
    EINVAL,
    "this volume has no archive: run `scoutfs archive init`, or `scoutfs archive restore --all` " +
      `if it replaces a lost volume. If ${HOME_NAME} was renamed, rename it back`,
  );
}
