/**
 * Notices when the configuration file has changed, and offers the new contents to a daemon: the
 * agent, or `archive mount`.
 *
 * Invariant: a file that is seen to be open for writing, or to have changed since the last reading,
 * is not offered unless SIGHUP asks for it. The first half of a file can be a valid configuration
 * that lacks the rules which keep files online.
 */

import { Buffer } from "node:buffer";
import type { ArchiveClock } from "../../base/env.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import type { Monitor } from "../../base/monitor.ts";
import { EAGAIN, EBUSY } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { closeFd, cString, errno, libc, O_CLOEXEC, O_RDONLY } from "../../../fs/sys/libc.ts";
import { inStep, restAfter, SHARE } from "../../base/pauses.ts";
import { configBytesInBackground } from "../env.ts";

const ALERT = "configuration";
const LOOK_MS = 1000;
/**
 * A refused file is offered again after at least this long. It may have become valid, for example
 * because `init` has labelled a new target or a user was added.
 */
export const RETRY_MS = 10_000;

const F_SETSIG = 10, F_SETLEASE = 1024, F_RDLCK = 0, SIGURG = 23;

/**
 * Whether some process has the file open for writing. Tests that by asking for a read lease, which
 * the kernel refuses for such a file. Returns false if that test is not possible.
 */
function isOpenForWriting(path: string): boolean {
  const fd = libc.open(cString(path), O_RDONLY | O_CLOEXEC, 0);
  if (fd < 0) return false;
  // A writer that opens the file before we close it breaks the lease. The default signal for that
  // would kill this process, so choose SIGURG, which is ignored.
  const isRefused = libc.fcntl(fd, F_SETSIG, SIGURG) === 0 &&
    libc.fcntl(fd, F_SETLEASE, F_RDLCK) < 0 && errno() === EAGAIN;
  closeFd(fd);
  return isRefused;
}

/** The file's bytes, or the reason why they cannot be used. */
type ConfigBytes = Uint8Array | FsError;

const areEqual = (a: ConfigBytes, b: ConfigBytes | undefined): boolean =>
  a instanceof Uint8Array
    ? b instanceof Uint8Array && Buffer.compare(a, b) === 0
    : b instanceof FsError && a.message === b.message;

/** Applies a new configuration, or throws the reason why not. `isAsked` is true after SIGHUP. */
type Take = (bytes: Uint8Array, isAsked: boolean) => Promise<void>;

export class ConfigWatch implements Disposable {
  #isAsked = false;
  #previous: ConfigBytes | undefined;
  #refused: { reading: ConfigBytes; line: string; tookMs: number; until: number } | null = null;
  #endPause = () => {};
  readonly #ask = () => {
    this.#isAsked = true;
    this.#endPause();
  };

  constructor(
    private readonly path: string,
    private inForce: Uint8Array,
    private readonly monitor: Monitor,
  ) {
    Deno.addSignalListener("SIGHUP", this.#ask);
  }

  [Symbol.dispose](): void {
    Deno.removeSignalListener("SIGHUP", this.#ask);
  }

  /**
   * Watches the file until `clock.sleep` rejects, which it does when the daemon stops. `afterLook`
   * is called about once a second, and never during a `take`.
   */
  async run(clock: ArchiveClock, take: Take, afterLook?: () => Promise<void>): Promise<never> {
    for (;;) {
      const asked = new Promise<void>((resolve) => this.#endPause = resolve);
      // If the file has changed, wait a full `LOOK_MS` for it to settle. Otherwise use `inStep`,
      // which can shorten the wait.
      const ms = areEqual(this.inForce, this.#previous) ? inStep(clock.now(), LOOK_MS) : LOOK_MS;
      if (!this.#isAsked) await Promise.race([clock.sleep(ms), asked]);
      await this.#look(take);
      // Raise the alert on every round, because an agent that stops being keeper drops all alerts.
      if (this.#refused === null) this.monitor.clear(ALERT);
      else this.monitor.raise(ALERT, this.#refused.line);
      await afterLook?.();
    }
  }

  async #read(isAsked: boolean): Promise<ConfigBytes> {
    try {
      const bytes = await configBytesInBackground(this.path);
      if (isAsked || areEqual(bytes, this.inForce) || !isOpenForWriting(this.path)) return bytes;
      return new FsError(EBUSY, `${this.path} is open for writing: close it, or send SIGHUP`);
    } catch (e) {
      return rethrowIfFatal(e);
    }
  }

  async #look(take: Take): Promise<void> {
    // Reset the flag before reading, so that a SIGHUP during the read asks for another one.
    const isAsked = this.#isAsked;
    this.#isAsked = false;
    const reading = await this.#read(isAsked), refused = this.#refused;
    // Require two equal readings, because a script may write the file in several steps.
    const hasSettled = areEqual(reading, this.#previous);
    this.#previous = reading;
    if (!isAsked && areEqual(reading, this.inForce)) return void (this.#refused = null);
    const isRetry = !isAsked && refused !== null && areEqual(reading, refused.reading);
    if (isRetry ? performance.now() < refused.until : !isAsked && !hasSettled) return;
    const began = performance.now();
    try {
      if (reading instanceof FsError) throw reading;
      await take(reading, isAsked);
      [this.inForce, this.#refused] = [reading, null];
      this.monitor.log(`reloaded ${this.path}`);
    } catch (e) {
      const line = `the earlier configuration stays in force: ${rethrowIfFatal(e).message}`;
      // Drop the old alert, so that each new mistake is logged.
      if (!isRetry) this.monitor.drop(ALERT);
      // Rest long only if two tries in a row were slow. One may have waited for a node that hung.
      const now = performance.now(), tookMs = now - began;
      const restMs = isRetry ? restAfter(Math.min(tookMs, refused.tookMs), SHARE.background) : 0;
      this.#refused = { reading, line, tookMs, until: now + Math.max(RETRY_MS, restMs) };
    }
  }
}
