/** What `status` says of a volume that systemd has not begun to mount. */

import assert from "node:assert/strict";
import { awaitedUnits } from "../../../cli/status/not_mounted.ts";

const JOBS = `  1 multi-user.target                    start waiting
 87 scoutfs@vol.service                  start waiting
 88 network-online.target                start waiting
 89 systemd-networkd-wait-online.service start running
 90 scoutfs-wait@vol.service             start running`;

Deno.test("a mount that systemd holds back names the units that have not finished", () => {
  assert.match(
    awaitedUnits("scoutfs@vol", JOBS).join(),
    /still waits for systemd-networkd-wait-online\.service$/,
  );
  assert.deepEqual(awaitedUnits("scoutfs@other", JOBS), []);
  assert.deepEqual(awaitedUnits("scoutfs@vol", "systemctl is not installed"), []);
});
