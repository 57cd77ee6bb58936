/**
 * How many parts of an upload are sent at once. On a slow line many would only time out, and on a long
 * one few leave it idle. An upload goes on from what the last one has found.
 */

import { PARTS_AT_ONCE } from "./part_buffers.ts";

const FEWEST_PARTS = 2;
const QUICK_PART_MS = 5000;

export class UploadWindow {
  parts = FEWEST_PARTS;

  sent(tookMs: number): void {
    const parts = this.parts + (tookMs < QUICK_PART_MS ? 1 : -1);
    this.parts = Math.min(Math.max(parts, FEWEST_PARTS), PARTS_AT_ONCE);
  }

  /** After a failure: the line may have become slow. */
  reset(): void {
    this.parts = FEWEST_PARTS;
  }
}
