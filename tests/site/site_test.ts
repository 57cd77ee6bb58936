/** How the test site reads a host's journal. */

import assert from "node:assert/strict";
import { linesOfGivingUp } from "./site.ts";

const line = (text: string, unit = "scoutfs@v") =>
  `Jan 08 12:48:56 host1 systemd[1]: ${unit}.service: ${text}`;
const killing = (name: string) => line(`Killing process 1180 (${name}) with signal SIGKILL.`);
const EXITED = "Main process exited, code=killed, status=9/KILL";

Deno.test("every kill by systemd counts as giving up, except that of a dead mount's watchdog", () => {
  const found = (...lines: string[]) => linesOfGivingUp(lines.join("\n"));
  const timedOut = line("State 'stop-sigterm' timed out. Killing.");
  assert.deepEqual(found(line(EXITED), killing("sh")), []);
  assert.deepEqual(found(timedOut, line(EXITED), killing("sh")), [timedOut]);
  assert.deepEqual(found(killing("sh"), line(EXITED)), [killing("sh")]);
  assert.deepEqual(found(line(EXITED), killing("umount")), [killing("umount")]);
  assert.deepEqual(found(line(EXITED, "scoutfs@other"), killing("sh")), [killing("sh")]);
});
