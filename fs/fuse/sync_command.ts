/**
 * Makes the command `sync -f PATH` wait for a commit on a mount to which Linux sends no SYNCFS.
 * syncfs(2) leaves no trace on such a mount. But the command first opens PATH, so the mount commits
 * before it answers that open. serve.ts wraps the handlers.
 *
 * Invariant: any other open costs one comparison, unless it has exactly the flags of that command.
 */

import { O_NONBLOCK } from "../sys/libc.ts";
import { PROCESSES } from "../sys/processes.ts";
import * as abi from "./abi.ts";
import type { HandlerTable } from "./handler.ts";
import type { FuseRequest } from "./request.ts";

/** The kernel adds this flag to every open of a 64-bit program. */
const O_LARGEFILE = Deno.build.arch === "aarch64" ? 0o400000 : 0o100000;

export function commitForSyncCommand(handlers: HandlerTable, commit: () => Promise<void>): void {
  for (const opcode of [abi.OPEN, abi.OPENDIR]) {
    const open = handlers[opcode]!;
    handlers[opcode] = (req) => {
      if (!isSyncCommand(req)) return open(req);
      return req.cancel.unless(commit()).then(req.postponed(() => open(req)));
    };
  }
}

function isSyncCommand(req: FuseRequest): boolean {
  if ((req.u32(0) & ~O_LARGEFILE) !== O_NONBLOCK || req.pid === 0) return false;
  const status = PROCESSES.status(req.pid) ?? "";
  // The mount runs the command itself to have mapped files written out, even if it cannot commit.
  return status.startsWith("Name:\tsync\n") && !status.includes(`\nPPid:\t${Deno.pid}\n`);
}
