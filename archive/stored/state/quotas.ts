/**
 * Stores the quota limits of users, groups and projects, in one file each in `.archive/quotas`.
 * transfer/space/quota_rules.ts enforces the limits.
 */

import { EINVAL, ENOENT } from "../../../format/errno.ts";
import { S_IFREG } from "../../../format/linux.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import { type Archive, PREFIX, PRIVATE_DIRECTORY } from "./home.ts";
import { changeOne, describeOne, ensure } from "./inodes.ts";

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
const NAME = /^(user|group|project)\.(\d+)$/;
const limitName = (measure: Measure): string => `${PREFIX}quota.${measure}`;

/** Parses a file of `.archive/quotas`. Returns null if its name is not that of a quota. */
export function quotaOf(
  name: string,
  { ino, xattrs }: Pick<Quota, "ino" | "xattrs">,
): Quota | null {
  const [, kind, id] = NAME.exec(name) ?? [];
  if (id === undefined) return null;
  const [files, bytes] = MEASURES.map((one) => xattrs.get(limitName(one)))
    .map((text) => text === undefined ? null : Number(text));
  return { kind: kind as QuotaAccount["kind"], id, limits: { files, bytes }, ino, xattrs };
}

/** Returns all quotas, or null if no quota was ever set. */
export async function readQuotas({ volume, home }: Archive): Promise<Quota[] | null> {
  const folder = await volume.lookup({ parent: home.ino, name: QUOTAS_NAME }), quotas: Quota[] = [];
  if (folder === null) return null;
  for await (const entries of volume.list(folder)) {
    for (const [i, info] of (await volume.describe(entries.map(({ ino }) => ino))).entries()) {
      if (info instanceof FsError && info.errno !== ENOENT) throw info;
      const quota = info instanceof FsError ? null : quotaOf(entries[i].name, info);
      if (quota !== null) quotas.push(quota);
    }
  }
  const rank = ({ kind }: Quota) => KINDS.indexOf(kind);
  return quotas.sort((a, b) => rank(a) - rank(b) || Number(a.id) - Number(b.id));
}

/**
 * Sets the given limits, and leaves the others unchanged. Removes a quota that has no limit left.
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
  const ino = await ensure(volume, { parent, name }, S_IFREG | 0o600);
  const set = MEASURES.filter((one) => typeof limits[one] === "number")
    .map((one) => [limitName(one), `${limits[one]}`] as const);
  await changeOne(volume, {
    ino,
    set,
    remove: MEASURES.filter((one) => limits[one] === null).map(limitName),
  });
  const { xattrs } = await describeOne(volume, ino);
  if (MEASURES.every((one) => !xattrs.has(limitName(one)))) {
    await volume.remove({ parent, name }).catch(nullFor(ENOENT));
  }
  await volume.sync();
}
