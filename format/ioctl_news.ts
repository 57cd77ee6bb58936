/** AWAIT_NEWS, an ioctl of our own by which an archive agent sleeps until its mount has work for it. */

import { View } from "./bytes.ts";

/** Only whether two counts are equal has a meaning. */
export interface NewsCounts {
  readonly waiters: number;
  readonly changes: number;
}

/** The call also returns when `changes` differs. */
export const NEWS_OF_CHANGES = 1;
/** The call counts as a new waiter, and so ends all other calls. */
export const NEWS_WAKES = 2;

/**
 * The call takes the counts that its caller has seen, and returns the present ones.
 *
 *      0 le32             waiters
 *      4 le32             changes
 *      8 le32             timeout_ms
 *     12 le32             flags
 */
export class IocAwaitNews extends View implements NewsCounts {
  static readonly SIZE = 16;
  get waiters(): number {
    return this.v.getUint32(this.o, true);
  }
  set waiters(n: number) {
    this.v.setUint32(this.o, n, true);
  }
  get changes(): number {
    return this.v.getUint32(this.o + 4, true);
  }
  set changes(n: number) {
    this.v.setUint32(this.o + 4, n, true);
  }
  get timeoutMs(): number {
    return this.v.getUint32(this.o + 8, true);
  }
  set timeoutMs(n: number) {
    this.v.setUint32(this.o + 8, n, true);
  }
  get flags(): number {
    return this.v.getUint32(this.o + 12, true);
  }
  set flags(n: number) {
    this.v.setUint32(this.o + 12, n, true);
  }
}
