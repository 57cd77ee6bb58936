/**
 * Enforces `stage_per_day`, the limit on how much one user may stage in a day. Each process counts
 * the bytes that it stages in memory, writes its counts to the volume, and adds the counts that the
 * other processes have written there (state/staged_counts.ts).
 *
 * Invariants:
 * - A process writes a charge before it reads the other processes' counts, so two processes cannot
 *   both grant the rest of an allowance. Only `SLACK` is granted without this exchange.
 * - If the volume cannot store the counts, no user is refused for that reason. The counts stay in
 *   memory until they can be written.
 */

import { FsError } from "../../../fs/io/errors.ts";
import { type ArchiveEnv, newId } from "../../base/env.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { together } from "../../base/together.ts";
import type { EffectiveRule } from "../../base/policy/policy.ts";
import {
  type CountsEnv,
  exchangeCounts,
  hourOf,
  isCurrent,
  ruleIdOf,
  type StagedCount,
} from "../../stored/state/staged_counts.ts";

/**
 * The fraction of a user's limit that a process may charge before it must write its counts to the
 * volume. If it wrote them for each small file, nodes that stage for the same user would each have
 * to commit once per file.
 */
const SLACK = 1 / 1000;
/** Small charges are written after this delay. Other processes' counts are cached for as long. */
const LAG_MS = 1000;

/** Corrects a charge to the number of bytes that were really fetched. */
export type Settle = (bytes: number) => void;

/**
 * Runs `work` with access to the volume, for a process that does not keep the volume open. Fails
 * with an `FsError` if the volume cannot be reached.
 */
export type Visit = <T>(work: (env: CountsEnv) => Promise<T>) => Promise<T>;

type AllowanceEnv =
  & Pick<ArchiveEnv, "clock" | "random" | "monitor">
  & (CountsEnv | { readonly visit: Visit });

/** The bytes that one user has staged under one rule. */
class AllowanceAccount {
  /** This process's bytes, by the hour. */
  readonly own = new Map<number, number>();
  /** The other processes' bytes by the hour, as they were last read. */
  others = new Map<number, number>();
  /** The hours whose count in `own` has changed since it was last written to the volume. */
  readonly unwritten = new Set<number>();
  /**
   * The sum of the absolute changes to `own`, in bytes, since the last attempt to exchange counts
   * with the volume.
   */
  drift = 0;
  exchangedAt = -Infinity;
  usedAt = 0;

  constructor(readonly user: number, readonly rule: string) {}

  spent(now: number): number {
    let sum = 0;
    for (const hours of [this.own, this.others]) {
      for (const [hour, bytes] of hours) if (isCurrent(hour, now)) sum += bytes;
    }
    return sum;
  }
}

const keyOf = ({ user, rule }: Pick<StagedCount, "user" | "rule">): string => `${user} ${rule}`;

export class Allowances {
  readonly #accounts = new Map<string, AllowanceAccount>();
  /** The accounts with counts that are not yet written to the volume. */
  readonly #changed = new Set<AllowanceAccount>();
  /** A cache of the rules' ids, keyed by each rule's conditions. */
  readonly #ruleIds = new Map<string, string>();
  #writer: string | undefined;
  #prunedHour = 0;
  /** The scheduled background write of the counts, with its delay. */
  #due: { readonly ms: number } | null = null;
  #isInMemory = false;

  constructor(private readonly env: AllowanceEnv) {}

  /**
   * Charges `bytes` to the user, and returns a function that corrects the charge. Returns null, and
   * charges nothing, if the user would exceed the limit of the file's rule.
   */
  async charge(user: number, rule: EffectiveRule | null, bytes: number): Promise<Settle | null> {
    const limit = rule?.stagePerDay, { clock } = this.env;
    if (limit === undefined) return () => {};
    const account = this.#accountOf(user, limit.conditions), slack = limit.bytes * SLACK;
    if (clock.monotonic() - account.exchangedAt >= LAG_MS) await this.#exchange(account);
    if (account.spent(clock.now()) + bytes > limit.bytes) return null;
    const hour = hourOf(clock.now());
    const settle: Settle = (fetched) => {
      if (fetched === bytes || !account.own.has(hour)) return;
      this.#add(account, hour, fetched - bytes);
      this.#writeAfter(account.drift > slack ? 0 : LAG_MS);
    };
    this.#add(account, hour, bytes);
    if (account.drift <= slack) {
      this.#writeAfter(LAG_MS);
      return settle;
    }
    await this.#exchange(account);
    if (account.spent(clock.now()) <= limit.bytes) return settle;
    settle(0);
    return null;
  }

