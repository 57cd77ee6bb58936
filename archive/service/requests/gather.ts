/**
 * The first step of a stage request: lists the requested files, and adds up the space that they
 * would need when online. records.ts calls this before it records the request. Nothing is changed
 * here.
 *
 * Invariant: the user can request only files that she may read, by paths that she could have found
 * herself. Any other file that she names is listed as failed.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { EACCES, EISDIR, ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { InodeSet } from "../../stored/catalog/inode_set.ts";
import { mayList, mayRead, pathError, type Viewer } from "../query/access.ts";
import type { Archive } from "../../stored/state/home.ts";
import { isDirectory, isFile } from "../../stored/state/inodes.ts";
import { type RequestDemand, spaceToHold } from "./limits.ts";
import { NewList } from "./list.ts";
import { type FollowPaths, Skipped } from "./skipped.ts";
import { rightsOf } from "../../stored/state/rights.ts";
import { stampForStaging } from "../../stored/state/stamp.ts";
import { PackPositions } from "../../transfer/stage/by_position.ts";
import { smallPieceOf } from "../../transfer/stage/run.ts";

const BATCH = 1024;

/** A requested path, and the result of resolving it. */
export interface GatheredPath {
  readonly shown: string;
  readonly found: InodeInfo | FsError;
  /**
   * True if the path comes from a list or was found below a directory. If such a path names
   * something that cannot be staged, such as a device, it is skipped and does not count as failed.
   */
  readonly isListed?: boolean | undefined;
}

export class Gathering {
  readonly list = new NewList();
  readonly asked = { files: 0, bytes: 0 };
  /** The files and bytes that must be fetched from the targets. */
  readonly offline = { files: 0, bytes: 0 };
  readonly demand = { files: 0, offlineFiles: 0, space: 0 } satisfies RequestDemand;
  /**
   * For each entry of the list, the file's position in the packs (`PackPositions`). NaN if the file
   * cannot be staged in a run of small files (stage/run.ts).
   */
  readonly places: number[] = [];
  readonly #packs = new PackPositions();
  readonly #skipped: Skipped;
  readonly #seen = new InodeSet();
  readonly #dirs: { ino: number; shown: string }[] = [];

  /** `check` is called after each batch, and throws to refuse the request. */
  constructor(
    private readonly archive: Archive,
    private readonly viewer: Viewer,
    private readonly options: { readonly recursive: boolean; readonly deviceBytes: number },
    private readonly check: (demand: RequestDemand) => Promise<void>,
  ) {
    this.#skipped = new Skipped(archive, options.recursive);
  }

  /** Call it after the last `add`. Without `follow`, it does not find out what was missed. */
  async skipped(follow?: FollowPaths) {
    const missed = follow && await this.#skipped.countMissed(this.#seen, follow);
    return { ...this.#skipped.counts, ...missed ? { missed } : {} };
  }

  /** Adds the paths to the list. In a recursive request, also adds all files below directories. */
  async add(named: readonly GatheredPath[]): Promise<void> {
    const { volume, home } = this.archive, below: { ino: number; shown: string }[] = [];
    const addBelow = async () => {
      const some = below.splice(0), infos = await volume.describe(some.map(({ ino }) => ino));
      const all = some.map(({ shown }, i) => ({ shown, found: infos[i], isListed: true }));
      await this.#addBatch(all.filter(({ found }) => !isGone(found)), true);
    };
    await this.#addBatch(named, false);
    while (this.#dirs.length > 0) {
      const { ino: dir, shown } = this.#dirs.pop()!, prefix = shown.replace(/\/*$/, shown && "/");
      try {
        for await (const entries of volume.list(dir)) {
          for (const { ino, name } of entries) {
            if (ino !== home.ino) below.push({ ino, shown: prefix + name });
          }
          if (below.length >= BATCH) await addBelow();
        }
      } catch (e) {
        if (!isGone(e)) throw e;
      }
      if (this.#dirs.length === 0 && below.length > 0) await addBelow();
    }
  }

  async #addBatch(named: readonly GatheredPath[], areBelow: boolean): Promise<void> {
    this.archive.signal.throwIfAborted();
    for (const { shown, found, isListed } of named) {
      const failure = found instanceof FsError ? found.message : this.#failureOf(found, isListed);
      if (found instanceof FsError || failure !== null) {
        this.#append({ path: shown, ino: 0, version: "", bytes: 0, wasOnline: false }, failure!);
        continue;
      }
      const { ino, size, offlineBlocks } = found, isNew = !this.#seen.has(ino);
      this.#seen.add(ino);
      if (isDirectory(found) && isNew && this.options.recursive) this.#dirs.push({ ino, shown });
      this.#skipped.note(shown, found);
      // List every path that the user has given, even if two of them lead to the same file. But
      // skip a file that was found below a directory if it is already listed.
      if (!isFile(found) || (!isNew && areBelow)) continue;
      this.#append({
        path: shown,
        ino,
        version: `${found.dataVersion}`,
        bytes: size,
        wasOnline: offlineBlocks === 0,
      });
      if (isNew) this.#countLast(found);
    }
    await this.check(this.demand);
  }

  /** Adds the file of the list's last entry, which `info` describes, to the totals. */
  #countLast(info: InodeInfo): void {
    const { demand, offline, places } = this, stamp = stampForStaging(info);
    const space = spaceToHold(info, stamp), piece = smallPieceOf({ info, stamp });
    if (piece !== null) places[places.length - 1] = this.#packs.of(piece);
    if (info.offlineBlocks > 0) demand.offlineFiles = ++offline.files;
    offline.bytes += Math.min(info.size, info.offlineBlocks * SM_SIZE);
    // Do not count the space of a file that is larger than the device. That file will fail on its
    // own, and must not make the whole request fail.
    if (space <= this.options.deviceBytes) demand.space += space;
  }

  #append(...[entry, failure]: Parameters<NewList["add"]>): void {
    this.list.add(entry, failure);
    this.places.push(NaN);
    this.demand.files = ++this.asked.files;
    this.asked.bytes += entry.bytes;
  }

  #failureOf(info: InodeInfo, isListed = false): string | null {
    const { viewer, options: { recursive } } = this;
    if (isFile(info)) return mayRead(viewer, rightsOf(info)) ? null : DENIED;
    if (isDirectory(info) && recursive) return mayList(viewer, rightsOf(info)) ? null : DENIED;
    if (isListed) return null;
    return isDirectory(info) ? pathError(EISDIR).message : "it is not a regular file";
  }
}

const DENIED = pathError(EACCES).message;

const isGone = (e: unknown): boolean => e instanceof FsError && e.errno === ENOENT;
