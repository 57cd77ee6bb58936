/**
 * The process that the agent starts to answer one query of an ordinary user, such as `find` or `du`
 * (question_server.ts). The process runs as root, so the kernel does not enforce the user's
 * permissions, and the process checks them itself.
 */

import { setPriority } from "node:os";
import { Monitor } from "../../archive/base/monitor.ts";
import { answer } from "../../archive/service/query/answer.ts";
import { openArchive } from "../../archive/stored/state/home.ts";
import { FsError } from "../../fs/io/errors.ts";
import { printLine } from "../terminal/output.ts";
import { openEnv } from "../../archive/host/env.ts";
import { requireWayTo } from "../../archive/host/sockets/mount_access.ts";
import type { Message, QuestionInput } from "../../archive/host/sockets/question_client.ts";

const NICENESS = 10;

const send = (message: Message): void => printLine(JSON.stringify(message));

export async function answerQuestion(): Promise<void> {
  setPriority(NICENESS);
  const input: QuestionInput = await new Response(Deno.stdin.readable).json(), { viewer } = input;
  try {
    await using env = await openEnv(input.config, new Monitor((note) => send({ note })));
    for (const name of input.silent ?? []) env.targets.get(name)?.server?.presumeSilent();
    await requireWayTo(env.config.mount, viewer);
    await answer(await openArchive(env), viewer, input.question, send);
  } catch (thrown) {
    let e = thrown;
    while (e instanceof SuppressedError) e = e.suppressed;
    if (!(e instanceof FsError)) throw e;
    send({ errno: e.errno, failure: e.message });
  }
}
