/**
 * Writes a daemon's log to standard error without ever waiting for its reader. A journal on a
 * failing disk, a container's log driver or a paused terminal would otherwise stop the whole
 * daemon, and with it every program that needs a mount or offline data.
 *
 * Invariants:
 * - While the reader keeps up, a line is written before `add` returns.
 * - Lines keep their order. If too many wait, the newest are dropped, and the log says how many.
 */

import { bytesOfText } from "../../format/text.ts";
import { libc, POLLOUT } from "../../fs/sys/libc.ts";

const MOST_WAITING_BYTES = 1 << 20;
const RETRY_MS = 100;
/** A pipe that poll(2) calls writable takes this much without blocking (PIPE_BUF). */
const WRITE_BYTES = 4096;

/** A descriptor that has failed counts as ready too, and the write then reports that failure. */
function isStderrReady(): boolean {
  const pollfd = new Int32Array([2, POLLOUT]);
  return libc.poll(new Uint8Array(pollfd.buffer), 1, 0) > 0;
}

export class LogQueue {
  readonly #waiting: Uint8Array[] = [];
  #bytes = 0;
  #dropped = 0;
  #isRetryDue = false;
  #isHeld = false;

  /** `format` turns a line into what is written, without the newline. */
  constructor(private readonly format: (line: string) => string) {}

  readonly add = (line: string): void => {
    if (this.#dropped > 0 || this.#bytes >= MOST_WAITING_BYTES) this.#dropped++;
    else this.#push(line);
    this.#flush();
  };

  /** Writes a line in another thread, because it may take long. Later lines wait for it. */
  addSlowly(line: string): void {
    this.#isHeld = true;
    void Promise.allSettled([Deno.stderr.write(bytesOfText(`${this.format(line)}\n`))]).then(() => {
      this.#isHeld = false;
      this.#flush();
    });
  }

  #push(line: string): void {
    const bytes = bytesOfText(`${this.format(line)}\n`);
    this.#waiting.push(bytes);
    this.#bytes += bytes.length;
  }

  #flush(): void {
    if (this.#isHeld) return;
    while (this.#waiting.length > 0 && isStderrReady()) {
      const [first] = this.#waiting, written = writeSome(first);
      this.#bytes -= written;
      if (written < first.length) this.#waiting[0] = first.subarray(written);
      else this.#waiting.shift();
      if (this.#waiting.length > 0 || this.#dropped === 0) continue;
      this.#push(`warning: ${this.#dropped} lines were dropped, because nobody read the log`);
      this.#dropped = 0;
    }
    if (this.#waiting.length === 0 || this.#isRetryDue) return;
    this.#isRetryDue = true;
    Deno.unrefTimer(setTimeout(() => {
      this.#isRetryDue = false;
      this.#flush();
    }, RETRY_MS));
  }
}

/**
 * Returns how many bytes were written. If the write fails, all bytes count as written, because a
 * reader that is gone must not end a daemon.
 */
function writeSome(bytes: Uint8Array): number {
  try {
    return Deno.stderr.writeSync(bytes.subarray(0, WRITE_BYTES));
  } catch (e) {
    return e instanceof Deno.errors.WouldBlock ? 0 : bytes.length;
  }
}
