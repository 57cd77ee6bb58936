/**
 * Runs in the guest of tape.ts: it stores a pack on a configured tape target, and runs a shell command
 * between two of its records. With `kill` it dies at the first write that fails.
 */

import { spawnSync } from "node:child_process";
import { Monitor } from "../../archive/base/monitor.ts";
import { sourceOf } from "../../archive/base/target.ts";
import { openTarget } from "../../archive/stored/targets/open.ts";
import { DirectorySpool } from "../../archive/stored/targets/spool.ts";
import { StDrive } from "../../archive/stored/targets/tape/st.ts";
import { readConfig } from "../../archive/host/env.ts";
import { systemClock } from "../../archive/host/clock.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";

const [config, key, command, ending] = Deno.args, { open } = StDrive.prototype;
let records = 0;
StDrive.prototype.open = async function () {
  const drive = await open.call(this);
  if (drive === null) return null;
  const write = drive.write.bind(drive);
  drive.write = (record) => {
    if (++records === 3) spawnSync("sh", ["-c", command], { stdio: "inherit" });
    return write(record).catch((e: unknown) => {
      if (ending === "kill") Deno.kill(Deno.pid, "SIGKILL");
      throw e;
    });
  };
  return drive;
};

const { targets: [[name, settings]], spool } = readConfig(config);
const clock = systemClock(new AbortController().signal);
using target = openTarget(name, settings, {
  ...{ clock, random: new SystemRandom(), monitor: new Monitor(console.log) },
  spool: new DirectorySpool(spool, "reset", clock),
  runtimeDir: "/run/scoutfs",
});
await target.store(key, sourceOf(new Uint8Array(1 << 20)));
console.log(`stored ${key}`);
