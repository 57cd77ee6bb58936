/**
 * How much requests may ask for and hold. Each record adds its files and its space to totals that the
 * volume keeps for each user, so a check reads no records.
 *
 * Invariant: a file that two requests hold counts for both, so the totals are never too low. A request is
 * refused only for files that are not held yet.
 */

import { E2BIG, EDQUOT, ENOSPC } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Archive } from "../../stored/state/home.ts";

/** Not `totl.archive.`: a keeper of 5cb9a8d removes all such attributes but the tallies of packs. */
const TOTAL = "scoutfs.hide.totl.requests.";
const TOTALS = 1095910220n, FILES = 0n, SPACE = 1n;
/** They bound the agent's memory and the metadata of the lists. Root has none. */
export const MOST_FILES = { ofUser: 2_000_000, ofAll: 4_000_000 };
export const MOST_REQUESTS = { ofUser: 10_000, ofAll: 50_000 };

/** Of one request. Space is in bytes of the data device. */
export interface Demand {
  readonly files: number;
  readonly offlineFiles: number;
  readonly space: number;
  /** Of the files that no request holds yet within a share. */
  readonly newSpace: number;
  /** Of those that no request of its user holds. */
  readonly newSpaceOfUser: number;
}

interface Usage {
  requests: number;
  files: number;
  space: number;
}

export interface Usages {
  readonly ofUser: Usage;
  readonly ofAll: Usage;
}

/** On a record until it is forgotten. */
export const filesTotal = (uid: number): string => `${TOTAL}${TOTALS}.${FILES}.${uid}`;
/** On a record until its holds end. */
export const spaceTotal = (uid: number): string => `${TOTAL}${TOTALS}.${SPACE}.${uid}`;

/**
 * `own`: of a request that is recorded already, and is left out. `share`: what one user can hold. More
 * than that comes from asking twice for the same files, and must not keep the others out.
 */
export async function usagesOf(
  { volume }: Archive,
  uid: number,
  { own, share = Infinity }: { own?: Demand | undefined; share?: number } = {},
): Promise<Usages> {
  const none = () => ({ requests: 0, files: 0, space: 0 }), ofUser = none(), ofAll = none();
  const users = new Map([[uid, ofUser]]);
  if (own) Object.assign(ofUser, { requests: -1, files: -own.files, space: -own.space });
  for await (const totals of volume.totals(TOTALS, FILES, SPACE)) {
    for (const { name: [, kind, user], total, count } of totals) {
      const usage = users.get(Number(user)) ?? none();
      users.set(Number(user), usage);
      usage[kind === FILES ? "files" : "space"] += Number(total);
      if (kind === FILES) usage.requests += Number(count);
    }
  }
  for (const [user, { requests, files, space }] of users) {
    ofAll.requests += requests;
    ofAll.files += files;
    ofAll.space += user === 0 ? space : Math.min(space, share);
  }
  return { ofUser, ofAll };
}

/** It ends when its files are online, and brings no more online than a reader could. */
export const needsNoShare = (
  uid: number,
  keepMs: number,
  { files, offlineFiles }: Demand,
): boolean => keepMs === 0 && (uid === 0 || files === 1 || offlineFiles === 0);

const mib = (bytes: number, round = Math.floor): string => `${round(bytes / 2 ** 20)} MiB`;

/** Of the numbers of requests and files. */
export function countRefusal(uid: number, { files }: Demand, usages: Usages): FsError | null {
  if (uid === 0) return null;
  if (files > MOST_FILES.ofUser) {
    return new FsError(E2BIG, `a request can have at most ${MOST_FILES.ofUser} files`);
  }
  for (const [who, whose] of [["ofUser", "you"], ["ofAll", "all users together"]] as const) {
    const refusal = (most: string) =>
      new FsError(
        EDQUOT,
        `${whose} can have at most ${most}: wait for some to end, or cancel them`,
      );
    if (usages[who].requests >= MOST_REQUESTS[who]) {
      return refusal(`${MOST_REQUESTS[who]} requests`);
    }
    if (usages[who].files + files > MOST_FILES[who]) {
      return refusal(`${MOST_FILES[who]} files in requests`);
    }
  }
  return null;
}

export function spaceRefusal(
  { policy: { requests } }: Archive,
  { uid, keepMs, deviceBytes }: { uid: number; keepMs: number; deviceBytes: number },
  demand: Demand,
  { ofUser, ofAll }: Usages,
): FsError | null {
  const needs = `the files do not fit: they need at least ${mib(demand.space, Math.ceil)}`;
  if (demand.space > deviceBytes) {
    return new FsError(ENOSPC, `${needs}, and the data device has ${mib(deviceBytes)}`);
  }
  if (needsNoShare(uid, keepMs, demand)) return null;
  const mostOfUser = uid === 0 ? Infinity : requests.perUser * deviceBytes;
  if (demand.newSpaceOfUser > 0 && ofUser.space + demand.newSpaceOfUser > mostOfUser) {
    const left = mib(Math.max(0, mostOfUser - ofUser.space));
    return new FsError(EDQUOT, `${needs}, and your requests may hold only ${left} more`);
  }
  const most = requests.total * deviceBytes;
  if (demand.newSpace === 0 || ofAll.space + demand.newSpace <= most) return null;
  const left = mib(Math.max(0, most - ofAll.space));
  return new FsError(ENOSPC, `${needs}, and all requests together may hold only ${left} more`);
}
