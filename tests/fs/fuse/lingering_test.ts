/** Polling for a caller's next request: only while it pays. */

import assert from "node:assert/strict";
import { LINGER_MS, Lingering, MAX_PAUSE } from "../../../fs/fuse/lingering.ts";

Deno.test("a quick caller is awaited awake, a slow one hardly ever", () => {
  let now = 1;
  const lingering = new Lingering({ now: () => now });
  /** Requests come `gapMs` after each reply: how many were polled for, and how many met so. */
  const serve = (requests: number, gapMs: number) => {
    let tried = 0, met = 0;
    for (let i = 0; i < requests; i++) {
      const next = now + gapMs;
      let awake = lingering.answered();
      if (awake) tried++;
      for (; awake && now < next; now += LINGER_MS / 16) awake = lingering.foundNone();
      if (awake) met++;
      now = next;
    }
    return { tried, met };
  };
  assert.ok(!lingering.foundNone());
  assert.deepEqual(serve(100, LINGER_MS / 2), { tried: 100, met: 100 });
  const slow = serve(10 * MAX_PAUSE, 2 * LINGER_MS);
  assert.ok(slow.met === 0 && slow.tried <= 20, `${slow.tried} tries`);
  assert.ok(serve(2 * MAX_PAUSE, LINGER_MS / 2).met >= MAX_PAUSE);
});
