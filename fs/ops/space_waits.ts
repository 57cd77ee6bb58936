/** How a write or a preallocation waits for its turn at scarce space (fs/engine/write_throttle.ts). */

import type { Fs } from "../engine/fs.ts";
import type { SpaceRequest } from "../engine/write_throttle.ts";
import { NoDataSpaceError } from "../io/errors.ts";

/** Free space can be out of reach for a while: in the pool of a node that has yet to be fenced, say. */
const MAX_RETRIES = 30;

/** What an operation returns that may not allocate `bytes` without a turn. */
export class SpaceWait {
  constructor(readonly bytes: number) {}
}

type Attempt<T> = T | SpaceWait | Promise<T | SpaceWait>;

/**
 * Runs `attempt`, which takes its claim itself, until it needs no further turn. There is no promise
 * if it needs neither that nor anything else.
 */
export function withSpace<T>(
  fs: Pick<Fs, "throttle">,
  rq: SpaceRequest,
  attempt: (hasTurn: boolean) => Attempt<T>,
): T | Promise<T> {
  const first = attempt(false);
  if (first instanceof Promise || first instanceof SpaceWait) {
    return inTurns(fs, rq, attempt, first);
  }
  return first;
}

async function inTurns<T>(
  { throttle }: Pick<Fs, "throttle">,
  rq: SpaceRequest,
  attempt: (hasTurn: boolean) => Attempt<T>,
  next: Attempt<T>,
): Promise<T> {
  for (let retries = 0;;) {
    try {
      const result = await next;
      if (!(result instanceof SpaceWait)) return result;
      next = throttle.inTurn(rq, result.bytes, () => attempt(true));
    } catch (e) {
      const mayPass = e instanceof NoDataSpaceError && retries++ < MAX_RETRIES;
      if (!mayPass || !await throttle.mayRetry(rq.ino)) throw e;
      next = attempt(false);
    }
  }
}
