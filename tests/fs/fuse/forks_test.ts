/** Which READs the mount protects from a fork. cluster/waiting.py shows the harm on old kernels. */

import assert from "node:assert/strict";
import { O_DIRECT } from "../../../format/linux.ts";
import { Forks } from "../../../fs/fuse/forks.ts";
import { offerOf } from "../../../fs/fuse/kernels.ts";
import { ProcThreads } from "../../../fs/sys/caller_threads.ts";
import { readArgumentsIn } from "../../../fs/sys/read_calls.ts";

const READ = { pid: 7, node: 2, ino: 2 };

Deno.test("a thread's first READ is protected, and then the first after each new process", () => {
  let newest = 100;
  const forks = new Forks(offerOf("6.8"), { newestPid: () => newest });
  assert.ok(forks.mayHaveHit(READ, 0));
  forks.protecting(READ.pid);
  assert.ok(!forks.mayHaveHit(READ, 0));
  assert.ok(forks.mayHaveHit({ ...READ, pid: 8 }, 0));
  newest++;
  forks.protecting(8);
  assert.ok(forks.mayHaveHit(READ, 0));
});

Deno.test("every READ is protected if the newest pid is unknown", () => {
  const forks = new Forks(offerOf("6.1"), { newestPid: () => null });
  forks.protecting(READ.pid);
  assert.ok(forks.mayHaveHit(READ, 0));
});

Deno.test("O_DIRECT is protected only on an alias, and nothing is on Linux 6.12", () => {
  const on = (release: string) => new Forks(offerOf(release), { newestPid: () => 1 });
  assert.ok(!on("6.1").mayHaveHit(READ, O_DIRECT));
  assert.ok(on("6.1").mayHaveHit({ ...READ, node: 2 ** 51 + 1 }, O_DIRECT));
  assert.ok(!on("6.12").mayHaveHit(READ, 0));
});

Deno.test("the host's newest pid changes with a fork", () => {
  const threads = new ProcThreads(null as never, "0:0"), before = threads.newestPid();
  new Deno.Command("true").outputSync();
  assert.ok(before! > 0 && threads.newestPid()! > 0);
  assert.notEqual(threads.newestPid(), before);
});

Deno.test("a worker of io_uring is in no read call, although it shows its creator's", () => {
  const call = `${Deno.build.arch === "aarch64" ? 67 : 17} 0x3 0x7000 0x10 0x20 0x0 0x0`;
  assert.equal(readArgumentsIn(`${call} 0x7ffc0000 0x7f000000`)?.address, 0x7000n);
  assert.equal(readArgumentsIn(`${call} 0x0 0x0`), null);
});
