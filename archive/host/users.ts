/**
 * Looks up the users that the configuration's rules name. The name service may be a remote server
 * that hangs, so each lookup has a deadline, and a daemon's reload does not block the process.
 *
 * Invariant: a user whom the name service has not answered for is an error, and never "unknown".
 */

import { EIO } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { SILENCE_MS } from "../base/liveness.ts";
import type { Config, UserLookup } from "../base/policy/config.ts";
import { type Output, outputOf } from "../stored/targets/launcher.ts";

/** The exit status of id(1) for a name that does not exist. */
const NO_SUCH_USER = 1;

const lookupOf = (name: string) => ["timeout", `${SILENCE_MS / 1000}`, "id", "-u", "--", name];

function uidIn({ code, stdout }: Pick<Output, "code" | "stdout">, name: string): number | null {
  if (code === 0) return Number(stdout);
  if (code === NO_SUCH_USER) return null;
  throw new FsError(EIO, `cannot look up user '${name}': the name service does not answer`);
}

/** Blocks the process. Use it only before the process has other work. */
export const uidOf: UserLookup = (name) => {
  const [program, ...args] = lookupOf(name);
  const { code, stdout } = new Deno.Command(program, { args }).outputSync();
  return uidIn({ code, stdout: new TextDecoder().decode(stdout) }, name);
};

/**
 * Parses a configuration without blocking. `parse` is called twice: first to learn the users' names,
 * and then with their uids.
 */
export async function withUsers(parse: (users: UserLookup) => Config): Promise<Config> {
  const uids = new Map<string, number | null>();
  const draft = parse((name) => (uids.set(name, null), 0));
  for (const name of uids.keys()) uids.set(name, uidIn(await outputOf(lookupOf(name)), name));
  return uids.size === 0 ? draft : parse((name) => uids.get(name) ?? null);
}
