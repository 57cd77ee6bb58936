import assert from "node:assert/strict";
import { SYNCFS } from "../../../fs/fuse/abi.ts";
import type { FuseRequest } from "../../../fs/fuse/request.ts";
import { LINES_PER_SECOND, RequestLog } from "../../../fs/fuse/request_log.ts";
import type { Timers } from "../../../fs/io/env.ts";

Deno.test("a flood of requests is counted, not logged", async () => {
  const lines: string[] = [], timers: (() => void)[] = [];
  const clock = { setTimer: (_ms: number, fire: () => void) => timers.push(fire) } as Timers;
  const log = new RequestLog({ logRequestsUs: 100 }, clock, (line) => lines.push(line));
  const req = { opcode: SYNCFS, ino: 1, pid: 2, uid: 3 } as FuseRequest;
  log.answered(req, 0, 0.05, false);
  for (let i = 0; i < LINES_PER_SECOND + 7; i++) log.answered(req, 0, 0.1, false);
  assert.equal(lines.length, LINES_PER_SECOND);
  await timers.pop()!();
  log.answered(req, 5, 2, true);
  assert.deepEqual(lines.slice(LINES_PER_SECOND), [
    "7 more requests of that second are not logged",
    "request SYNCFS inode 1 pid 2 uid 3: EIO in 2000 µs, waited",
  ]);
});
