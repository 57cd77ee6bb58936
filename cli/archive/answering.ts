/** The process that answers one question of an ordinary user, as root (question_service.ts). */

import { setPriority } from "node:os";
import { dirname } from "node:path";
import * as v from "valibot";
import { Monitor } from "../../archive/base/monitor.ts";
import { maySearch, pathError, type Viewer } from "../../archive/query/access.ts";
import { answer } from "../../archive/query/answer.ts";
import { QUESTION, type Question } from "../../archive/query/question.ts";
import { openArchive } from "../../archive/state/home.ts";
import { ACCESS_ACL } from "../../archive/catalog/record.ts";
import { aclText } from "../../archive/query/tree/entry.ts";
import { EACCES, EINVAL, EOPNOTSUPP } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { nullFor } from "../../fs/live/descriptor.ts";
import { openFile } from "../../fs/live/file.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { printLine } from "../terminal/output.ts";
import { openEnv } from "./env.ts";
import type { Message, Order } from "./question_socket.ts";

const NICENESS = 10;

const send = (message: Message): void => printLine(JSON.stringify(message));

function questionIn(text: string): Question {
  try {
    return v.parse(QUESTION, JSON.parse(text));
  } catch {
    throw new FsError(
      EINVAL,
      "the agent does not understand the question: is it of another version?",
    );
  }
}

/** The directories above the mount can keep a user from the whole volume. */
export async function requireWayTo(mount: string, viewer: Viewer): Promise<void> {
  for (let path = realPath(mount); path !== "/";) {
    await using dir = await openFile(path = dirname(path), { blocking: true });
    const acl = aclText(await dir.getXattr(ACCESS_ACL).catch(nullFor(EOPNOTSUPP)) ?? "");
    if (!maySearch(viewer, { ...await dir.stat(), acl })) throw pathError(EACCES);
  }
}

export async function answerOrder(): Promise<void> {
  setPriority(NICENESS);
  const order: Order = await new Response(Deno.stdin.readable).json(), { viewer } = order;
  try {
    const question = questionIn(order.question);
    await using env = await openEnv(order.config, new Monitor((note) => send({ note })));
    await requireWayTo(env.config.mount, viewer);
    await answer(await openArchive(env), viewer, question, send);
  } catch (thrown) {
    let e = thrown;
    while (e instanceof SuppressedError) e = e.suppressed;
    if (!(e instanceof FsError)) throw e;
    send({ errno: e.errno, failure: e.message });
  }
}
