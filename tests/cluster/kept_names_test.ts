/** Names that the real kernel keeps: they save requests, and never outlive a change. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { hostsTest, leaveClean, type TestHost } from "../helpers/hosts.ts";

const DEEP = "a/b/c/d/e/f/g";

const requests = (host: TestHost): number =>
  Number(Deno.readTextFileSync(`${host.mnt}/.scoutfs/state/requests`));

/** The fewest of some tries: on a loaded machine names expire while they are in use. */
function requestsOf(host: TestHost, work: (round: number) => void): number {
  return Math.min(...[0, 1, 2, 3, 4].map((round) => {
    const before = requests(host);
    work(round);
    return requests(host) - before;
  }));
}

hostsTest("paths and listed files cost few requests", { count: 1 }, async ([host]) => {
  await host.mount();
  await host.sh(
    `mkdir -p ${DEEP}; for d in 0 1 2 3 4; do mkdir $d; seq -f $d/%g 100 | xargs touch; done`,
  );
  const paths = requestsOf(host, () => {
    for (let i = 0; i < 100; i++) existsSync(`${host.mnt}/${DEEP}`);
  });
  assert.ok(paths < 50, `${paths} requests for 100 paths`);
  const listed = requestsOf(host, (round) => {
    const dir = `${host.mnt}/${round}`;
    for (const { name } of [...Deno.readDirSync(dir)]) assert.ok(existsSync(`${dir}/${name}`));
  });
  // Older kernels ask for a page of entries at a time, and only the first comes with inodes.
  assert.ok(listed < 100, `${listed} requests for 100 listed files`);
  await leaveClean([host]);
});

const CHANGES: Record<string, (mnt: string) => void> = {
  "a directory above is moved": (mnt) => Deno.renameSync(`${mnt}/a/b`, `${mnt}/moved`),
  "the file is removed": (mnt) => Deno.removeSync(`${mnt}/${DEEP}/file`),
};

for (const kernel of [null, "5.15"]) {
  const name = `a kept name ends with another host's change, as Linux ${
    kernel ?? "of this machine"
  }`;
  hostsTest(name, { count: 2, members: 1, bytes: 2 ** 30 }, async ([changer, looker]) => {
    await changer.mount();
    if (kernel !== null) looker.variables = { SCOUTFS_AS_KERNEL: kernel };
    for (const [what, change] of Object.entries(CHANGES)) {
      await changer.sh(`mkdir -p ${DEEP}; touch ${DEEP}/file; sync ${DEEP}`);
      // A mount that has lost a lock keeps no names for a while.
      await looker.mount("rw");
      const path = `${looker.mnt}/${DEEP}/file`;
      {
        // In use, so that the kernel cannot be told to forget it.
        using _file = Deno.openSync(path);
        assert.ok(existsSync(path));
        change(changer.mnt);
        assert.ok(!existsSync(path), what);
      }
      await looker.umount();
      await looker.ended();
    }
    await leaveClean([changer]);
  });
}
