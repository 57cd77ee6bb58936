/** `scoutfs archive token`: makes, lists and revokes the tokens of `archive serve`. */

import { parseDuration } from "../../archive/base/policy/units.ts";
import { openArchive } from "../../archive/stored/state/home.ts";
import {
  createToken,
  listTokens,
  revokeToken,
  type TokenRecord,
} from "../../archive/stored/state/tokens.ts";
import { UsageError } from "../terminal/command.ts";
import { accountId, accountName } from "./accounts.ts";
import { envOf } from "../../archive/host/env.ts";
import { timeText } from "./progress.ts";
import type { Report } from "./report.ts";

const LONGEST_MS = 10 * 366 * 86_400_000;

const jsonOf = ({ id, uid, user, createdAt, expiresAt }: TokenRecord) => (
  { id, uid, user, createdAt, expiresAt }
);

export async function giveToken(report: Report, account: string, lasts: string): Promise<void> {
  const lastsMs = parseDuration(lasts);
  if (!lastsMs || lastsMs > LONGEST_MS) {
    throw new UsageError(`--for: '${lasts}' is no duration of up to ten years, such as 30d`);
  }
  const uid = accountId("user", account), name = accountName("user", uid);
  const user = name === `${uid}` ? null : name;
  await using env = await envOf(report);
  const { token, record } = await createToken(await openArchive(env), { uid, user }, lastsMs);
  report.result({ ...jsonOf(record), token }, token);
  report.note(`token ${record.id} of ${name} is valid until ${timeText(record.expiresAt)}`);
  if (user === null) report.note(`warning: ${uid} has no account on this host, and so no groups`);
}

export async function showTokens(report: Report, account: string | undefined): Promise<void> {
  const uid = account === undefined ? null : accountId("user", account);
  await using env = await envOf(report);
  for (const one of await listTokens(await openArchive(env))) {
    if (one.expiresAt <= env.clock.now() || (uid !== null && one.uid !== uid)) continue;
    report.result(
      jsonOf(one),
      `${one.id}  until ${timeText(one.expiresAt)}  ${one.user ?? one.uid}`,
    );
  }
}

export async function revoke(report: Report, id: string): Promise<void> {
  await using env = await envOf(report);
  await revokeToken(await openArchive(env), id);
  report.result({ id, revoked: true }, `token ${id} is revoked`);
}
