/**
 * The public types of the archive's library (library.ts). Later versions must stay compatible with
 * all of them, so they are kept few. Only the types of stage requests are shared with the internal
 * code.
 */

import type { RequestedFile, RequestStatus } from "../../service/requests/api.ts";

export type { RequestedFile, RequestStatus };

export interface Abortable {
  /**
   * Ends the call, which then throws the signal's reason. A stage request that was already
   * submitted continues.
   */
  readonly signal?: AbortSignal;
}

/** Paths that are absolute, or relative to the working directory. */
export type Paths = Iterable<string> | AsyncIterable<string>;

export interface FileState {
  readonly path: string;
  readonly size: number;
  readonly data: "online" | "offline" | "partly offline";
  /**
   * `short`: the file lacks a copy that its rule requires. `lost`: the file is at least partly
   * offline, and some part of it has no known good copy.
   */
  readonly safety: "safe" | "unknown" | "short" | "lost";
}

/**
 * A file must meet all conditions. Times are milliseconds since 1970, and both ends of a range are
 * included.
 */
export interface FileFilter {
  /** Patterns for the last component, as in `find -name`. One of them must match. */
  readonly names?: readonly string[];
  readonly size?: readonly [least: number, most: number];
  readonly modified?: readonly [first: number, last: number];
  readonly accessed?: readonly [first: number, last: number];
  /** Whether some or all of the file's data is released. */
  readonly offline?: boolean;
}

export interface FoundFile {
  readonly path: string;
  readonly size: number;
  readonly uid: number;
  readonly gid: number;
  readonly mtime: number;
  readonly offlineBytes: number;
}

export interface FileOutcome {
  readonly path: string;
  readonly bytes: number;
  /**
   * `excluded`: something forbids the action, such as a rule, a pin or a program that has the file
   * open for writing. `later`: the action will become possible by itself, or once a target is
   * reachable again.
   */
  readonly result: "done" | "already" | "excluded" | "later" | "failed";
  readonly reason: string | null;
}

/** The archive of one volume, with the rights of this process's user. */
export interface ArchiveClient extends AsyncDisposable {
  /**
   * Submits a stage request, and resolves when the request is stored. The files stay online for
   * `keepMs` after the last file has arrived. A path that leads to no file counts as one failed
   * file of the request, and does not fail this call.
   */
  stage(
    paths: Paths,
    options?: Abortable & { readonly recursive?: boolean; readonly keepMs?: number },
  ): Promise<RequestStatus>;
  request(id: string): Promise<RequestStatus>;
  requests(): Promise<RequestStatus[]>;
  requestedFiles(id: string, options?: Abortable): AsyncIterable<RequestedFile>;
  /**
   * Resolves when the request is over. `shortfall` says why a job cannot rely on its files, and is
   * null if it can. A file that has arrived, and is not online any more, counts as failed.
   */
  wait(id: string, options?: Abortable): Promise<RequestStatus & { shortfall: string | null }>;
  /** Ends the request, and lets its files be released again. */
  cancel(id: string): Promise<void>;

  /** Yields the state of each regular file that is among `paths` or below them. */
  status(paths: Paths, options?: Abortable): AsyncIterable<FileState>;
  /**
   * Yields the matching regular files below `path`. It uses an index instead of walking the tree.
   */
  find(path: string, filter?: FileFilter, options?: Abortable): AsyncIterable<FoundFile>;
  /** Copies the named files, and all files below the named directories, at once. Needs root. */
  copy(paths: Paths, options?: Abortable): AsyncIterable<FileOutcome>;
  /**
   * Releases the named files, and all files below the named directories. A file is released only if
   * it has all its copies. Needs root.
   */
  release(paths: Paths, options?: Abortable): AsyncIterable<FileOutcome>;
}

export interface ArchiveOptions {
  /**
   * The path of the configuration file. Only root's calls read it, because the calls of other users
   * go to the agent of their host.
   */
  readonly config?: string;
}
