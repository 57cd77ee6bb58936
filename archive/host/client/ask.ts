/**
 * Answers a *question*, which is a query about a path, such as those of `find`, `du` and `quota`.
 * Root's process answers from this host's indexes itself. Any other user's process sends the
 * question to the agent.
 */

import { basename, dirname, resolve } from "node:path";
import { rethrowIfFatal } from "../../base/errors.ts";
import type { Counterpart, NoCounterpart } from "../../service/query/counterparts.ts";
import type { Question, Send, ShownSafety } from "../../service/query/question.ts";
import { EACCES, EINVAL, ENOENT, ENOTDIR } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { type MountEntry, mountTable } from "../../../fs/sys/mount_table.ts";
import { exists, realPath, resolvePath } from "../../../fs/sys/paths.ts";
import type { CommandContext } from "../context.ts";

type Without<T, Key extends string> = T extends unknown ? Omit<T, Key> : never;
export type PathlessQuestion = Without<Question, "path">;

/**
 * Returns the function that receives the replies. `shown` is the path below which the results
 * should be displayed.
 */
type Receiver = (shown: string) => Send;

const isOfPast = ({ kind }: PathlessQuestion): boolean => kind === "at" || kind === "deleted";
const isBelow = (path: string, dir: string): boolean =>
  `${path}/`.startsWith(dir.replace(/\/?$/, "/"));

/** Returns `path` as an absolute path, with the symbolic links resolved in the part that exists. */
export function physical(path: string): string {
  if (exists(path)) return resolvePath(path);
  const parent = dirname(path);
  return parent === path ? path : resolve(physical(parent), basename(path));
}

export const isVolume = ({ type }: MountEntry): boolean => /(^|\.)scoutfs$/.test(type);

/** Returns the mount that contains `path`, which must be a result of `physical`. */
export const mountOf = (path: string): MountEntry =>
  mountTable().filter(({ target }) => isBelow(path, target))
    .reduce((a, b) => b.target.length >= a.target.length ? b : a);

export function volumeOf(path: string): MountEntry | undefined {
  const mount = mountOf(path);
  return isVolume(mount) ? mount : undefined;
}

const checked = (path: string, question: PathlessQuestion): string =>
  isOfPast(question) && path !== "" ? physical(path) : resolvePath(path);

export async function asUser(
  report: CommandContext,
  shown: string,
  question: PathlessQuestion,
  send: Send,
) {
  const real = checked(shown, question), mount = volumeOf(real);
  if (mount === undefined) throw new FsError(EINVAL, `'${shown}' is not in a ScoutFS volume`);
  const path = `${mount.root}/${real.slice(mount.target.length)}`;
  const { askAgent } = await import("../sockets/question_client.ts");
  await naming(shown, askAgent(mount, { ...question, path }, send, (line) => report.note(line)));
}

async function asRoot(
  report: CommandContext,
  given: string | undefined,
  asked: PathlessQuestion,
  to: Receiver,
) {
  const [{ envOf }, { volumePath }, { answer }, { ROOT }, { openArchive }] = await Promise.all([
    import("../env.ts"),
    import("../paths.ts"),
    import("../../service/query/answer.ts"),
    import("../../service/query/access.ts"),
    import("../../stored/state/home.ts"),
  ]);
  await using env = await envOf(report);
  const { mount } = env.config,
    shown = given ?? (isBelow(realPath("."), realPath(mount)) ? "." : mount);
  const path = volumePath(env, isOfPast(asked) ? shown : resolvePath(shown));
  await naming(shown, answer(await openArchive(env), ROOT, { ...asked, path }, to(shown)));
}

function naming(path: string, work: Promise<void>): Promise<void> {
  return work.catch((e: unknown) => {
    const isOfPath = e instanceof FsError && [ENOENT, EACCES, ENOTDIR].includes(e.errno);
    throw isOfPath ? new FsError(e.errno, `${path}: ${e.message}`) : e;
  });
}

/**
 * Asks a question about `path`, by default the working directory. If root gives no path and is
 * outside the volume, the default is the whole volume.
 */
export function ask(
  report: CommandContext,
  path: string | undefined,
  question: PathlessQuestion,
  to: Receiver,
): Promise<void> {
  if (Deno.uid() === 0) return asRoot(report, path, question, to);
  return asUser(report, path ?? ".", question, to(path ?? "."));
}

/**
 * Asks for the state of the copies of the files `inos`, in the volume that contains `path`. Returns
 * the answers keyed by inode number, and also the error if the answers are incomplete.
 */
export async function askSafety(report: CommandContext, path: string, inos: number[]) {
  const judged = new Map<number, ShownSafety>();
  const keep: Send = (reply) => void ("safety" in reply && judged.set(reply.ino, reply));
  const asked = ask(report, path, { kind: "safety", inos }, () => keep);
  return { judged, failure: await asked.catch(rethrowIfFatal) ?? null };
}

export async function askCounterparts(report: CommandContext, path: string, names: string[]) {
  const all: (Counterpart | NoCounterpart)[] = [];
  const keep: Send = (reply) => void ("counterpart" in reply && all.push(reply.counterpart));
  const asked = ask(report, path, { kind: "counterparts", names }, () => keep);
  const failure = await asked.catch(rethrowIfFatal);
  if (failure) throw new FsError(failure.errno, `copies are not known: ${failure.message}`);
  return all;
}
