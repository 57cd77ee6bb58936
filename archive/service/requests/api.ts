/**
 * The interface through which users make and follow stage requests (docs/archive/requests.md). It
 * is implemented directly on the volume, over the agent's socket, and over HTTP.
 *
 * Invariants:
 * - All values can be sent as JSON. Times are milliseconds since 1970.
 * - Each `Requests` object has the rights of one user. Another user's request fails with ENOENT, as
 *   if it did not exist.
 */

/** A file or directory to be staged. */
export interface AskedPath {
  /** Relative to the volume's root. */
  readonly path: string;
  /** The name under which answers report this path. Default: `path`. */
  readonly shown?: string | undefined;
  /**
   * True if the path comes from a list, such as the output of `find`. If such a path names
   * something that cannot be staged, such as a device, it is skipped and does not count as failed.
   * A symbolic link at its end is followed only if `keepMs` is above 0.
   */
  readonly isListed?: boolean | undefined;
}

export interface SubmitOptions {
  /**
   * True to include all files below the named directories. If false, a named directory counts as a
   * failed file unless it has `isListed`, and the other paths are still staged.
   */
  readonly recursive?: boolean | undefined;
  /**
   * How long to keep the files online after the last one has been staged. The default comes from
   * the configuration.
   */
  readonly keepMs?: number | undefined;
}

export interface RequestAmount {
  readonly files: number;
  readonly bytes: number;
}

export interface RequestedFile {
  readonly path: string;
  /** 0 if the path did not resolve to a file that can be staged. */
  readonly ino: number;
  readonly bytes: number;
  /** `online` means that the file has arrived. It may have been released again since. */
  readonly state: "waiting" | "online" | "failed" | "cancelled";
  readonly reason: string | null;
  /** True if the file was already online when the request was made. */
  readonly wasOnline: boolean;
  /**
   * The reason why a file with the state `online` is not online any more. Set only once the request
   * is done.
   */
  readonly missing?: "released" | "removed" | "unreadable";
  /**
   * True if the file is online, but the request no longer keeps it so, because the file was written
   * to or cancelled. Set only while the request is done. Agents of version 0.4 never set it.
   */
  readonly isUnheld?: true;
  /**
   * True if the file needed no staging and has been removed, like an editor's swap file. It was
   * presumably asked for only as part of its directory. Agents of version 0.5 never set it.
   */
  readonly isPassedOver?: true;
  /**
   * True on an `online` file if the sender supports the field `missing`. Agents and servers of
   * version 0.3 set neither this field nor `missing`.
   */
  readonly isChecked?: true;
}

export interface RequestStatus {
  readonly id: string;
  readonly uid: number;
  /**
   * - `queued`: no agent has started the request. If `obstacle` is set, it says why the request has
   *   to wait for space.
   * - `done`: each file is online, has failed or was cancelled. The online files are protected from
   *   release.
   * - `expired`: the request was done, and no longer keeps its files online.
   */
  readonly state: "queued" | "staging" | "done" | "expired" | "cancelled";
  readonly createdAt: number;
  readonly startedAt: number | null;
  /** When the request was done or cancelled. */
  readonly completedAt: number | null;
  readonly keepMs: number;
  /**
   * When the request stops keeping its files online. Null until the request is done or cancelled.
   */
  readonly heldUntil: number | null;
  readonly asked: RequestAmount;
  /**
   * The numbers of directories and of symbolic links that the request has skipped instead of
   * following them. Absent if it has skipped none. If the request holds its files, `missed` counts
   * those of them that lead to other files of the volume.
   */
  readonly skipped?: {
    readonly directories: number;
    readonly links: number;
    readonly missed?: number;
  };
  readonly online: RequestAmount;
  readonly failed: RequestAmount;
  /** The first few failures. `Requests.files` reports all of them. */
  readonly failures: readonly Pick<RequestedFile, "path" | "reason">[];
  /** Why some files have to wait, such as a thaw or an unreachable target. */
  readonly obstacle: string | null;
  /** An estimate from the request's rate so far. Null if unknown. */
  readonly msLeft: number | null;
}

export interface Requests {
  /**
   * Submits a request, and resolves once the request is durable. A bad path fails without affecting
   * the other paths. Throws ENOSPC, EDQUOT, E2BIG or EINVAL if the request exceeds a limit, and
   * then records nothing. If the request lacks space only because of other requests, it is accepted
   * and waits.
   */
  submit(
    paths: Iterable<AskedPath> | AsyncIterable<AskedPath>,
    options?: SubmitOptions,
  ): Promise<RequestStatus>;
  /** Returns the request's status, at a cost that does not depend on the number of files. */
  status(id: string): Promise<RequestStatus>;
  /** Lists the user's requests, oldest first. Root gets all users' requests. */
  list(): Promise<RequestStatus[]>;
  /** Yields the request's files in the order in which they were requested. */
  files(id: string): AsyncIterable<RequestedFile>;
  /**
   * Stops staging the request's files and keeping them online. If `paths` is given, only these
   * files are cancelled. They must be spelled as `files` reports them. Duplicate slashes are
   * ignored. If a path is not part of the request, fails with EINVAL and changes nothing.
   */
  cancel(id: string, paths?: readonly string[]): Promise<void>;
  /** Cancels the request, and removes it from the list of requests. */
  forget(id: string): Promise<void>;
}

export const isUnchecked = ({ state, isChecked }: RequestedFile): boolean =>
  state === "online" && !isChecked;

export const isOver = ({ state }: RequestStatus): boolean =>
  state !== "queued" && state !== "staging";
