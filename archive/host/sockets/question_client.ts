/**
 * The socket on which an agent takes the questions of ordinary users. A user sends one line, a
 * `Question`, and gets a line for each `Message`.
 */

import { connect, type Server, type Socket } from "node:net";
import { dirname } from "node:path";
import type { Viewer } from "../../service/query/access.ts";
import type { Question, Reply, Send } from "../../service/query/question.ts";
import { E2BIG, EIO } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { runtimeDir } from "../../../fs/sys/host_dirs.ts";
import type { MountEntry } from "../../../fs/sys/mount_table.ts";
import { exists } from "../../../fs/sys/paths.ts";
import { peerOf } from "../../../fs/sys/peer.ts";

const SILENCE_MS = 20_000;

export type Message = Reply | { readonly note: string } | {
  readonly errno: number;
  readonly failure: string;
};

/** The standard input of the process that answers (answering.ts). */
export interface Order {
  readonly config: string;
  readonly viewer: Viewer;
  /** As the user has sent it. */
  readonly question: string;
}

export const socketOf = ({ device }: MountEntry): string =>
  `${runtimeDir()}/questions/${device}.socket`;

/** Null if nobody listens. */
export function connection(path: string): Promise<Socket | null> {
  return new Promise((resolve) => {
    const socket = connect(path, () => resolve(socket)).on("error", () => resolve(null));
  });
}

/** For all users, unless another agent of this mount listens there. */
export async function listenAt(server: Server, path: string, end: AbortSignal): Promise<void> {
  const other = await connection(path);
  if (other !== null || end.aborted) return void other?.destroy();
  Deno.mkdirSync(dirname(path), { recursive: true });
  Deno.chmodSync(dirname(path), 0o755);
  if (exists(path)) Deno.removeSync(path);
  server.listen({ path, readableAll: true, writableAll: true });
}

/** The runtime has no call for this, and its types lack the descriptor. */
export const viewerOf = (socket: Socket): Viewer =>
  peerOf((socket as unknown as { _handle: { fd: number } })._handle.fd);

/** Resolves when the line is on its way, or the socket has closed: its reader learns of that. */
export function sendLine(socket: Socket, line: string): Promise<void> {
  return new Promise((resolve) => {
    const done = () => resolve(void socket.off("close", done));
    if (!socket.writable) return done();
    socket.on("close", done).write(`${line}\n`, done);
  });
}

export async function askAgent(
  mount: MountEntry,
  question: Question,
  send: Send,
  note: (line: string) => void,
): Promise<void> {
  const socket = await connection(socketOf(mount));
  if (socket === null) {
    throw new FsError(EIO, `no archive agent on this host takes questions about ${mount.target}`);
  }
  // Its asker has something to show without the answer. Other questions can take hours.
  if (question.kind === "safety") {
    socket.setTimeout(SILENCE_MS, () => socket.destroy(new FsError(EIO, "the agent is silent")));
  }
  try {
    socket.write(`${JSON.stringify(question)}\n`);
    for await (const line of linesOf(socket)) {
      const message: Message = JSON.parse(line);
      if ("failure" in message) throw new FsError(message.errno, message.failure);
      if ("note" in message) note(message.note);
      else await send(message);
      if ("asOf" in message) return;
    }
  } catch (e) {
    if ((e as { code?: string }).code !== "ECONNRESET") throw e;
  } finally {
    socket.destroy();
  }
  throw new FsError(EIO, "the agent has ended before its answer did");
}

/** Only whole ones, and only as fast as they are taken. */
export async function* linesOf(socket: Socket, mostChars = Infinity): AsyncIterable<string> {
  let rest = "";
  for await (const text of socket.setEncoding("utf8")) {
    const lines = (rest + text).split("\n");
    rest = lines.pop()!;
    yield* lines;
    if (rest.length > mostChars) throw new FsError(E2BIG, "a line is too long");
  }
}
