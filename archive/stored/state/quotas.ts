/**
 * Stores the quota limits of users, groups and projects, in one file each in `.archive/quotas`.
 * transfer/space/quota_rules.ts enforces the limits.
 *
 * Invariant: the files are under retention, so that `rm -r` lifts no quota. A file without limits
 * stands for no quota.
 */

import { QUOTA_TOTALS } from "../../../format/archive_names.ts";
import { EINVAL, ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { type Archive, ensureRecordFile, PREFIX, PRIVATE_DIRECTORY } from "./home.ts";
import { changeOne, ensure, unlessRetained } from "./inodes.ts";

export const KINDS = ["user", "group", "project"] as const;
export const MEASURES = ["files", "bytes"] as const;
export type Measure = typeof MEASURES[number];

export interface QuotaAccount {
  readonly kind: typeof KINDS[number];
  /** The user, group or project id, in decimal. */
  readonly id: string;
}

/** A limit is null if there is none. */
export type QuotaLimits = Readonly<Record<Measure, number | null>>;

export interface Quota extends QuotaAccount {
  readonly limits: QuotaLimits;
  /** The inode of the quota's file. */
  readonly ino: number;
  readonly xattrs: ReadonlyMap<string, string>;
}

export const QUOTAS_NAME = "quotas";
/** The name prefix of the attributes that hold a quota's usage. */
export const TOTAL_PREFIX = `scoutfs.hide.totl.archive.${QUOTA_TOTALS}.`;
const NAME = /^(user|group|project)\.(\d+)$/;
const limitName = (measure: Measure): string => `${PREFIX}quota.${measure}`;

/** Parses a file of `.archive/quotas`. Returns null if it holds no quota. */
export function quotaOf(
  name: string,
  { ino, xattrs }: Pick<Quota, "ino" | "xattrs">,
): Quota | null {
  const [, kind, id] = NAME.exec(name) ?? [];
  if (id === undefined) return null;
  const [files, bytes] = MEASURES.map((one) => xattrs.get(limitName(one)))
    .map((text) => text === undefined ? null : Number(text));
  if (files === null && bytes === null) return null;
  return { kind: kind as QuotaAccount["kind"], id, limits: { files, bytes }, ino, xattrs };
}

/**
 * Returns all quotas, or null if no quota was ever set. With `repairs`, it puts the files that lack
 * retention under it, and removes the totals of lifted quotas, which the filesystem would take for
 * quotas.
 */
export async function readQuotas(
  { volume, home }: Archive,
  { repairs = false } = {},
): Promise<Quota[] | null> {
  const folder = await volume.lookup({ parent: home.ino, name: QUOTAS_NAME }), quotas: Quota[] = [];
  if (folder === null) return null;
  for await (const entries of volume.list(folder)) {
    for (const [i, info] of (await volume.describe(entries.map(({ ino }) => ino))).entries()) {
      if (info instanceof FsError && info.errno !== ENOENT) throw info;
      if (info instanceof FsError) continue;
      const quota = quotaOf(entries[i].name, info);
      if (quota === null) {
        const remove = [...info.xattrs.keys()].filter((name) => name.startsWith(TOTAL_PREFIX));
        if (repairs && remove.length > 0) await changeOne(volume, { ino: info.ino, remove });
        continue;
      }
      quotas.push(quota);
      if (repairs && !info.retention) {
        await volume.setFields(quota.ino, { retention: true }).catch(
          unlessRetained(volume, quota.ino),
        );
      }
    }
  }
  const rank = ({ kind }: Quota) => KINDS.indexOf(kind);
  return quotas.sort((a, b) => rank(a) - rank(b) || Number(a.id) - Number(b.id));
}

/**
 * Sets the given limits, and leaves the others unchanged.
 */
export async function setLimits(
  archive: Archive,
  { kind, id }: QuotaAccount,
  limits: Partial<QuotaLimits>,
) {
  const { volume, home } = archive, name = `${kind}.${id}`;
  if (id === "0") {
    throw new FsError(
      EINVAL,
      `${kind} 0 can have no quota: it would stop the archive's own records`,
    );
  }
  const parent = await ensure(volume, { parent: home.ino, name: QUOTAS_NAME }, PRIVATE_DIRECTORY);
  const ino = await ensureRecordFile(volume, { parent, name });
  const set = MEASURES.filter((one) => typeof limits[one] === "number")
    .map((one) => [limitName(one), `${limits[one]}`] as const);
  await changeOne(volume, {
    ino,
    set,
    remove: MEASURES.filter((one) => limits[one] === null).map(limitName),
  });
  await volume.sync();
}
