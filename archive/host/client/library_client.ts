/** Implements the `ArchiveClient` of library.ts with the same functions that the commands use. */

import { Monitor } from "../../base/monitor.ts";
import { pushed } from "../../base/pushed.ts";
import type { Filter } from "../../service/query/question.ts";
import type { AskedPath } from "../../service/requests/api.ts";
import { readinessOf } from "../../service/requests/readiness.ts";
import { patient } from "./patient_requests.ts";
import { EPERM } from "../../../format/errno.ts";
import { S_IFREG } from "../../../format/linux.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { ask } from "./ask.ts";
import { askedOrMissing, connect, watch } from "./connection.ts";
import type { CommandContext } from "../context.ts";
import type { ArchiveClient, FileFilter, FileOutcome, FileState, Paths } from "./library_types.ts";

const MOST = Number.MAX_SAFE_INTEGER;

/**
 * Returns a context that prints nothing, and that throws the errors which a command would only
 * report.
 */
const contextOf = (config: string): CommandContext => (
  { options: { config }, monitor: new Monitor(() => {}), note() {}, attempt: (work) => work() }
);

function filterOf({ names, size, modified, accessed, offline }: FileFilter): Filter {
  const whole = (time: number) => Math.min(Math.max(Math.round(time), -MOST), MOST);
  const rangeOf = (range?: readonly [number, number]): [number, number] | undefined =>
    range && [whole(range[0]), whole(range[1])];
  return {
    types: [S_IFREG],
    names: names && [...names],
    size: rangeOf(size),
    mtime: rangeOf(modified),
    atime: rangeOf(accessed),
    offline: offline === undefined ? undefined : offline ? [1, MOST] : [0, 0],
  };
}

/**
 * Wraps a single string in an array. A string is iterable too, and its first character, often `/`,
 * would select the root directory.
 */
const listOf = (paths: Paths): Paths => typeof paths === "string" ? [paths] : paths;

export async function openClient(path: string, config: string): Promise<ArchiveClient> {
  const context = contextOf(config), connection = await connect(context, path);
  const { requests } = connection;
  const act = (verb: "copy" | "release"): ArchiveClient["copy"] => (paths, { signal } = {}) =>
    pushed<FileOutcome>(async (push, signal) => {
      if (Deno.uid() !== 0) throw new FsError(EPERM, `only root can ${verb} files`);
      const all = await Array.fromAsync(listOf(paths)),
        { actOnAll } = await import("./file_actions.ts");
      await actOnAll(context, verb, all, signal, ({ path, bytes, result, reason }) => {
        // Drop the results once the signal has aborted. This callback cannot wait or throw, so it
        // cannot stop the work. The work ends when it next checks the signal.
        if (!signal.aborted) void push({ path, bytes, result, reason });
      });
    }, signal);
  return {
    stage(paths, { signal, recursive, keepMs } = {}) {
      async function* asked(): AsyncIterable<AskedPath> {
        for await (const path of listOf(paths)) {
          signal?.throwIfAborted();
          yield askedOrMissing(connection, path, false);
        }
        signal?.throwIfAborted();
      }
      return requests.submit(asked(), { recursive, keepMs });
    },
    request: (id) => requests.status(id),
    requests: () => requests.list(),
    async *requestedFiles(id, { signal } = {}) {
      for await (const file of requests.files(id)) {
        signal?.throwIfAborted();
        yield file;
      }
    },
    async wait(id, { signal } = {}) {
      for await (const _ of watch(requests, id, signal));
      const { status, shortfall } = await readinessOf(patient(requests), id);
      return { ...status, shortfall };
    },
    cancel: (id) => requests.cancel(id),
    status: (paths, { signal } = {}) =>
      pushed<FileState>(async (push) => {
        const { eachStatus } = Deno.uid() === 0
          ? await import("./root_file_status.ts")
          : await import("./user_file_status.ts");
        const all = await Array.fromAsync(listOf(paths));
        await eachStatus(
          context,
          all,
          ({ path, size, data, safety }) => push({ path, size, data, safety }),
        );
      }, signal),
    find: (top, filter = {}, { signal } = {}) =>
      pushed(
        (push) =>
          ask(context, top, { kind: "find", filter: filterOf(filter) }, () => async (reply) => {
            for (
              const { path, size, uid, gid, mtime, offline } of "found" in reply ? reply.found : []
            ) {
              const shown = path === "" ? top : top.replace(/\/?$/, "/") + path;
              await push({ path: shown, size, uid, gid, mtime, offlineBytes: offline });
            }
          }),
        signal,
      ),
    copy: act("copy"),
    release: act("release"),
    [Symbol.asyncDispose]: () => connection[Symbol.asyncDispose](),
  };
}
