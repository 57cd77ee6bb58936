/** Which failed reads keep a mount from being started again. */

import assert from "node:assert/strict";
import { recordFatalDamage } from "../../../cli/mount/fatal_damage.ts";
import type { WorkerContext } from "../../../cli/mount/worker.ts";
import { EIO } from "../../../format/errno.ts";
import type { Device } from "../../../fs/io/device.ts";
import { UnreadableError } from "../../../fs/io/errors.ts";

Deno.test("a read that fails once, or on a device that is gone, is no damage", () => {
  const image = Deno.makeTempFileSync(), told: unknown[] = [];
  const context = { tell: (m: unknown) => told.push(m), log() {} } as unknown as WorkerContext;
  const record = () =>
    recordFatalDamage(context, {} as Device, new UnreadableError(image, "failed", EIO, 0, 4096));
  Deno.truncateSync(image, 1 << 20);
  record();
  Deno.removeSync(image);
  record();
  assert.deepEqual(told, []);
});
