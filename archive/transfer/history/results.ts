/**
 * The requests and results of restoring, as plain data. Paths are relative to the volume's root.
 */

export interface RestoreRequest {
  readonly paths?: readonly string[] | undefined;
  /** For some of `paths`, other spellings to try if the archive has no such path. */
  readonly spellings?: ReadonlyMap<string, readonly string[]> | undefined;
  readonly all?: boolean | undefined;
  /**
   * For some of `paths`, the inode to restore at that path and the restore point to take it from.
   * At that point, the inode may have had a different path.
   */
  readonly lastStates?: ReadonlyMap<string, LastState> | undefined;
  /**
   * The time to restore to, in milliseconds since 1970. By default, each path is restored as it
   * last existed.
   */
  readonly at?: number | undefined;
  /** A directory to restore into instead of the root: `a/b` is restored as `TO/a/b`. */
  readonly to?: string | undefined;
  /**
   * If true, directories get their old rights even if they were closed later. `all` without `to`
   * implies it.
   */
  readonly oldPermissions?: boolean | undefined;
  readonly dryRun?: boolean | undefined;
  /** If set, the catalog and the manifests are read only from this target. */
  readonly from?: string | undefined;
  /**
   * If true, cold packs that no restore point records are thawed, so that their manifests can be
   * read.
   */
  readonly thaw?: boolean | undefined;
  /** Files and trees that are restored before the rest, in this order. */
  readonly first?: readonly string[] | undefined;
  /** With `all`: the part of the work that this node does. */
  readonly share?: RestoreShare | undefined;
}

/**
 * An inode to restore, and the id of the last restore point in which the inode still had its name.
 */
export interface LastState {
  readonly point: string;
  readonly ino: number;
}

export interface RestoreShare {
  /** From 1 to `of`. */
  readonly nr: number;
  readonly of: number;
}

/**
 * - `restored`: created, or would be in a dry run.
 * - `note`: worth reporting, but nothing is missing. An example is a bad copy beside a good one.
 *
 * The other outcomes are problems:
 * - `differs`: something else has the name, and is left as it is.
 * - `outdated`: restored with earlier contents, since the last contents have no copy. Or restored
 *   from a copy that was made while the file was being changed.
 * - `no-copy`: not restored, since no version of the file has a copy.
 * - `damage`: a part of the archive cannot be read, now or for good. It can be a whole target.
 * - `failed`: any other failure. For example, the archive does not know the path, or the volume
 *   refused the path or one of its attributes.
 */
export type RestoreOutcome =
  | "restored"
  | "note"
  | "differs"
  | "outdated"
  | "no-copy"
  | "damage"
  | "failed";

export interface RestoreEvent {
  readonly kind: RestoreOutcome;
  /** Null if the event concerns the archive rather than one path. */
  readonly path: string | null;
  /** The message does not include the path. */
  readonly message: string;
}

export type TellRestoreEvent = (event: RestoreEvent) => void;

export interface RestoreResult {
  /** The time of the newest restore point that was used. Null if only packs were used. */
  readonly pointTime: number | null;
  /** The number of names of any type that were created. */
  readonly restored: number;
  /** The total size of the files that were created. */
  readonly bytes: number;
  /** The number of requested names that already existed. For files, the checksums were the same. */
  readonly present: number;
  /** The number of existing files that seem to be the same, but could not be verified. */
  readonly uncompared: number;
  /**
   * The number of names that an earlier restore created, and that users have since deleted, renamed
   * or changed.
   */
  readonly changedSince: number;
  /** In a restore of everything, the number of names that are left out because no rule copies them. */
  readonly excluded: number;
  /** The targets that could not be read. They may have further files, and newer contents. */
  readonly unreadTargets: readonly string[];
  /** The number of problems that were reported. The command fails unless this is 0. */
  readonly problems: number;
  /** True if some target belongs to another volume, and so is read-only until `adopt`. */
  readonly needsAdopt: boolean;
  /** Set only for a share. True if other shares have yet to end, or must be run again. */
  readonly awaitsShares?: boolean;
}

export interface ArchivedVersion {
  /**
   * When the archive first had this version. A restore with this time as `at` brings the version
   * back.
   */
  readonly time: number;
  /** When the version was found changed or gone. Null if no restore point shows that yet. */
  readonly until: number | null;
  readonly type: "file" | "directory" | "symlink" | "special";
  readonly size: number;
  /** In milliseconds since 1970. */
  readonly mtime: number;
  readonly uid: number;
  /** False for a file if no copy of this version's contents is known. */
  readonly restorable: boolean;
  /** True if the version was copied while it was being changed, and absent otherwise. */
  readonly changing?: boolean;
  readonly packs: readonly string[];
}

export interface Adoption {
  readonly archive: string;
  /**
   * True if the archive may have files that the volume lacks. Nothing is reclaimed until
   * `restore --all` has run.
   */
  readonly needsRestore: boolean;
  readonly targets: readonly {
    readonly name: string;
    /**
     * `owned` means that the target already belonged to this volume. If any target has the outcome
     * `failed`, the command fails.
     */
    readonly outcome: "adopted" | "owned" | "failed";
    /** A complete message, which includes the target's name. */
    readonly message: string;
  }[];
}
