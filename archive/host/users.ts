/**
 * Looks up the users that the configuration's rules name. The name service may be a remote server
 * that hangs, so each lookup has a deadline, and a daemon's reload does not block the process.
 *
 * Many name services answer "no such user" while their server is down, so that answer never proves
 * that an account is gone. This host remembers each name's last uid, which tells whose files the
 * rule was meant for.
 */

import { stateDir } from "../../fs/sys/host_dirs.ts";
import { SILENCE_MS } from "../base/liveness.ts";
import type { Config, UserLookup } from "../base/policy/config.ts";
import { type Output, outputOf } from "../stored/targets/launcher.ts";

type Answer = ReturnType<UserLookup>;

/** The exit status of id(1) for a name that does not exist. */
const NO_SUCH_USER = 1;

const lookupOf = (name: string) => ["timeout", `${SILENCE_MS / 1000}`, "id", "-u", "--", name];
const folder = (): string => `${stateDir()}/users`;
const recordOf = (name: string): string => `${folder()}/${encodeURIComponent(name)}.uid`;
const uidIn = (text: string): number | null => /^\d+\n$/.test(text) ? Number(text) : null;

/** Returns null if the record is missing or unreadable. That only keeps more files online. */
function lastUidOf(name: string): number | null {
  try {
    return uidIn(Deno.readTextFileSync(recordOf(name)));
  } catch {
    return null;
  }
}

function remember(name: string, uid: number): void {
  if (lastUidOf(name) === uid) return;
  try {
    Deno.mkdirSync(folder(), { recursive: true, mode: 0o700 });
    Deno.writeTextFileSync(recordOf(name), `${uid}\n`, { mode: 0o600 });
  } catch {
    // A full or read-only system disk must not stop the agent, and `scoutfs status` warns of it.
  }
}

const unanswered = (name: string): Answer => ({ isSilent: true, lastUid: lastUidOf(name) });
const isSilent = (answer: Answer): boolean => typeof answer === "object" && !!answer?.isSilent;

function answerIn({ code, stdout }: Pick<Output, "code" | "stdout">, name: string): Answer {
  if (code === NO_SUCH_USER) return { isSilent: false, lastUid: lastUidOf(name) };
  const uid = code === 0 ? uidIn(stdout) : null;
  if (uid === null) return unanswered(name);
  remember(name, uid);
  return uid;
}

/**
 * Returns the lookup for one reading of a configuration, which waits for a silent name service only
 * once. It blocks the process, so use it only before the process has other work.
 */
export function blockingUsers(): UserLookup {
  let last: Answer = null;
  return (name) => {
    if (isSilent(last)) return unanswered(name);
    const [program, ...args] = lookupOf(name);
    const { code, stdout } = new Deno.Command(program, { args }).outputSync();
    return last = answerIn({ code, stdout: new TextDecoder().decode(stdout) }, name);
  };
}

/**
 * Parses a configuration without blocking. `parse` is called twice: first to learn the users' names,
 * and then with their uids.
 */
export async function withUsers(parse: (users: UserLookup) => Config): Promise<Config> {
  const answers = new Map<string, Answer>();
  const draft = parse((name) => (answers.set(name, null), 0));
  let last: Answer = null;
  for (const name of answers.keys()) {
    last = isSilent(last) ? unanswered(name) : answerIn(await outputOf(lookupOf(name)), name);
    answers.set(name, last);
  }
  return answers.size === 0 ? draft : parse((name) => answers.get(name) ?? null);
}
