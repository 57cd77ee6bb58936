/** When a daemon tries a refused configuration again. */

import assert from "node:assert/strict";
import type { ArchiveClock } from "../../../archive/base/env.ts";
import type { Monitor } from "../../../archive/base/monitor.ts";
import { ConfigWatch } from "../../../archive/host/daemons/config_watch.ts";
import { EIO } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";

Deno.test("one try that has waited long for a hung node does not put the next one off", async () => {
  const path = Deno.makeTempFileSync(), { now } = performance, tries: number[] = [];
  Deno.writeTextFileSync(path, "new");
  let ms = 0;
  const clock = {
    now: () => ms,
    sleep: (more: number) => (ms += more) > 200_000 ? Promise.reject("end") : Promise.resolve(),
  } as ArchiveClock;
  const monitor = { raise() {}, clear() {}, drop() {}, log() {} } as unknown as Monitor;
  using watch = new ConfigWatch(path, new Uint8Array(), monitor);
  performance.now = () => ms;
  await watch.run(clock, () => {
    if (tries.push(ms) > 1) return Promise.resolve();
    ms += 60_000;
    return Promise.reject(new FsError(EIO, "no label"));
  }).catch((e) => assert.equal(e, "end")).finally(() => {
    performance.now = now;
    Deno.removeSync(path);
  });
  assert.equal(tries.length, 2);
  assert.ok(tries[1] - tries[0] < 75_000);
});
