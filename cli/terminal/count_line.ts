/**
 * The progress line of `metadump`, `metarestore` and `stage`. It shows the amount done, the total
 * if that is known, and the rate.
 */

import { LG_SIZE } from "../../format/constants.ts";
import { tryWriteError } from "./output.ts";
import { formatSize } from "./sizes.ts";

const INTERVAL_MS = 200;

/** A progress line on standard error. By default, it is shown only on a terminal. */
export class CountLine {
  readonly #begin: number;
  #last = -Infinity;
  #shown = false;

  /** `done` is the verb with which the line begins, e.g. "dumped". */
  constructor(
    private readonly done: string,
    private readonly shows: boolean = Deno.stderr.isTerminal(),
    private readonly now: () => number = () => performance.now(),
    private readonly write: (text: string) => void = tryWriteError,
  ) {
    this.#begin = now();
  }

  /** Shows the progress as a number of metadata blocks. */
  show(blocks: number): void {
    const bytes = blocks * LG_SIZE;
    this.#show(bytes, () => `${blocks} blocks (${formatSize(bytes)})`);
  }

  showBytes(bytes: number, all: number): void {
    this.#show(bytes, () => `${formatSize(bytes)} of ${formatSize(all)}`);
  }

  #show(bytes: number, amount: () => string): void {
    if (!this.shows) return;
    const at = this.now();
    if (at - this.#last < INTERVAL_MS) return;
    this.#last = at;
    const seconds = (at - this.#begin) / 1000;
    const rate = seconds > 0 ? `, ${formatSize(bytes / seconds)}/s` : "";
    this.write(`\r\x1b[K${this.done} ${amount()}${rate}`);
    this.#shown = true;
  }

  /** Erases the progress line, so that other lines can be printed. */
  clear(): void {
    if (!this.#shown) return;
    this.write("\r\x1b[K");
    this.#shown = false;
  }
}
