/**
 * Defines the error that a program gets when a rule forbids staging its file, and logs these
 * refusals.
 */

import { EDQUOT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import type { EffectiveRule, Policy } from "../../base/policy/policy.ts";

/**
 * The shortest interval between two logged refusals for one user. A single `grep -r` can cause a
 * million refusals.
 */
const QUIET_MS = 60_000;

/** A rule forbids the fetch. The waiting program receives `errno`. */
export class RefusalError extends FsError {
  constructor(readonly user: number, errno: number, message: string) {
    super(errno, message);
  }
}

export const overLimit = (user: number): RefusalError =>
  new RefusalError(user, EDQUOT, "that would exceed stage_per_day");

export class RefusalLog {
  /** When a refusal was last logged for each user. */
  readonly #loggedAt = new Map<number, number>();

  constructor(private readonly env: Pick<ArchiveEnv, "clock" | "monitor">) {}

  /** `what` gives the beginning of the line, such as `a/b is not staged`. */
  log({ user, message }: RefusalError, what: () => string): void {
    const { clock, monitor } = this.env, now = clock.monotonic();
    if (now - (this.#loggedAt.get(user) ?? -Infinity) < QUIET_MS) return;
    this.#loggedAt.set(user, now);
    monitor.log(`warning: ${what()} for user ${user}: ${message}`);
  }
}

/** Whether the file's rule is unknown, while some rule sets `stage` or `stage_per_day`. */
export const lacksStagingRule = ({ rules }: Policy, rule: EffectiveRule | null): boolean =>
  rule === null && rules.some((rule) => (rule.stage ?? rule.stagePerDay) !== undefined);
