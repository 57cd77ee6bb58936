/**
 * The client through which an ordinary user asks the host's agent a question
 * (question_server.ts). The client sends one line with a `Question`, and receives one line for each
 * `Message`.
 */

import type { Socket } from "node:net";
import type { Viewer } from "../../service/query/access.ts";
import type { Question, QuestionReply, Send } from "../../service/query/question.ts";
import { EIO } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { MountEntry } from "../../../fs/sys/mount_table.ts";
import { answersTo, type CallFailure, connection, socketNamesOf } from "./socket_client.ts";

/**
 * How long the agent may stay silent, by the kind of question. The limit for `safety` is short,
 * because `status` can do without the answer. The limit for `counterparts` is longer, because the
 * agent has to wait for targets. Other questions can take hours, and have no limit.
 */
const SILENCE_MS: Partial<Record<Question["kind"], number>> = {
  safety: 20_000,
  counterparts: 300_000,
};

export type Message = QuestionReply | { readonly note: string } | CallFailure;

/** The standard input of the process that answers a question (cli/archive/answering.ts). */
export interface QuestionInput {
  readonly config: string;
  readonly viewer: Viewer;
  readonly question: Question;
  /** The targets that the agent has found silent. An older agent does not say. */
  readonly silent?: readonly string[];
}

export const takesNoQuestions = (mountPoint: string): FsError =>
  new FsError(EIO, `no archive agent on this host takes questions about ${mountPoint}`);

export async function askAgent(
  mount: MountEntry,
  question: Question,
  send: Send,
  note: (line: string) => void,
): Promise<void> {
  const open = async (): Promise<Socket> => {
    const socket = await connection(socketNamesOf(mount).questions);
    if (socket === null) throw takesNoQuestions(mount.target);
    const giveUp = () => socket.destroy(new FsError(EIO, "the agent is silent"));
    return socket.setTimeout(SILENCE_MS[question.kind] ?? 0, giveUp);
  };
  for await (const message of answersTo<Exclude<Message, CallFailure>>(open, question, EIO)) {
    if ("note" in message) note(message.note);
    else await send(message);
    if ("asOf" in message) return;
  }
}
