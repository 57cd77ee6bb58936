/**
 * Caches the access keys with which a connection signs its requests. The keys are reloaded once a
 * minute, and shortly before they expire.
 *
 * Invariant: while reloading fails, the previous keys are used only until they expire, and the
 * failure is logged.
 */

import { TargetError } from "../../../base/errors.ts";
import type { S3Settings } from "../../../base/policy/schema.ts";
import { type Keys, KeysError, loadKeys, originOfKeys } from "./credentials.ts";

const RELOAD_MS = 60_000, BEFORE_EXPIRY_MS = 30_000;
/**
 * The shortest time between two reloads, as long as there are keys to use. Without it,
 * `credentials_command` would run for every request while the keys are expired or refused.
 */
const LEAST_RELOAD_MS = 5000;
/** Keys without an expiry time count as valid for this long after they were loaded. */
const ASSUMED_LIFE_MS = 15 * 60_000;

interface KeyCacheEnv {
  readonly name: string;
  readonly settings: S3Settings;
  /** Returns the current time by the server's clock, as far as we know that clock. */
  serverTime(): number;
  note(line: string): void;
}

export class KeyCache {
  /** The current keys, followed by the previous keys, which a running request may still use. */
  #keys: Keys[] = [];
  #loadedAt = 0;
  #triedAt = -Infinity;
  #isRefused = false;
  #isFailing = false;
  #loading: Promise<Keys> | null = null;

  constructor(private readonly around: KeyCacheEnv) {}

  /** The strings that must not appear in any message. */
  get secrets(): string[] {
    return this.#keys.flatMap(Object.values).filter((value) => typeof value === "string");
  }

  /** The time at which the current keys expired, or null if they have not expired. */
  get expiredAt(): number | null {
    const expiresAt = this.#keys.at(0)?.expiresAt ?? Infinity;
    return expiresAt <= this.around.serverTime() ? expiresAt : null;
  }

  /** Whether there are no keys to sign with until a load succeeds. */
  get areLacking(): boolean {
    return this.#keys.length === 0 || (this.#isFailing && this.#valid === undefined);
  }

  /**
   * Records that the server has refused the keys. Returns whether the next request will reload
   * them.
   */
  doubt(): boolean {
    this.#isRefused = true;
    return this.#isDue;
  }

  get #isDue(): boolean {
    const now = this.around.serverTime(), sinceMs = Math.abs(now - this.#triedAt);
    const isEnding = (this.#keys.at(0)?.expiresAt ?? Infinity) - now < BEFORE_EXPIRY_MS;
    return sinceMs >= (this.#isRefused || isEnding ? LEAST_RELOAD_MS : RELOAD_MS);
  }

  get #valid(): Keys | undefined {
    const keys = this.#keys.at(0), end = keys?.expiresAt ?? this.#loadedAt + ASSUMED_LIFE_MS;
    return this.around.serverTime() < end ? keys : undefined;
  }

  async get(): Promise<Keys> {
    // If another request is already reloading the keys, wait for the reload only if the old keys
    // are invalid.
    if (this.#loading !== null) return this.#valid ?? await this.#loading;
    // Use the loaded keys even if they look expired, unless reloading has failed. Our clock may be
    // wrong, so the server should decide.
    const known = this.#isFailing ? this.#valid : this.#keys.at(0);
    if (known !== undefined && !this.#isDue) return known;
    return await (this.#loading = this.#load().finally(() => this.#loading = null));
  }

  async #load(): Promise<Keys> {
    const { around } = this, origin = originOfKeys(around.settings);
    try {
      const { keys, unused } = await loadKeys(around.settings);
      for (const line of this.#keys.length === 0 ? unused : []) around.note(`${origin}: ${line}`);
      this.#keys = [keys, ...this.#keys.slice(0, 1)];
      this.#loadedAt = around.serverTime();
      this.#isFailing = false;
      return keys;
    } catch (e) {
      if (!(e instanceof KeysError)) throw e;
      const valid = this.#valid, why = `${origin}: ${e.message}`, isNews = !this.#isFailing;
      this.#isFailing = true;
      if (valid === undefined) throw new TargetError(around.name, "unavailable", why);
      if (isNews) around.note(`${why}; the last keys are used while they are valid`);
      return valid;
    } finally {
      this.#triedAt = around.serverTime();
      this.#isRefused = false;
    }
  }
}
