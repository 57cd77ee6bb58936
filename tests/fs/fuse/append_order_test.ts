/** The pieces of an asynchronous append keep their order while one of them waits. */

import assert from "node:assert/strict";
import { ENOSPC } from "../../../format/errno.ts";
import { AppendOrder } from "../../../fs/fuse/append_order.ts";
import type { FuseRequest } from "../../../fs/fuse/request.ts";

const requestOf = (pid: number) =>
  ({ pid, ino: 5, cancel: { unless: (wait: Promise<void>) => wait } }) as unknown as FuseRequest;

for (const isWhole of [true, false]) {
  Deno.test(`appends wait for their thread's ${isWhole ? "whole" : "short"} earlier one`, async () => {
    const order = new AppendOrder(), written: string[] = [], space = Promise.withResolvers<void>();
    const append = (pid: number, name: string) =>
      order.run(requestOf(pid), () => written.push(name), () => true);
    const first = order.run(
      requestOf(1),
      () => space.promise.then(() => written.push("first")),
      () => isWhole,
    );
    const later = [append(1, "second"), append(1, "third")];
    append(2, "of another thread");
    space.resolve();
    await first;
    if (isWhole) await Promise.all(later);
    else {
      await Promise.all(
        later.map((answer) => assert.rejects(async () => await answer, { errno: ENOSPC })),
      );
    }
    assert.deepEqual(written, [
      "of another thread",
      "first",
      ...isWhole ? ["second", "third"] : [],
    ]);
  });
}
