/** Single situations around offline data, over the model of the kernel. */

import assert from "node:assert/strict";
import { EPERM } from "../../format/errno.ts";
import { bytesOfText } from "../../format/text.ts";
import { CMD_LOCK } from "../../format/wire.ts";
import { isHiddenNode } from "../../fs/fuse/hidden_tree.ts";
import { sleep } from "../../fs/io/env.ts";
import { create } from "../../fs/ops/names.ts";
import { Archive } from "./archive.ts";
import type { SimHost } from "./host.ts";
import { open, withTwoHosts } from "./two_hosts.ts";

/** Counts a host's requests for locks from now on. */
function lockRequests({ fs: { link } }: SimHost): () => number {
  const { submit } = link;
  let count = 0;
  link.submit = (cmd, payload, complete) => {
    if (cmd === CMD_LOCK) count++;
    return submit(cmd, payload, complete);
  };
  return () => count;
}

Deno.test("waiting writers ask for no lock, and for one a second beside a busy neighbour", () =>
  withTwoHosts(async (a, b) => {
    const archive = new Archive(), file = await open(a, "archived");
    await open(a, "busy");
    await a.kernel.write(file, 0, 7);
    await archive.release(a.kernel, file, 0);
    const writes = [a.kernel.write(file, 1, 8), b.kernel.write(await open(b, "archived"), 2, 9)];
    await sleep(a.fs.clock, 30_000);
    const asked = lockRequests(a);
    await sleep(a.fs.clock, 60_000);
    assert.equal(asked(), 0);

    const busy = await open(b, "busy");
    for (const end = b.fs.clock.now() + 20_000; b.fs.clock.now() < end;) {
      await b.kernel.write(busy, 0, 1);
      assert.deepEqual([a.fs.waiters.size, b.fs.waiters.size], [1, 1]);
      await sleep(b.fs.clock, 10);
    }
    // Seven shorter pauses come first.
    assert.ok(asked() > 0 && asked() <= 20 + 7, `${asked()} requests`);
    await archive.stage(b.kernel, b.kernel.node(file.node.ino), 0);
    await Promise.all(writes);
    assert.deepEqual(await Promise.all([0, 1, 2].map((p) => a.kernel.read(file, p))), [7, 8, 9]);
  }));

Deno.test("an entry .scoutfs that another program made is reached only by renaming it", () =>
  withTwoHosts(async ({ fs, kernel }) => {
    const root = { uid: 0, gid: 0, pid: 0, umask: 0 }, name = bytesOfText(".scoutfs");
    const ino = await fs.runner.run((op) => create(op, fs, 1, name, 0o40755), root);
    await sleep(fs.clock, 1_000);
    await kernel.list(1);
    assert.ok(isHiddenNode((await kernel.lookup(1, ".scoutfs"))!.ino));
    await kernel.rename(1, ".scoutfs", 1, "found");
    assert.equal((await kernel.lookup(1, "found"))?.ino, ino);
  }));

Deno.test("nothing is renamed to .scoutfs in the root, but to names that end so", () =>
  withTwoHosts(async ({ fs, kernel }) => {
    const root = { uid: 0, gid: 0, pid: 0, umask: 0 }, name = bytesOfText("a");
    const ino = await fs.runner.run((op) => create(op, fs, 1, name, 0o40755), root);
    await assert.rejects(kernel.rename(1, "a", 1, ".scoutfs"), { errno: EPERM });
    await kernel.rename(1, "a", 1, "a.scoutfs");
    assert.equal((await kernel.lookup(1, "a.scoutfs"))?.ino, ino);
  }));
