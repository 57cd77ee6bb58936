/**
 * The user's end of the agent's socket (socket_server.ts), for question_client.ts and
 * request_client.ts. Both ends send lines of JSON, and each call uses its own connection.
 */

import { connect, type Socket } from "node:net";
import { E2BIG, EAGAIN, EBUSY } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { runtimeDir } from "../../../fs/sys/host_dirs.ts";
import type { MountEntry } from "../../../fs/sys/mount_table.ts";
import { pause } from "../../../fs/sys/pause.ts";

const BUSY_MS = 200;

/**
 * Both names lead to the same socket. Older commands and agents have a socket of their own at each
 * name, so a call uses the name of its kind.
 */
export interface SocketNames {
  readonly requests: string;
  readonly questions: string;
}

export function socketNamesOf({ device }: Pick<MountEntry, "device">): SocketNames {
  const stem = `${runtimeDir()}/questions/${device}`;
  return { requests: `${stem}.requests`, questions: `${stem}.socket` };
}

/** The last line of a call that was refused or has failed. */
export interface CallFailure {
  readonly errno: number;
  readonly failure: string;
}

/** Connects to the socket at `path`. Returns null if nobody is listening there. */
export function connection(path: string): Promise<Socket | null> {
  return new Promise((resolve) => {
    const socket = connect(path, () => resolve(socket)).on("error", () => resolve(null));
  });
}

/**
 * Resolves when the line has been sent, or the socket has closed. A closed socket is no error here,
 * because the code that reads from the socket notices it.
 */
export function sendLine(socket: Socket, line: string): Promise<void> {
  return new Promise((resolve) => {
    const done = () => resolve(void socket.off("close", done));
    if (!socket.writable) return done();
    socket.on("close", done).write(`${line}\n`, done);
  });
}

/**
 * Yields complete lines only, and reads from the socket only as fast as the caller consumes them.
 */
export async function* linesOf(socket: Socket, mostChars = Infinity): AsyncIterable<string> {
  let rest = "";
  for await (const text of socket.setEncoding("utf8")) {
    const lines = (rest + text).split("\n");
    rest = lines.pop()!;
    yield* lines;
    if (rest.length > mostChars) throw new FsError(E2BIG, "a line is too long");
  }
}

/**
 * Sends a call, and yields its answers. The caller must stop iterating after the last answer. A
 * `CallFailure` is thrown as an `FsError`. If the connection ends before the last answer, throws an
 * `FsError` with `endedErrno`. The socket is closed in every case.
 *
 * If the agent turns the call away as busy, the call is repeated on a new connection. An agent does
 * that only under a flood of calls, or if it is of an older version, which has no queue.
 */
export async function* answersTo<T extends object>(
  open: () => Promise<Socket>,
  call: object,
  endedErrno: number,
): AsyncIterable<T> {
  for (let isBusy = true; isBusy;) {
    const socket = await open();
    let isFirst = true;
    isBusy = false;
    try {
      socket.write(`${JSON.stringify(call)}\n`);
      for await (const line of linesOf(socket)) {
        const answer: T | CallFailure = JSON.parse(line);
        if ("failure" in answer) {
          isBusy = isFirst && [EBUSY, EAGAIN].includes(answer.errno);
          if (isBusy) break;
          throw new FsError(answer.errno, answer.failure);
        }
        isFirst = false;
        yield answer;
      }
    } catch (e) {
      if (!["ECONNRESET", "EPIPE"].includes((e as { code?: string })?.code ?? "")) throw e;
    } finally {
      socket.destroy();
    }
    if (isBusy) await pause(BUSY_MS * (1 + Math.random()));
  }
  throw new FsError(endedErrno, "the agent has ended before its answer did");
}
