/**
 * The types of what programs get of the archive (library.ts). All of this is promised to work in later
 * versions, so it is small, and shares with the rest only what requests tell.
 */

import type { RequestedFile, RequestStatus } from "../../service/requests/api.ts";

export type { RequestedFile, RequestStatus };

export interface Abortable {
  /** Ends the call, which then throws the signal's reason. A request that was made goes on. */
  readonly signal?: AbortSignal;
}

/** As people type them: absolute, or from the working directory. */
export type Paths = Iterable<string> | AsyncIterable<string>;

export interface FileState {
  readonly path: string;
  readonly size: number;
  readonly data: "online" | "offline" | "partly offline";
  /** `short`: it lacks a copy that its rule asks for. `lost`: it is offline, and has no good copy. */
  readonly safety: "safe" | "unknown" | "short" | "lost";
}

/** All of it must hold. Times are milliseconds since 1970, and both ends of a range are included. */
export interface FileFilter {
  /** Patterns for the last component, as in `find -name`. One of them must match. */
  readonly names?: readonly string[];
  readonly size?: readonly [least: number, most: number];
  readonly modified?: readonly [first: number, last: number];
  readonly accessed?: readonly [first: number, last: number];
  /** Whether some or all of its data is released. */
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
  /** `excluded`: by a rule or a pin. `later`: it will work by itself, or once a target is back. */
  readonly result: "done" | "already" | "excluded" | "later" | "failed";
  readonly reason: string | null;
}

/** The archive of one volume, with the rights of this process's user. */
export interface ArchiveClient extends AsyncDisposable {
  /**
   * Makes a request, and resolves when that is stored. The files stay online for `keepMs` after the last
   * has come. A path that leads to no file fails alone, within the request.
   */
  stage(
    paths: Paths,
    options?: Abortable & { readonly recursive?: boolean; readonly keepMs?: number },
  ): Promise<RequestStatus>;
  request(id: string): Promise<RequestStatus>;
  requests(): Promise<RequestStatus[]>;
  requestedFiles(id: string, options?: Abortable): AsyncIterable<RequestedFile>;
  /**
   * Resolves when the request is over. Look at `asked`, `failed` and `state` to learn how it went. A file
   * that has arrived, and is not online any more, counts as failed.
   */
  wait(id: string, options?: Abortable): Promise<RequestStatus>;
  /** Ends the request and its hold. */
  cancel(id: string): Promise<void>;

  /** Of the regular files among the paths and below them. */
  status(paths: Paths, options?: Abortable): AsyncIterable<FileState>;
  /** The regular files below `path`, without a walk. */
  find(path: string, filter?: FileFilter, options?: Abortable): AsyncIterable<FoundFile>;
  /** Only for root: copies the files among the paths and below them now. */
  copy(paths: Paths, options?: Abortable): AsyncIterable<FileOutcome>;
  /** Only for root: releases those that have all their copies. */
  release(paths: Paths, options?: Abortable): AsyncIterable<FileOutcome>;
}

export interface ArchiveOptions {
  /** Only root's calls read it; those of other users go to the agent of their host. */
  readonly config?: string;
}
