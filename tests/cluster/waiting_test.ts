/** Waiting for offline data on real mounts: the cases of waiting.py, and a short recall_soak.ts. */

import assert from "node:assert/strict";
import { hostsTest, leaveClean } from "../helpers/hosts.ts";
import { sampleOr } from "../helpers/long.ts";
import { python, RECALL_HOSTS, recallSoak } from "./recall_soak.ts";
import { skipsPart } from "../helpers/kernel_limits.ts";

/** Its functions without parameters. */
const SCRIPT = Deno.readTextFileSync(new URL("waiting.py", import.meta.url));
const CASES = [...SCRIPT.matchAll(/^def (\w+)\(\):/gm)].map((m) => m[1]);

skipsPart("offlineMappings", "loads and stores of shared mappings wait for offline data");
skipsPart("earlierClosesQueue", "the soak's agent releases through .scoutfs/ino too");
skipsPart("tmpfile", "an agent moves blocks from a file that O_TMPFILE has made");

/** In these cases a process closes a file, or exits, while another process's write waits for it. */
const CLOSING = [
  "later_waiters_of_a_file_can_be_killed_before_the_first",
  "handles_and_watches_are_the_files_own_during_a_wait",
  "locks_of_a_waiting_writer_keep_everybody_out",
  "the_first_lock_during_a_wait_keeps_everybody_out",
];
const SKIPPED = CLOSING.filter((name) => skipsPart("closesQueue", name.replaceAll("_", " ")));

hostsTest("waiting for offline data", RECALL_HOSTS, async (hosts, t) => {
  for (const host of hosts) await host.mount();
  assert.ok(CASES.length > 0);
  for (const name of CASES.filter((name) => !SKIPPED.includes(name))) {
    await t.step(name.replaceAll("_", " "), async () => {
      await python(hosts[0], "waiting.py", name, ...hosts.map((host) => host.mnt));
    });
  }
  for (const host of hosts) assert.doesNotMatch(await host.log(), / error: /);
  await leaveClean(hosts);
});

hostsTest("files are released and staged under load and kills", RECALL_HOSTS, async (hosts) => {
  await recallSoak(hosts, sampleOr(5, 10));
});
