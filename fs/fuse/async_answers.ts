/**
 * Decides whether the answer to a direct READ or WRITE must be sent by another thread. The kernel
 * completes asynchronous I/O inside the write(2) that carries our answer, and may then wait for the
 * mount itself:
 *
 * - It locks each page of a read's buffer in order to mark the page dirty. If the buffer is a
 *   mapping of one of our files, whoever holds that lock may be waiting for a write-out.
 * - If the program has closed its descriptor meanwhile, the completion closes the file. On a block
 *   device, kernels before 6.18 may then wait for our answer to the RELEASE.
 *
 * A request does not tell whether it is asynchronous. Handing an answer to another thread costs as
 * much as a small read, so we do so only while one of the two cases is possible.
 */

import { O_DIRECT } from "../../format/linux.ts";
import * as abi from "./abi.ts";
import { type HandlerTable, keepData, type ServeContext } from "./handler.ts";
import { mayBeAsynchronous } from "./init.ts";
import type { FuseRequest } from "./request.ts";
import type { Handler } from "./session.ts";

/** Wraps READ, WRITE, FLUSH and RELEASE in `table`. This must be their outermost wrapper. */
export function answerAsynchronousIo(context: ServeContext, table: HandlerTable): void {
  const { fs, cache, kernel } = context;
  /** The ids (lock_handlers.ts) of the open file descriptions that have had a descriptor closed. */
  const closed = new Set<number>();
  const mayWaitForUs = ({ opcode }: FuseRequest, flags: number, open: number): boolean =>
    (opcode === abi.READ && cache.drops.hasFiles) ||
    // With `local_locks` the kernel sends no FLUSH, so assume that the descriptor may be closed.
    ((flags & O_DIRECT) !== 0 && (closed.has(open) || fs.options.localLocks));

  /** Wraps READ or WRITE. `isDirect` is the request flag that marks direct I/O. */
  const direct = (handler: Handler, isDirect: number): Handler => (req) => {
    const flags = req.u32(32), open = req.u32(4);
    if ((req.u32(20) & isDirect) === 0 || !mayBeAsynchronous(kernel, flags)) return handler(req);
    const answer = mayWaitForUs(req, flags, open) ? parked(context, req, handler) : handler(req);
    if (!(answer instanceof Promise)) return answer;
    return answer.finally(() => req.isAnsweredByThread = mayWaitForUs(req, flags, open));
  };
  table[abi.READ] = direct(table[abi.READ]!, abi.READ_LOCKOWNER);
  table[abi.WRITE] = direct(table[abi.WRITE]!, abi.WRITE_LOCKOWNER);

  const flush = table[abi.FLUSH]!, release = table[abi.RELEASE]!;
  table[abi.FLUSH] = (req) => {
    closed.add(req.u32(4));
    return flush(req);
  };
  table[abi.RELEASE] = (req) => {
    closed.delete(req.u32(4));
    return release(req);
  };
}

/** Runs the handler and parks the request, even if its answer or its error is ready at once. */
async function parked(context: ServeContext, req: FuseRequest, handler: Handler): Promise<number> {
  const answer = handler(req);
  if (!(answer instanceof Promise)) keepData(context, req);
  return await answer;
}
