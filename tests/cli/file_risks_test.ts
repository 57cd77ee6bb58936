/** The warnings of `scoutfs setup` about names of devices and modes of files. */

import assert from "node:assert/strict";
import { FENCE_HOME } from "../../cli/fenced/host_table.ts";
import { exposedPasswords, lastingName, unstableNames } from "../../cli/setup/file_risks.ts";

Deno.test("setup finds the lasting name of a numbered device, and warns of a definition without it", () => {
  const dir = Deno.makeTempDirSync(), link = `${dir}/wwn-1`;
  Deno.symlinkSync("/dev/sdb", link);
  Deno.symlinkSync("/dev/sdb", `${dir}/x\\x20y`);
  const lasting = (device: string) => lastingName(device, dir, Deno.readLinkSync);
  assert.deepEqual(["/dev/sdb", "/dev/sdc", link].map(lasting), [link, "/dev/sdc", link]);
  assert.deepEqual(unstableNames(["/dev/sdb", "/dev/sdc", link], lasting), [
    `/dev/sdb can be another disk after a boot: name it ${link}`,
  ]);
  Deno.removeSync(dir, { recursive: true });
  assert.deepEqual(unstableNames(["/dev/sdb"], lasting), []);
});

Deno.test("setup warns of a password that other users can read", () => {
  const dir = Deno.makeTempDirSync();
  for (const [command, file] of [["ipmi", "bmc.password"], ["pdu", "pdu.conf"]]) {
    Deno.writeTextFileSync(`${dir}/${file}`, "secret");
    const warningsAt = (mode: number) => {
      Deno.chmodSync(`${dir}/${file}`, mode);
      return exposedPasswords(`${FENCE_HOME}/${command}`, dir).length;
    };
    assert.deepEqual([0o644, 0o640, 0o600].map(warningsAt), [1, 1, 0]);
  }
  Deno.removeSync(dir, { recursive: true });
});
