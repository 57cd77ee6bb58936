/**
 * Whether a job can begin on the files of a request that is over.
 *
 * Invariant: the record only says which files have arrived. Each of them is looked at again, and the
 * request is ready only if as many are online now as were asked for, and that is not none.
 */

import type { RequestedFile, Requests, RequestStatus } from "./api.ts";

const MOST_NAMED = 10;

export const MISSING: Record<NonNullable<RequestedFile["missing"]>, string> = {
  released: "it has since been released",
  removed: "it has since been removed or replaced",
  unreadable: "its inode cannot be read",
};

export interface Readiness {
  /** In this, the files that are not online any more count as failed. */
  readonly status: RequestStatus;
  /** Null if the job can begin. */
  readonly shortfall: string | null;
  /** How many files count as online only because an agent or server of 0.3 has recorded their arrival. */
  readonly unchecked: number;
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
  let unchecked = 0;
  for await (const { path, bytes, state, missing, isChecked } of requests.files(id)) {
    if (state !== "online") continue;
    if (!isChecked) unchecked++;
    const amount = missing ? gone : online;
    amount.files++;
    amount.bytes += bytes;
    if (missing && named.length < MOST_NAMED) named.push({ path, reason: MISSING[missing] });
  }
  // Last, since the hold can end while a long list is read.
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
    shortfall ??= `not all files are online any more: ${named[0].path}: ${named[0].reason}${more}`;
  }
  if (online.files !== asked.files) {
    shortfall ??= `${asked.files - online.files} of ${asked.files} files were cancelled or removed`;
  }
  return { status, shortfall, unchecked };
}
