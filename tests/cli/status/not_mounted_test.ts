/** What `status` says of a volume that systemd has not begun to mount, or that has lost its device. */

import assert from "node:assert/strict";
import { awaitedUnits } from "../../../cli/status/not_mounted.ts";
import { PROGRAM } from "../../helpers/hosts.ts";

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

Deno.test("a mount whose device has vanished is critical, and is told the cure", () => {
  const mount = { meta: "/dev/vanished", mountpoint: "/mnt", fsid: "1", rid: "2" };
  const { stdout } = new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", "--no-check", PROGRAM, "status"],
    env: { SCOUTFS_STATUS_OF: JSON.stringify(mount) },
  }).outputSync();
  assert.match(new TextDecoder().decode(stdout), /"critical".*vanished is gone.*restart the mount/);
});
