/** Runs in the guest of tape.ts: the targets' common suite on the tape target of a configuration. */

import { Monitor } from "../../archive/base/monitor.ts";
import { openTarget } from "../../archive/targets/open.ts";
import { DirectorySpool } from "../../archive/targets/spool.ts";
import { readConfig } from "../../cli/archive/env.ts";
import { systemWallClock } from "../../cli/archive/wall_clock.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import { targetSuite } from "../archive/targets/suite.ts";

const { targets: [[name, settings]], spool } = readConfig(Deno.args[0]);
const clock = systemWallClock(new AbortController().signal);
using target = openTarget(name, settings, {
  ...{ clock, random: new SystemRandom(), monitor: new Monitor(console.log) },
  spool: new DirectorySpool(spool, "suite", clock),
  runtimeDir: "/run/scoutfs",
});
await targetSuite({
  async step(name, run) {
    await run();
    console.log(`ok: ${name}`);
  },
}, target);
