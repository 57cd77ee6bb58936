/**
 * The entry point for queries: answers a question of `find`, `du`, `quota`, `compare` or `status`.
 * Root's commands call `answer` directly, and the agent calls it for the questions of ordinary
 * users.
 */

import { EIO, ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { quotaStates } from "../../transfer/space/quota_rules.ts";
import { isUsersPath, namesOf } from "../../transfer/history/paths.ts";
import type { Archive } from "../../stored/state/home.ts";
import { withTree } from "../../stored/tree/open.ts";
import type { Viewer } from "./access.ts";
import { counterpartsOf } from "./counterparts.ts";
import { withLiveAccessTimes } from "./access_times.ts";
import { findDeleted } from "./deleted.ts";
import { find } from "./find.ts";
import { Matcher } from "./matcher.ts";
import { findAt } from "./past.ts";
import { consultPast } from "./past_index.ts";
import { resolvePaths } from "./paths.ts";
import type { Question, Send } from "./question.ts";
import { tellSafety } from "./safety.ts";
import { Today } from "./today.ts";
import { du } from "./usage.ts";
import { TreeView } from "./walk.ts";

/** A directory with this bit gives its group to new files. */
const S_ISGID = 0o2000;

type Of<Kind> = Extract<Question, { kind: Kind }>;

/** Call it after the replies, so that the user gets what is known, but no all-clear. */
function requireNoDoubt(doubt: string | null): void {
  if (doubt !== null) throw new FsError(EIO, `the answer may be wrong: ${doubt}`);
}

function ofPresent(archive: Archive, viewer: Viewer, question: Of<"find" | "du">, send: Send) {
  const { path } = question;
  const filter = "filter" in question ? question.filter : {};
  const matcher = new Matcher(
    archive,
    viewer,
    ...withLiveAccessTimes(archive.volume, filter, send),
  );
  return withTree(archive, async (tree, doubt) => {
    const view = new TreeView(tree, viewer, archive.home.ino), { asOf } = tree.state;
    if (question.kind === "du") await du(view, path, question.by, archive.clock.now(), send);
    else await find(view, path, matcher);
    await matcher.flush();
    requireNoDoubt(doubt);
    return asOf!;
  });
}

async function ofPast(
  archive: Archive,
  viewer: Viewer,
  question: Of<"at" | "deleted">,
  send: Send,
) {
  const matcher = new Matcher(archive, viewer, question.filter, send);
  using consulted = await consultPast(archive, viewer);
  const { history } = consulted.inventory, today = new Today(archive, history, viewer);
  const asOf = question.kind === "at"
    ? await findAt(history, viewer, today, question, matcher)
    : await findDeleted(history, viewer, today, question, matcher);
  await matcher.flush();
  if (consulted.result.isWhole) return asOf;
  throw new FsError(EIO, "the answer may lack files: a target or a restore point cannot be read");
}

/**
 * Sends the quotas that the user may see. An ordinary user gets her own quota in full. She also gets
 * the quotas of her groups, and those that a new file at `path` would inherit. For these she gets
 * only the limits and whether they are reached, because their usage would reveal something about
 * other people's files.
 */
async function ofQuotas(archive: Archive, viewer: Viewer, path: string, send: Send) {
  const { uid, gids } = viewer, { states, asOf, doubt } = await quotaStates(archive);
  const [found] = await resolvePaths(archive, viewer, "/", [{ path }]);
  const here = found instanceof FsError ? null : found;
  const groups = here !== null && here.mode & S_ISGID ? [...gids, here.gid] : gids;
  for (const state of states) {
    const { kind, id, limits, reached } = state;
    const isShared = kind === "group"
      ? groups.includes(+id)
      : kind === "project" && id === `${here?.project}`;
    if (uid === 0 || kind === "user" && id === `${uid}`) await send({ quota: state });
    else if (isShared) await send({ quota: { kind, id, limits, used: null, reached } });
  }
  requireNoDoubt(doubt);
  return asOf;
}

export async function answer(archive: Archive, viewer: Viewer, asked: Question, send: Send) {
  const path = namesOf(asked.path).filter(Boolean).join("/"), question = { ...asked, path };
  if (path !== "" && !isUsersPath(path)) throw new FsError(ENOENT, "it is not among users' files");
  if (question.kind === "safety") {
    await tellSafety(archive, viewer, question.inos, send);
    return await send({ asOf: archive.clock.now() });
  }
  if (question.kind === "counterparts") {
    // Pass "/" in place of the real mount point, which is needed only to follow symbolic links. The
    // client has already resolved the links in its own path, and ignores any answer that is reached
    // through a further link.
    const all = counterpartsOf({ archive, mount: "/" }, viewer, question);
    for await (const counterpart of all) await send({ counterpart });
    return await send({ asOf: archive.clock.now() });
  }
  const asOf = question.kind === "quota"
    ? await ofQuotas(archive, viewer, path, send)
    : question.kind === "find" || question.kind === "du"
    ? await ofPresent(archive, viewer, question, send)
    : await ofPast(archive, viewer, question, send);
  await send({ asOf });
}
