/**
 * Creates, checks and revokes the bearer tokens of `archive serve`. Each token has a file in
 * `.archive/tokens`, so that every node knows it.
 *
 * Invariant: only a token's SHA-256 is stored. A plain hash suffices, since a token has 256 random
 * bits.
 */

import { timingSafeEqual } from "node:crypto";
import * as v from "valibot";
import { ENOENT } from "../../../format/errno.ts";
import { S_IFREG } from "../../../format/linux.ts";
import { bytesOfText } from "../../../format/text.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { newId } from "../../base/env.ts";
import { COUNT, ID, parseJson } from "../../base/json.ts";
import { sha256Of } from "../pack/manifest.ts";
import { expiryTime } from "./clock.ts";
import { type Archive, PREFIX, PRIVATE_DIRECTORY } from "./home.ts";
import { changeOne, describePresent, ensure } from "./inodes.ts";

const FOLDER = "tokens", ATTRIBUTE = `${PREFIX}token`;
const TOKEN = /^scoutfs_([0-9a-f]{16})_[0-9a-f]{64}$/;

export interface TokenUser {
  readonly uid: number;
  /**
   * The name of the user's account, or null if the uid had no account. The token stops working when
   * the named account is deleted.
   */
  readonly user: string | null;
}

export interface TokenRecord extends TokenUser {
  /** The token's id, which is part of the token but is not secret. */
  readonly id: string;
  readonly createdAt: number;
  readonly expiresAt: number;
  readonly sha256: string;
}

const TOKEN_RECORD = v.object({
  id: ID,
  uid: COUNT,
  user: v.nullish(v.string()),
  createdAt: COUNT,
  expiresAt: COUNT,
  sha256: v.pipe(v.string(), v.regex(/^[0-9a-f]{64}$/)),
});

const recordOf = ({ xattrs }: InodeInfo): TokenRecord | null =>
  parseJson(xattrs.get(ATTRIBUTE) ?? "", TOKEN_RECORD);

const folderOf = ({ volume, home }: Archive): Promise<number | null> =>
  volume.lookup({ parent: home.ino, name: FOLDER });

/** Lists all tokens, including expired ones, oldest first. */
export async function listTokens(archive: Archive): Promise<TokenRecord[]> {
  const { volume } = archive, folder = await folderOf(archive), all: TokenRecord[] = [];
  for await (const entries of folder === null ? [] : volume.list(folder)) {
    const infos = await describePresent(volume, entries.map(({ ino }) => ino));
    all.push(...infos.flatMap((info) => recordOf(info) ?? []));
  }
  return all.sort((a, b) => a.createdAt - b.createdAt);
}

/** Creates a token and removes the expired tokens. The returned token cannot be retrieved again. */
export async function createToken(archive: Archive, { uid, user }: TokenUser, lastsMs: number) {
  const { volume, home, clock, random } = archive, id = newId(random), createdAt = clock.now();
  const token = `scoutfs_${id}_${crypto.getRandomValues(new Uint8Array(32)).toHex()}`;
  const expiresAt = createdAt + lastsMs, sha256 = sha256Of(bytesOfText(token));
  const record: TokenRecord = { id, uid, user, createdAt, expiresAt, sha256 };
  const parent = await ensure(volume, { parent: home.ino, name: FOLDER }, PRIVATE_DIRECTORY);
  const expiredBy = await expiryTime(archive);
  for (const old of await listTokens(archive)) {
    if (old.expiresAt > expiredBy) continue;
    await volume.remove({ parent, name: old.id }).catch(nullFor(ENOENT));
  }
  const ino = await ensure(volume, { parent, name: id }, S_IFREG | 0o600);
  await changeOne(volume, { ino, set: [[ATTRIBUTE, JSON.stringify(record)]] });
  await volume.sync();
  return { token, record };
}

export async function revokeToken(archive: Archive, id: string): Promise<void> {
  const { volume } = archive, isId = v.is(ID, id), parent = isId ? await folderOf(archive) : null;
  if (
    parent === null || await volume.remove({ parent, name: id }).catch(nullFor(ENOENT)) === null
  ) {
    // The caller may have passed a whole token instead of an id, and that must not reach a log.
    throw new FsError(ENOENT, `there is no token ${isId ? id : "with this id"}`);
  }
  await volume.sync();
}

/** Returns the token's record, or null if the token is unknown, wrong or expired. */
export async function checkToken(archive: Archive, token: string): Promise<TokenRecord | null> {
  const { volume, clock } = archive, name = TOKEN.exec(token)?.[1];
  const parent = name === undefined ? null : await folderOf(archive);
  const ino = parent === null ? null : await volume.lookup({ parent, name: name! });
  const [record] = (ino === null ? [] : await describePresent(volume, [ino])).map(recordOf);
  if (!record || record.expiresAt <= clock.now()) return null;
  const given = sha256Of(bytesOfText(token));
  return timingSafeEqual(bytesOfText(given), bytesOfText(record.sha256)) ? record : null;
}
