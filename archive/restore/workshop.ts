/**
 * Makes inodes in `.archive/restore`, where only root can look and nothing is inherited.
 *
 * Invariant: an inode gets its name only when it is whole, or has the attribute `UNFINISHED`, by which
 * the next restore knows that it may finish it. An unfinished directory is root's alone.
 */

import { S_IFLNK, S_IFMT } from "../../format/linux.ts";
import type { InodeFields, Link, Volume } from "../../fs/live/volume.ts";
import { punchHoles } from "../data/stage_file.ts";
import { type InodeRecord, timeOf } from "../catalog/record.ts";
import { newId } from "../base/env.ts";
import { type Archive, PRIVATE_DIRECTORY } from "../state/home.ts";
import { changeOne, describeOne, ensure } from "../state/inodes.ts";
import { currentStamp, isArchiveXattr, stamping } from "../state/stamp.ts";
import { UNFINISHED } from "./history.ts";
import type { Item } from "./inventory.ts";

const MARK = [UNFINISHED, ""] as const;
const DEFAULT_ACL = "system.posix_acl_default";

const usersXattrs = ({ xattrs }: InodeRecord) => xattrs.filter(([name]) => !isArchiveXattr(name));

function fieldsOf(record: InodeRecord): InodeFields {
  const { uid, gid, mode } = record;
  return {
    owner: { uid, gid },
    ...(mode & S_IFMT) !== S_IFLNK && { mode: mode & 0o7777 },
    times: { atime: timeOf(record.atime), mtime: timeOf(record.mtime) },
    project: BigInt(record.project ?? 0),
    crtime: timeOf(record.crtime),
  };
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
      for (const { name } of entries) await this.#volume.remove({ parent: this.dir, name });
    }
  }

  async makeDirectory(to: Link, isUnfinished: boolean): Promise<number> {
    const link = this.#newLink(),
      ino = await this.#volume.create(link, { mode: PRIVATE_DIRECTORY });
    if (isUnfinished) await changeOne(this.#volume, { ino, set: [MARK] });
    await this.#volume.rename(link, to);
    return ino;
  }

  async finishDirectory(ino: number, record: InodeRecord): Promise<void> {
    // The ACL comes first: without it the mode would give the group what is meant as a mask.
    const set = usersXattrs(record);
    if (set.length > 0) await changeOne(this.#volume, { ino, set });
    await this.#volume.setFields(ino, fieldsOf(record));
    await changeOne(this.#volume, { ino, remove: [UNFINISHED] });
    await this.#volume.setFields(ino, { ctime: timeOf(record.ctime) });
  }

  /** Anything but a directory. A file is offline. */
  async makeFile(to: Link, { record, pieces }: Item): Promise<number> {
    const volume = this.#volume, link = this.#newLink(), { size, rdev, target } = record;
    const mode = record.mode & S_IFMT | (target === undefined ? 0o600 : 0o777);
    const ino = await volume.create(link, {
      mode,
      rdev: rdev ?? 0,
      ...target !== undefined && { target },
    });
    const set = usersXattrs(record), offline = { size, dataVersion: BigInt(record.version) || 1n };
    // Attributes follow the owner, whose change would remove capabilities.
    await volume.setFields(
      ino,
      pieces?.length ? { offline, ...fieldsOf(record) } : fieldsOf(record),
    );
    if (pieces?.length) {
      const { dataSeq } = await describeOne(volume, ino);
      set.push(...stamping({ ...offline, dataSeq, pieces }, []).set);
    }
    if (record.retention) set.push(MARK);
    if (set.length > 0) await changeOne(volume, { ino, set });
    await volume.rename(link, to);
    return ino;
  }

  /** Once it has all its names: retention forbids new ones, and new holes. */
  async finishFile(ino: number, record: InodeRecord): Promise<void> {
    const volume = this.#volume, ctime = timeOf(record.ctime);
    if (!record.retention) return await volume.setFields(ino, { ctime });
    const info = await describeOne(volume, ino), stamp = currentStamp(info);
    if (!info.retention) {
      if (stamp?.pieces.some((piece) => piece.map)) await punchHoles(this.archive, ino, stamp);
      await volume.setFields(ino, { ctime, retention: true });
    }
    await changeOne(volume, { ino, remove: [UNFINISHED] });
  }

  #newLink(): Link {
    return { parent: this.dir, name: newId(this.archive.random) };
  }
}
