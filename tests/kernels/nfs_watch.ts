/**
 * Runs in the guest of nfs.ts, where each start of the program takes many seconds. Keeps the inodes that
 * are waited for in /tmp/waiting, and fails the waiters of those that its arguments name. While
 * /tmp/stage exists it stages the others, all of which have the contents of /tmp/original.
 */

import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { EIO } from "../../format/errno.ts";
import { openMountedVolume } from "../../fs/live/mounted_volume.ts";

const lost = Deno.args.map(Number);
await using volume = await openMountedVolume("/mnt", { blocking: true });
for (;; await sleep(1000)) {
  const inos = [...new Set((await volume.waiters()).map(({ ino }) => ino))];
  for (const ino of inos.filter((ino) => lost.includes(ino))) await volume.failWaiters(ino, EIO);
  for (const ino of existsSync("/tmp/stage") ? inos.filter((ino) => !lost.includes(ino)) : []) {
    await using file = await volume.open(ino);
    await file.stage(await file.version(), 0, Deno.readFileSync("/tmp/original"));
  }
  Deno.writeTextFileSync("/tmp/waiting.new", inos.filter((ino) => !lost.includes(ino)).join(" "));
  Deno.renameSync("/tmp/waiting.new", "/tmp/waiting");
}
