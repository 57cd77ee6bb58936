/**
 * Requests that wait for offline data can hit two of the kernel's limits on a FUSE connection. This
 * file raises the limit on the number of background requests, and refuses a limit on the time that
 * a request may take.
 */

import { EINVAL } from "../../format/errno.ts";
import { FsError } from "../io/errors.ts";
import { cString, libc, sysError } from "../sys/libc.ts";
import { openControlFile } from "./abort.ts";
import { CONGESTION_THRESHOLD, MAX_BACKGROUND } from "./init.ts";

/** The largest `max_background` that the kernel accepts. */
const KERNEL_MOST = 65_535;

/**
 * The kernel sends only so many background requests at once: read-ahead, write-out, closes and
 * asynchronous I/O. That bounds our memory, but requests that wait for offline data must not count.
 * Returns a function that raises the limit by the number of these waiters. Call it at every change
 * of that number, because each write of the limit wakes only one of the callers that the old limit
 * held back.
 */
export function backgroundLimit(
  device: string,
  log: (line: string) => void,
): (waiters: number) => void {
  const limits = { max_background: MAX_BACKGROUND, congestion_threshold: CONGESTION_THRESHOLD };
  let files: { fd: number; base: number }[] | undefined;
  return (waiters) => {
    try {
      files ??= Object.entries(limits).map(([name, base]) => ({
        fd: openControlFile(device, name),
        base,
      }));
      for (const { fd, base } of files) {
        const text = cString(`${Math.min(base + waiters, KERNEL_MOST)}`);
        if (libc.write(fd, text, text.length - 1) < 0) throw sysError("max_background");
      }
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      files = [];
      log(`warning: asynchronous I/O that waits for offline data can block others: ${e.message}`);
    }
  };
}

/** Throws EINVAL if the kernel (6.15 or newer) limits the time of a request. */
export function checkRequestTimeout(): void {
  const set = ["default_request_timeout", "max_request_timeout"]
    .map((name) => ({ name, seconds: sysctl(name) })).filter(({ seconds }) => seconds > 0);
  if (set.length === 0) return;
  const seconds = Math.min(...set.map((s) => s.seconds));
  throw new FsError(
    EINVAL,
    `the kernel would abort this mount when a program waits ${seconds} s for offline data or for ` +
      `the cluster; run sysctl ${set.map((s) => `fs.fuse.${s.name}=0`).join(" ")} and mount again`,
  );
}

function sysctl(name: string): number {
  try {
    return Number(Deno.readTextFileSync(`/proc/sys/fs/fuse/${name}`));
  } catch (e) {
    if (e instanceof Deno.errors.NotFound) return 0;
    throw e;
  }
}
