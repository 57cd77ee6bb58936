/**
 * The steps of a restore that take several calls: finishing inodes, and making those that the mount
 * cannot make in one. These are built in the staging directory `.archive/restore`, where only root can
 * look and nothing is inherited.
 *
 * Invariants:
 * - An inode gets its name only when it is whole, or has the attribute `UNFINISHED`, by which the next
 *   restore knows that it may finish it.
 * - Any restore may sweep the staging directory at any time: whoever loses an inode there begins again.
 */

import { ROOT_INO } from "../../format/constants.ts";
import { ENOENT } from "../../format/errno.ts";
import { S_IFLNK, S_IFMT } from "../../format/linux.ts";
import { errnoOf } from "../../fs/io/errors.ts";
import {
  type InodeFields,
  type Link,
  type NewXattr,
  type OwnFields,
  valueOf,
  type Volume,
  type WholeInode,
} from "../../fs/live/volume.ts";
import { punchHoles } from "../stage/stage_file.ts";
import { DEFAULT_ACL, type InodeRecord, timeOf } from "../catalog/record.ts";
import { newId } from "../base/env.ts";
import { survivable } from "../base/errors.ts";
import { type Archive, PRIVATE_DIRECTORY } from "../state/home.ts";
import { changeOne, describeOne, ensure, unlessRetained } from "../state/inodes.ts";
import { currentStamp } from "../state/stamp.ts";
import { UNFINISHED } from "../index/inodes.ts";
import { fieldsOf, keptXattrs } from "./new_inodes.ts";

/** Each restore sweeps once, so only a directory that is gone fails again and again. */
const TRIES = 10;

/** All but ctime, which each later step would move. */
const changesOf = ({ mode, uid, gid, atime, mtime, crtime, project }: OwnFields): InodeFields => ({
  owner: { uid, gid },
  ...(mode & S_IFMT) !== S_IFLNK && { mode: mode & 0o7777 },
  times: { atime, mtime },
  project,
  crtime,
});

/** For a file that gets its data at once. */
interface Filling {
  /** Writes the data, and returns further attributes. */
  fill(link: Link, ino: number): Promise<NewXattr[]>;
  /** Removes what has its name, when all else is done. */
  makeRoom(): Promise<void>;
}

export class Workshop {
  readonly #volume: Volume;

  private constructor(private readonly archive: Archive, private readonly dir: number) {
    this.#volume = archive.volume;
  }

  static async open(archive: Archive): Promise<Workshop> {
    const { volume, home } = archive;
    const dir = await ensure(volume, { parent: home.ino, name: "restore" }, PRIVATE_DIRECTORY);
    await changeOne(volume, { ino: dir, remove: [DEFAULT_ACL] });
    await volume.setFields(dir, { mode: 0o700, project: 0n });
    return new Workshop(archive, dir);
  }

  /** Removes what failures and interruptions have left. */
  async sweep(): Promise<void> {
    for await (const entries of this.#volume.list(this.dir)) {
      for (const { name } of entries) {
        await this.#volume.remove({ parent: this.dir, name }).catch((e: unknown) => {
          if (errnoOf(e) !== ENOENT) throw e;
        });
      }
    }
  }

  /** As `Volume.make`, but without ctime and retention, which `finishFile` sets. */
  async makeInSteps(inode: WholeInode, filling?: Filling): Promise<number> {
    for (let tries = 1;; tries++) {
      try {
        return await this.#build(inode, filling);
      } catch (e) {
        if (errnoOf(e) !== ENOENT || tries === TRIES) throw e;
      }
    }
  }

  async #build(inode: WholeInode, filling?: Filling): Promise<number> {
    const { mode, offline } = inode;
    const volume = this.#volume, link = { parent: this.dir, name: newId(this.archive.random) };
    const isLink = (mode & S_IFMT) === S_IFLNK;
    const ino = await volume.create(link, {
      ...inode,
      mode: mode & S_IFMT | (isLink ? 0o777 : 0o600),
    });
    const discard = async (e: unknown): Promise<never> => {
      await volume.remove(link).catch(survivable);
      throw e;
    };
    const more = await filling?.fill(link, ino).catch(discard);
    await volume.setFields(ino, { ...offline && { offline }, ...changesOf(inode) });
    // Attributes follow the owner, whose change would remove capabilities.
    const dataSeq = offline ? (await describeOne(volume, ino)).dataSeq : 0;
    const set = [...inode.xattrs, ...more ?? []].map((xattr) =>
      [xattr[0], valueOf(xattr, dataSeq)] as const
    );
    if (set.length > 0) await changeOne(volume, { ino, set });
    await filling?.makeRoom().catch(discard);
    await volume.rename(link, inode.link);
    return ino;
  }

  async finishDirectory(ino: number, record: InodeRecord, isNewVolume = false): Promise<void> {
    const volume = this.#volume, fields = fieldsOf(record);
    // The ACL comes first: without it the mode would give the group what is meant as a mask.
    const set = keptXattrs(record, isNewVolume);
    if (set.length > 0) await changeOne(volume, { ino, set });
    // The root was there before the restore, and has no mark.
    if (ino !== ROOT_INO && await volume.finishDirectory(ino, UNFINISHED, fields)) return;
    await volume.setFields(ino, changesOf(fields));
    await changeOne(volume, { ino, remove: [UNFINISHED] });
    await volume.setFields(ino, { ctime: fields.ctime });
  }

  /** Once it has all its names: retention forbids new ones, and new holes. */
  async finishFile(ino: number, record: InodeRecord): Promise<void> {
    const volume = this.#volume;
    if (!record.retention) return await volume.setFields(ino, { ctime: timeOf(record.ctime) });
    await this.#retain(ino, record).catch(unlessRetained(volume, ino));
    await changeOne(volume, { ino, remove: [UNFINISHED] });
  }

  async #retain(ino: number, record: InodeRecord): Promise<void> {
    const info = await describeOne(this.#volume, ino), stamp = currentStamp(info);
    if (info.retention) return;
    if (stamp?.pieces.some((piece) => piece.map)) await punchHoles(this.archive, ino, stamp);
    await this.#volume.setFields(ino, { ctime: timeOf(record.ctime), retention: true });
  }
}
