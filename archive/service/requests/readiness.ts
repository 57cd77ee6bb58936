/**
 * Decides whether all files of a finished request are online, so that a user's job can start. The
 * command `wait` and the library report the result.
 *
 * Invariant: the request's record shows only which files came online at some time, so each of these
 * is checked again. The request is ready only if it has at least one file, and all its files are
 * online and held now. Nor is it ready if it has skipped a link or directory that leads to others.
 * A file that needed no staging and was removed, such as an editor's swap file, does not count.
 */

import type { RequestedFile, Requests, RequestStatus } from "./api.ts";

const MOST_NAMED = 10;

const MISSING: Record<NonNullable<RequestedFile["missing"]>, string> = {
  released: "it has since been released",
  removed: "it has since been removed or replaced",
  unreadable: "its inode cannot be read",
};

const UNHELD = "the request no longer holds it, since it was changed or cancelled";

/** Returns why a job cannot rely on a file that the request has staged, or null if it can. */
export const lapseOf = ({ missing, isUnheld }: RequestedFile): string | null =>
  missing ? MISSING[missing] : isUnheld ? UNHELD : null;

export interface Readiness {
  /** The request's status, with the files that are no longer online and held counted as failed. */
  readonly status: RequestStatus;
  /** Why the job cannot start; null if it can. */
  readonly shortfall: string | null;
}

/**
 * Returns why a job may find offline files although no file of the request has failed, or null.
 * `unchecked` counts the files of which an agent or server of version 0.3 reports only that they
 * were staged.
 */
export function doubtOf({ skipped }: RequestStatus, unchecked: number): string | null {
  if (skipped?.missed) {
    return `skipped links or directories lead to files that were not staged (${skipped.missed}): ` +
      "give --files-from the output of `find -L DIRECTORY -type f`";
  }
  if (unchecked === 0) return null;
  return `staged files were not found by their paths, and may be offline or removed (${unchecked}): ` +
    "upgrade the agent or server, since version 0.3 does not check them";
}

function recordedShortfall({ id, state, asked, failed, keepMs }: RequestStatus): string | null {
  if (state === "cancelled") return `request ${id} was cancelled`;
  if (asked.files === 0) return `request ${id} has no files`;
  if (failed.files > 0) return `${failed.files} of ${asked.files} files have failed`;
  if (state !== "expired" || keepMs === 0) return null;
  return `the hold of request ${id} has ended, and its files may be offline again`;
}

export async function readinessOf(requests: Requests, id: string): Promise<Readiness> {
  const online = { files: 0, bytes: 0 }, gone = { files: 0, bytes: 0 }, named = [];
  let unchecked = 0, passedOver = 0;
  for await (const file of requests.files(id)) {
    const { path, bytes, state, isChecked, isPassedOver } = file, reason = lapseOf(file);
    if (isPassedOver) passedOver++;
    if (isPassedOver || state !== "online") continue;
    if (!isChecked) unchecked++;
    const amount = reason ? gone : online;
    amount.files++;
    amount.bytes += bytes;
    if (reason && named.length < MOST_NAMED) named.push({ path, reason });
  }
  // Read the status last, because the request can expire while a long list is being read.
  const recorded = await requests.status(id), { asked, failed } = recorded;
  const status = {
    ...recorded,
    online,
    failed: { files: failed.files + gone.files, bytes: failed.bytes + gone.bytes },
    failures: [...recorded.failures, ...named],
  };
  let shortfall = recordedShortfall(recorded);
  if (gone.files > 0) {
    const more = gone.files > 1 ? `, and ${gone.files - 1} more` : "";
    shortfall ??= `not all files are kept online any more: ${named[0].path}: ${
      named[0].reason
    }${more}`;
  }
  // If nothing is left, the job's whole input is gone, and not just a file beside it.
  const lacking = asked.files - online.files - (online.files > 0 ? passedOver : 0);
  if (lacking !== 0) shortfall ??= `${lacking} of ${asked.files} files were cancelled or removed`;
  return { status, shortfall: shortfall ?? doubtOf(recorded, unchecked) };
}
