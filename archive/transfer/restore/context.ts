/**
 * The state that `Builder` and `FileBuilder` share: the restore's settings, its counts, and helpers
 * that work on many names at once.
 */

import { ENOSPC, EROFS } from "../../../format/errno.ts";
import type { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo, Link } from "../../../fs/live/volume.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import { rethrowIfFatal, SpoolError } from "../../base/errors.ts";
import { inFlight } from "../../base/in_flight.ts";
import type { Inventory, Item } from "../history/inventory.ts";
import type { Journal } from "./journal.ts";
import { DRY_RUN_INO } from "../inode_builder/new_inodes.ts";
import type { PackProtection } from "./pack_protection.ts";
import { join, nameOf } from "../history/paths.ts";
import { bytesOf, type RestorePlan } from "../restore_plan/plan.ts";
import type { RestoreOutcome, TellRestoreEvent } from "../history/results.ts";
import type { StagingDirectory } from "../inode_builder/staging_directory.ts";

export interface RestoreSetup {
  readonly plan: RestorePlan;
  readonly inventory: Inventory;
  /**
   * The paths that earlier restores have created or found. Null unless a recovery (recovery.ts) is
   * under way.
   */
  readonly journal: Journal | null;
  /** Null in a dry run. */
  readonly stagingDir: StagingDirectory | null;
  readonly protection: PackProtection | null;
  /** The requested paths. The plan also contains the directories above them. */
  readonly paths: readonly string[];
  readonly to: string;
  /**
   * True if the whole archive is restored into a volume that is still marked as partial. The
   * existing root directory then gets the archived fields, and pins are restored.
   */
  readonly isNewVolume: boolean;
  readonly tell: TellRestoreEvent;
}

export interface RestoreLocation {
  readonly path: string;
  /**
   * The inode of the parent directory, or null if that directory could not be restored. It can also
   * be the placeholder `DELETED` or `DRY_RUN_INO`.
   */
  readonly parent: number | null;
  /**
   * True if this restore created the parent directory. The name is then free, unless another
   * restore has just created it.
   */
  readonly isInNewDirectory?: boolean;
}

/**
 * The inode that has a name now. Null means that the name is free, and `unreachable` that its
 * directory could not be restored.
 */
export type ExistingInode = InodeInfo | null | FsError | "unreachable";

/** The placeholder inode number of a directory that users have deleted since an earlier restore. */
export const DELETED = -1;

const IN_FLIGHT = 16;
const NAMES_PER_PAUSE = 512;

export const linkOf = ({ parent, path }: RestoreLocation): Link => ({
  parent: parent!,
  name: nameOf(path),
});

export class RestoreContext {
  readonly counts = {
    restored: 0,
    bytes: 0,
    present: 0,
    uncompared: 0,
    changedSince: 0,
    excluded: 0,
  };
  /** The number of planned paths that were created, found or skipped. */
  settled = 0;
  #sincePause = 0;

  constructor(readonly env: ArchiveEnv, readonly setup: RestoreSetup) {}

  /**
   * Yields to the event loop, because calls to the mount can block the loop. Without these pauses,
   * a request to a target could time out, since it needs many turns of the loop.
   */
  pause(): Promise<void> {
    this.#sincePause = 0;
    return this.env.clock.sleep(0);
  }

  /** Reports the failure of one path. Throws instead if all other paths would fail too. */
  fail(path: string, e: unknown): void {
    const { errno, message } = rethrowIfFatal(e);
    if (e instanceof SpoolError || errno === ENOSPC || errno === EROFS) throw e;
    this.tell("failed", path, message);
  }

  each<T>(items: Iterable<T>, pathOf: (item: T) => string, work: (item: T) => Promise<void>) {
    return inFlight(IN_FLIGHT, items, async (item) => {
      this.env.signal.throwIfAborted();
      try {
        await work(item);
      } catch (e) {
        this.fail(pathOf(item), e);
      }
    });
  }

  /**
   * Returns the inode that has each name. The names in `presumedFree` are reported as free without
   * a lookup. That is safe, because creating a name fails if it is taken.
   */
  async find(
    locations: readonly RestoreLocation[],
    presumedFree?: ReadonlySet<RestoreLocation>,
  ): Promise<ExistingInode[]> {
    if ((this.#sincePause += locations.length) >= NAMES_PER_PAUSE) await this.pause();
    const { volume } = this.env;
    const isAsked = (location: RestoreLocation) =>
      location.parent !== null && location.parent !== DRY_RUN_INO && location.parent !== DELETED &&
      !presumedFree?.has(location);
    const inos = await volume.lookupAll(locations.filter(isAsked).map(linkOf));
    const infos = await volume.describe(inos.filter((ino) => typeof ino === "number"));
    let nextIno = 0, nextInfo = 0;
    return locations.map((location) => {
      if (!isAsked(location)) return location.parent === null ? "unreachable" : null;
      const ino = inos[nextIno++];
      return typeof ino === "number" ? infos[nextInfo++] : ino;
    });
  }

  countRestored(path: string, bytes: number): void {
    const { monitor } = this.env;
    this.settled++;
    this.counts.restored++;
    this.counts.bytes += bytes;
    monitor.done.restored.files++;
    monitor.done.restored.bytes += bytes;
    this.tell("restored", path, this.setup.stagingDir === null ? "would be restored" : "restored");
  }

  /**
   * Adds the path to the journal, if there is one, so that later restores know that it was
   * restored.
   */
  note(era: number, path: string, ino: number, item: Item | null): void {
    if (this.setup.stagingDir !== null) this.setup.journal?.add(era, path, ino, item);
  }

  /**
   * Counts an item as settled without restoring it, and removes its bytes from the expected total.
   */
  forgo(item: Item | null): void {
    this.settled++;
    this.env.monitor.forgo(item === null ? 0 : bytesOf(item));
  }

  /**
   * Reports a path that users have deleted or renamed since an earlier restore, in case they did so
   * by accident. For a deleted tree, only its top directory is reported.
   */
  tellGone({ parent, path }: RestoreLocation): void {
    if (parent === DELETED) return;
    const advice = "restore it by its path if you want it back";
    this.tell("note", path, `was deleted or renamed since an earlier restore: ${advice}`);
  }

  tell(kind: RestoreOutcome, path: string, message: string): void {
    this.setup.tell({ kind, path: join(this.setup.to, path), message });
  }
}
