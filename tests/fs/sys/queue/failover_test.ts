/** Which devices are never called synchronously, on a model of sysfs. */

import assert from "node:assert/strict";
import { mayFailOver } from "../../../../fs/sys/queue/failover.ts";

Deno.test("a device may fail over if anything below it is multipath, SCSI or remote NVMe", () => {
  const root = Deno.makeTempDirSync();
  const files = {
    "sda/device/scsi_disk/0": "",
    "sda/sda1/partition": "1\n",
    "mpath/dm/uuid": "mpath-3600\n",
    "local/device/transport": "pcie\n",
    "local/p1/partition": "1\n",
    "rdma/device/transport": "rdma\n",
    "localhead/device/nvme0/transport": "pcie\n",
    "fchead/device/nvme1/transport": "fc\n",
    "lv/dm/uuid": "LVM-1\n",
    "locallv/dm/uuid": "LVM-2\n",
    "loop/size": "8\n",
  };
  for (const [name, text] of Object.entries(files)) {
    Deno.mkdirSync(`${root}/${name.replace(/[^/]+$/, "")}`, { recursive: true });
    Deno.writeTextFileSync(`${root}/${name}`, text);
  }
  for (const [upper, lower] of [["lv", "sda/sda1"], ["locallv", "local/p1"]]) {
    Deno.mkdirSync(`${root}/${upper}/slaves`);
    Deno.symlinkSync(`${root}/${lower}`, `${root}/${upper}/slaves/lower`);
  }
  const remote = ["sda", "sda/sda1", "mpath", "rdma", "fchead", "lv"];
  const local = ["local", "local/p1", "localhead", "locallv", "loop", "missing"];
  const found = [...remote, ...local].filter((name) => mayFailOver(`${root}/${name}`));
  Deno.removeSync(root, { recursive: true });
  assert.deepEqual(found, remote);
});
