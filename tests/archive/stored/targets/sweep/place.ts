/** What the sweep of failures needs of a kind of target. */

import type { ArchiveEnv } from "../../../../../archive/base/env.ts";
import type { Target } from "../../../../../archive/base/target.ts";

/** One request to a bucket, or one system call in a directory. */
export interface Call {
  readonly op: string;
  /** Of the object, or the path from the root. */
  readonly key: string;
}

/** A row of docs/developers/target-failures.md, or one of the codes in a row. */
export interface Failure {
  readonly name: string;
  /** The calls that can fail so. Without it, all. */
  readonly ops?: readonly string[];
  /** Where it can stay with one object for good: whether that can then not be read, or not be removed. */
  readonly ofObject?: "read" | "remove";
}

export type Objects = Map<string, Uint8Array>;

export interface Place<F extends Failure = Failure> extends AsyncDisposable {
  readonly failures: readonly F[];
  /** Asked at each call. A request that is repeated at once counts as one call. */
  failureAt: (call: Call) => F | null;
  /** The real target, named `a`. */
  open(env: ArchiveEnv): Target;
  load(objects: Objects): void;
  objects(): Objects;
}
