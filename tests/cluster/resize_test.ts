/** `resize-devices` in a cluster whose hosts notice one after another that a device has grown. */

import assert from "node:assert/strict";
import { hostsTest, leaveClean } from "../helpers/hosts.ts";

hostsTest(
  "a volume grows only when every host sees the space",
  { count: 2, members: 1 },
  async (hosts) => {
    const [a, b] = hosts;
    await a.mount();
    await b.mount("rw");
    const image = (await a.sh(`losetup -nO BACK-FILE ${a.data}`)).trim();
    const bytes = Deno.statSync(image).size + (64 << 20);
    Deno.truncateSync(image, bytes);
    const resize = () => a.scoutfs("resize-devices", "-d", `${bytes}`, a.mnt);
    await a.sh(`losetup -c ${a.data}`);
    assert.match((await resize()).err, /as each host sees it: rescan/);
    assert.match(await a.log(), /the node at [\d.]+ sees a smaller device/);
    await b.sh(`losetup -c ${b.data}`);
    assert.equal((await resize()).code, 0);
    assert.equal(
      (await b.scoutfs("statfs", "-s", "total_data_blocks", "-p", b.mnt)).out,
      `${bytes / 4096}\n`,
    );
    await leaveClean(hosts);
  },
);
