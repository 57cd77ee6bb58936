/** A user's calls outlast a restart of her agent, and no more. */

import assert from "node:assert/strict";
import type { Requests } from "../../../../archive/service/requests/api.ts";
import { patient } from "../../../../archive/host/client/patient_requests.ts";
import { ECONNREFUSED, ECONNRESET, ENOENT } from "../../../../format/errno.ts";
import { FsError } from "../../../../fs/io/errors.ts";

/** An agent whose first calls fail with these errors, in `files` after the first file. */
function agent(errnos: number[]) {
  const call = () => errnos.length > 0 ? Promise.reject(new FsError(errnos.shift()!)) : "answer";
  const failing = {
    submit: (paths: Iterable<unknown>) => Promise.try(call).then(() => [...paths]),
    cancel: () => Promise.try(call),
    async *files() {
      yield "a";
      await call();
      yield "b";
    },
  };
  return patient(failing as unknown as Requests, () => Promise.resolve());
}

Deno.test("calls are repeated while the agent restarts, with all paths and no file twice", async () => {
  const restarting = () => agent([ECONNRESET, ECONNREFUSED, ECONNREFUSED]), paths = [{ path: "a" }];
  assert.deepEqual(await restarting().submit(paths.values()), paths);
  assert.deepEqual(await Array.fromAsync(restarting().files("id")), ["a", "b"]);
  await restarting().cancel("id");
});

Deno.test("an agent that stays away is an error, and so is its refusal", async () => {
  await assert.rejects(agent(Array(100).fill(ECONNREFUSED)).cancel("id"), { errno: ECONNREFUSED });
  await assert.rejects(agent([ENOENT]).cancel("id"), { errno: ENOENT });
});
