/** When a thread counts as having taken a reply. */

import assert from "node:assert/strict";
import { MAX_BLIND_CALLS, ReplyWatch, threadFiles } from "../../../fs/sys/reply_watch.ts";
import { settle } from "../../helpers/local_cluster.ts";

const stat = (state: string, time = 0, flags = 0): string =>
  `7 (a) S b) ${state} 1 7 7 0 -1 ${flags} 9 9 9 9 ${time} 5 0 0`;

/** After one look at each of `stats`. */
async function hasTaken(stats: (string | null)[], stack = ""): Promise<boolean> {
  let shown: string | null = null;
  const watch = new ReplyWatch((name) => Promise.resolve(name === "stat" ? shown : stack));
  for (shown of stats) {
    watch.hasTaken();
    await settle();
  }
  return watch.hasTaken();
}

Deno.test("a thread that sleeps, is stopped or has ended has taken its reply", async () => {
  for (const shown of [stat("S"), stat("T"), stat("Z"), null]) assert.ok(await hasTaken([shown]));
});

Deno.test("a runnable thread must have run, and not to reclaim memory", async () => {
  assert.ok(!await hasTaken(Array(2 * MAX_BLIND_CALLS).fill(stat("R", 50))));
  assert.ok(!await hasTaken([stat("R", 50), stat("R", 52)]));
  assert.ok(await hasTaken([stat("R", 50), stat("R", 53)]));
  assert.ok(!await hasTaken([stat("R", 50), stat("R", 60, 0x800), stat("R", 61)]));
});

Deno.test("a starved thread has taken its reply if it was preempted in user mode", async () => {
  const frames = (...names: string[]) => names.map((name) => `[<0>] ${name}+0x1/0x9\n`).join("");
  const tick = ["irqentry_exit", "asm_sysvec_apic_timer_interrupt"], call = "do_syscall_64";
  assert.ok(await hasTaken([stat("R")], frames(...tick)));
  assert.ok(await hasTaken([stat("R")], frames("exit_to_usermode_loop", call)));
  assert.ok(!await hasTaken([stat("R")], frames(...tick, "lookup_fast", call)));
  assert.ok(!await hasTaken([stat("R")], frames("request_wait_answer", "fuse_lookup_name", call)));
  assert.ok(!await hasTaken([stat("R")], frames("fuse_lookup", "exit_to_user_mode_loop", call)));
});

Deno.test("an uninterruptible sleep counts unless it is within the taking", async () => {
  assert.ok(!await hasTaken([stat("D")], "d_alloc_parallel\nfuse_readdir_uncached"));
  assert.ok(!await hasTaken([stat("D")], "fuse_iget\nfuse_lookup_name"));
  assert.ok(await hasTaken([stat("D")], "request_wait_answer\nfuse_lookup_name"));
  assert.ok(await hasTaken([stat("D")], "d_alloc_parallel\nlookup_slow"));
});

Deno.test("a thread that is not shown is waited for, but not without end", async () => {
  assert.ok(!await hasTaken(Array(MAX_BLIND_CALLS - 1).fill(stat("D"))));
  assert.ok(await hasTaken(Array(MAX_BLIND_CALLS).fill(stat("D"))));
});

Deno.test("a real process that only computes is seen to have gone on", async () => {
  await using child = new Deno.Command("sh", { args: ["-c", "while :; do :; done"] }).spawn();
  const watch = new ReplyWatch(threadFiles(child.pid));
  while (!watch.hasTaken()) await new Promise((go) => setTimeout(go, 5));
  child.kill();
  await child.status;
  assert.equal(await threadFiles(child.pid)("stat"), null);
});