  /**
   * Writes the remaining counts. Call it after the last charge is settled. Once it returns, no
   * write is running or scheduled.
   */
  async flush(): Promise<void> {
    this.#due = null;
    // Errors are ignored. The counts of a failed write are then missing from the volume.
    await Promise.allSettled([this.#exchange(null)]);
  }

  #accountOf(user: number, conditions: string): AllowanceAccount {
    const now = this.env.clock.now();
    if (this.#prunedHour !== hourOf(now)) this.#prune(now);
    const rule = this.#ruleIds.get(conditions) ?? ruleIdOf(conditions), key = keyOf({ user, rule });
    this.#ruleIds.set(conditions, rule);
    const account = this.#accounts.get(key) ?? new AllowanceAccount(user, rule);
    this.#accounts.set(key, account);
    account.usedAt = now;
    return account;
  }

  #prune(now: number): void {
    this.#prunedHour = hourOf(now);
    this.#ruleIds.clear();
    for (const [key, account] of this.#accounts) {
      for (const hour of account.own.keys().filter((hour) => !isCurrent(hour, now))) {
        account.own.delete(hour);
        account.unwritten.delete(hour);
      }
      if (account.unwritten.size === 0) this.#changed.delete(account);
      if (account.own.size > 0 || isCurrent(hourOf(account.usedAt), now)) continue;
      this.#accounts.delete(key);
    }
  }

  #add(account: AllowanceAccount, hour: number, bytes: number): void {
    account.own.set(hour, Math.max(0, (account.own.get(hour) ?? 0) + bytes));
    account.drift += Math.abs(bytes);
    account.unwritten.add(hour);
    this.#changed.add(account);
  }

  #writeAfter(ms: number): void {
    if (this.#due !== null && this.#due.ms <= ms) return;
    const due = this.#due = { ms };
    // Ignore a rejected sleep. It means that the process is stopping, and the process then calls
    // `flush` itself.
    this.env.clock.sleep(ms).then(() => this.#due === due ? this.flush() : undefined, () => {});
  }

  /** Writes all changed counts, and then reads the other processes' counts for the account. */
  readonly #exchange = together(async (asked: (AllowanceAccount | null)[]) => {
    const accounts = new Set([...this.#changed, ...asked.filter((account) => account !== null)]);
    if (accounts.size > 0) await this.#exchangeAll([...accounts]);
    return asked;
  });

  async #exchangeAll(accounts: readonly AllowanceAccount[]): Promise<void> {
    const { env } = this, writer = this.#writer ??= newId(env.random);
    const drifts = accounts.map(({ drift }) => drift), users = accounts.map(({ user }) => user);
    const counts = accounts.flatMap(({ user, rule, own, unwritten }) =>
      [...unwritten].map((hour) => ({ user, rule, hour, writer, bytes: own.get(hour)! }))
    );
    const work = (countsEnv: CountsEnv) =>
      exchangeCounts(countsEnv, counts, users, env.clock.now());
    const result = await ("visit" in env ? env.visit(work) : work(env)).catch(rethrowIfFatal);
    const failure = result instanceof FsError ? result : result.failure;
    if (failure === null) this.#noteWritten(counts);
    if (!(result instanceof FsError)) noteOthers(accounts, result.all, writer);
    for (const [i, account] of accounts.entries()) {
      account.drift -= drifts[i];
      account.exchangedAt = env.clock.monotonic();
    }
    this.#tell(failure);
  }

  #noteWritten(counts: readonly StagedCount[]): void {
    for (const count of counts) {
      const account = this.#accounts.get(keyOf(count));
      if (account?.own.get(count.hour) !== count.bytes) continue;
      account.unwritten.delete(count.hour);
      if (account.unwritten.size === 0) this.#changed.delete(account);
    }
  }

  #tell(failure: FsError | null): void {
    if (this.#isInMemory === (failure !== null)) return;
    this.#isInMemory = failure !== null;
    this.env.monitor.log(
      failure === null
        ? "stage_per_day is counted in the volume again"
        : `warning: stage_per_day is counted in this process's memory: ${failure.message}`,
    );
  }
}

function noteOthers(
  accounts: readonly AllowanceAccount[],
  all: readonly StagedCount[],
  writer: string,
): void {
  const byAccount = Map.groupBy(all.filter((count) => count.writer !== writer), keyOf);
  for (const account of accounts) {
    const others = account.others = new Map<number, number>();
    for (const { hour, bytes } of byAccount.get(keyOf(account)) ?? []) {
      others.set(hour, (others.get(hour) ?? 0) + bytes);
    }
  }
}
