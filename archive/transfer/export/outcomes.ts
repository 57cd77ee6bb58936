/** Counts what an export has done, and reports its problems. */

import type { FsError } from "../../../fs/io/errors.ts";
import type { Monitor } from "../../base/monitor.ts";
import { isTargetFailure } from "../../base/errors.ts";
import type { InodeRecord } from "../../stored/catalog/record.ts";
import { bytesOf, type PlannedFile } from "../restore_plan/plan.ts";
import type { TellRestoreEvent } from "../history/results.ts";
import { isArchiveXattr, isChanging } from "../../stored/state/stamp.ts";

const paths = (count: number): string => count === 1 ? "1 path" : `${count} paths`;

/**
 * Returns the attributes to export. Those named `scoutfs.*` are left out, since they mean nothing
 * on other filesystems.
 */
export const portableXattrs = (
  { xattrs }: Pick<InodeRecord, "xattrs">,
): (readonly [string, string])[] =>
  xattrs.length === 0 ? [] : [...new Map(xattrs.filter(([name]) => !name.startsWith("scoutfs.")))];

export class Outcomes {
  readonly counts = { exported: 0, bytes: 0, present: 0, surplus: 0 };
  /**
   * The notes and failures that `common` has collected, by message. Each can apply to millions of
   * paths.
   */
  readonly #common = new Map<string, { kind: "note" | "failed"; first: string; count: number }>();

  constructor(private readonly monitor: Monitor, readonly tell: TellRestoreEvent) {}

  /**
   * Counts an exported file. `names` is how many of its paths were created. Its data counts once.
   */
  exported(file: PlannedFile, names = file.paths.length, bytes = bytesOf(file.item)): void {
    const { item: { record, wanted, pieces }, paths: [path] } = file;
    this.counts.exported += names;
    this.counts.bytes += bytes;
    this.monitor.done.restored.files += names;
    const outdated = (message: string) => this.tell({ kind: "outdated", path, message });
    if (wanted) outdated("has earlier contents: the last ones have no copy");
    if (isChanging(pieces!)) outdated("was copied while it was being changed: check its contents");
    const isOwn = ([name]: readonly string[]) =>
      name.startsWith("scoutfs.") && !isArchiveXattr(name);
    if (record.project !== undefined || record.retention || record.xattrs.some(isOwn)) {
      this.common("note", path, "projects, retention and `scoutfs.` attributes are left out");
    }
  }

  exportedDirectory(): void {
    this.counts.exported++;
    this.monitor.done.restored.files++;
  }

  present(names: number): void {
    this.counts.present += names;
    this.monitor.done.restored.files += names;
  }

  /** Reports a name in the destination that the export does not have, and leaves alone. */
  surplus(path: string): void {
    this.counts.surplus++;
    const message = "it is not in this state of the archive, and was left as it is";
    this.tell({ kind: "note", path, message });
  }

  failed({ paths }: Pick<PlannedFile, "paths">, e: FsError): void {
    const waits = isTargetFailure(e, "cold")
      ? "not exported: the data is cold; run the export again with --thaw, which is billed"
      : isTargetFailure(e, "thawing")
      ? "not exported: the data is being thawed; run the export again later"
      : null;
    for (const path of paths) {
      if (waits !== null) this.common("failed", path, waits);
      else this.tell({ kind: "failed", path, message: `not exported: ${e.message}` });
    }
  }

  /**
   * Collects a remark that many paths may share. `finish` reports it once, with the number of
   * paths.
   */
  common(kind: "note" | "failed", path: string, message: string): void {
    const seen = this.#common.get(message);
    if (seen === undefined) this.#common.set(message, { kind, first: path, count: 1 });
    else seen.count++;
  }

  finish(): void {
    for (const [message, { kind, first, count }] of this.#common) {
      const others = count === 1 ? "" : ` (the first of ${paths(count)})`;
      this.tell({ kind, path: first, message: message + others });
    }
  }
}
