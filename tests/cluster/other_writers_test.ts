/** Commands that would destroy a volume which another host uses, although they are forced. */

import assert from "node:assert/strict";
import { hostsTest, leaveClean } from "../helpers/hosts.ts";

hostsTest(
  "no force destroys a volume that another host is writing",
  { count: 2 },
  async (hosts) => {
    const [a, b] = hosts, dump = `${b.dir}/dump`;
    assert.equal((await b.scoutfs("metadump", b.meta, dump)).code, 0);
    await a.mount();
    await a.sh("echo kept >file; sync file");
    const refused = async (why: RegExp, ...args: string[]) => {
      const { code, out, err } = await b.scoutfs(...args);
      assert.notEqual(code, 0);
      assert.match(out + err, why);
    };
    const maybe = /may be mounted on another host.*-f twice/, seen = /another host is writing/;
    await refused(maybe, "mkfs", "-A", "-f", b.meta, b.data);
    await refused(maybe, "metarestore", "-f", dump, b.meta);
    await refused(seen, "mkfs", "-A", "-ff", b.meta, b.data);
    await refused(seen, "fsck", "-y", "--force", b.meta, b.data);
    assert.match((await b.tryMount("quorum_slot_nr=1,assume_fenced")).err, seen);
    assert.equal(await a.sh("cat file; echo more >file; sync file"), "kept\n");

    await a.crash();
    await refused(maybe, "mkfs", "-A", "-f", b.meta, b.data);
    const made = await b.scoutfs("mkfs", "-A", "-ff", b.meta, b.data);
    assert.equal(made.code, 0, made.err);
    await leaveClean(hosts);
  },
);
