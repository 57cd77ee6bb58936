/**
 * Limits the keeper's passes over the whole archive (reclaiming and verifying) to `audit.share` of
 * its time, even when they fail. A failed pass remains due, so one that fails near its end would
 * otherwise read the whole catalog every hour.
 */

import { FsError } from "../../../fs/io/errors.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { restAfter } from "../../base/pauses.ts";
import type { Archive } from "../../stored/state/home.ts";

/**
 * Runs `pass`. If it is too soon after a failure, throws that failure again instead, so that its
 * alert stays raised.
 */
export async function unlessJustFailed<T>(
  { home, clock, policy: { audit } }: Archive,
  key: "reclaim.failed" | "verify.failed",
  pass: () => Promise<T>,
): Promise<T> {
  const last = await home.get(key), began = clock.monotonic();
  if (last !== null) {
    const pauseMs = Math.min(restAfter(last.tookMs, audit.share), audit.everyMs);
    if (Math.abs(clock.now() - last.at) < pauseMs) throw new FsError(last.errno, last.message);
  }
  try {
    const result = await pass();
    if (last !== null) await home.set(key, null);
    return result;
  } catch (e) {
    const { errno, message } = rethrowIfFatal(e), tookMs = clock.monotonic() - began;
    // If recording the failure fails too, still report the pass's own error.
    await home.set(key, { at: clock.now(), tookMs, errno, message }).catch(rethrowIfFatal);
    throw e;
  }
}
