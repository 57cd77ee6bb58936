/**
 * The archive's policy of pauses. Work that repeats pauses in one of three ways, and this file has the
 * figures for all of them:
 * - A *rest* is a multiple of what the work took, so that it keeps to a share of the time.
 * - A *backoff* doubles with each failure in a row.
 * - A *poll* is a share of the time that somebody has waited so far.
 */

const SECOND = 1000, MINUTE = 60 * SECOND, HOUR = 60 * MINUTE;

/** Shares of the time. */
export const SHARE = {
  /** For work that paces itself, or that must go on at once. */
  all: 1,
  /** For a long task that somebody waits for. */
  urgent: 1 / 2,
  /** For work that has achieved nothing, since its next run reads the same backlog again. */
  repeated: 1 / 5,
  /** For work that nobody waits for. */
  background: 1 / 10,
  /** For counting and estimating. */
  estimate: 1 / 20,
} as const;

export const restAfter = (tookMs: number, share: number): number => tookMs * (1 / share - 1);

/** The rest between two readings of so many files, for the rare changes that nothing announces. */
export const rereadAfter = (files: number): number => Math.min(files * SECOND / 50, HOUR);

interface Bounds {
  readonly leastMs: number;
  readonly mostMs: number;
}

export const BACKOFF = {
  /** An hourly job must not keep its alert for an hour after a short outage. */
  job: { leastMs: 15 * SECOND, mostMs: Infinity },
  /** For the files of a command or a request that have to wait. */
  waitingFiles: { leastMs: 500, mostMs: 30 * SECOND },
  refusingTarget: { leastMs: 2 * SECOND, mostMs: 20 * SECOND },
  /** A target that takes packs and does not give them back keeps a useless one from each try. */
  lyingTarget: { leastMs: 2 * SECOND, mostMs: HOUR },
} as const satisfies Record<string, Bounds>;

/** `failures` counts from 1. */
export const backoff = ({ leastMs, mostMs }: Bounds, failures: number): number =>
  Math.min(leastMs * 2 ** (failures - 1), mostMs);

interface Poll extends Bounds {
  readonly share: number;
}

export const POLL = {
  /** For a mount that cannot tell of a new waiter. The time is that since there was one. */
  newWaiters: { share: 1 / 20, leastMs: 10, mostMs: 30 },
  /** The same once there was none for minutes. */
  rareWaiters: { share: 1 / 4000, leastMs: 0, mostMs: 250 },
  /** For a program that waits for data which cannot be staged now. */
  blockedReader: { share: 1 / 4, leastMs: 250, mostMs: 30 * SECOND },
  /** For a user who waits for her request. */
  request: { share: 1 / 10, leastMs: 50, mostMs: 5 * SECOND },
  thaw: { share: 1 / 10, leastMs: SECOND, mostMs: 5 * MINUTE },
  /** For copying while the device stays full and nobody writes, which can last for weeks. */
  fullDevice: { share: 1 / 4, leastMs: 0, mostMs: 10 * SECOND },
  uncopiedFile: { share: 1, leastMs: MINUTE, mostMs: 6 * HOUR },
  /** Each try may be billed. */
  unreadableCopy: { share: 1, leastMs: 0, mostMs: HOUR },
  lostPoint: { share: 1, leastMs: 0, mostMs: 24 * HOUR },
} as const satisfies Record<string, Poll>;

export const pollAfter = ({ share, leastMs, mostMs }: Poll, waitedMs: number): number =>
  Math.min(Math.max(leastMs, share * waitedMs), mostMs);

/**
 * A pause of about `periodMs` that ends at a multiple of it. Waking the process costs more than an idle
 * look does, so loops that pause like this wake it together.
 */
export const inStep = (now: number, periodMs: number): number =>
  1.5 * periodMs - (now + periodMs / 2) % periodMs;
