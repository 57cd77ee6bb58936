/**
 * Notices a target that has gone back in time, as when it is put back from a backup of itself. Such a
 * target lacks the pack that was stored on it last, so one request tells.
 *
 * Invariant: once that pack is missing, no later one takes its place here until the records were
 * compared with the target's listing (verify/reconcile.ts).
 */

import type { Target } from "../../base/target.ts";
import { hasObject } from "../catalog/objects.ts";
import type { Archive } from "./home.ts";

/** In place of a key: the target has no pack that the volume knows of. */
export const NO_PACK = "";

/** `unknown`: the records were never compared with the target, or not since `adopt`. */
export type TargetState = "current" | "went back" | "unknown";

export class LastStored {
  readonly #key: `stored.${string}`;

  /** `id`: the one on the target's label, which the caller has just seen there. */
  constructor(private readonly archive: Archive, private readonly target: Target, id: string) {
    this.#key = `stored.${id}`;
  }

  /** The pack's key on the target; null while the state is `unknown`. */
  get(): Promise<string | null> {
    return this.archive.home.get(this.#key);
  }

  set(key: string | null): Promise<void> {
    return this.archive.home.set(this.#key, key);
  }

  async state(): Promise<TargetState> {
    const key = await this.get();
    if (key === null) return "unknown";
    if (key === NO_PACK || await hasObject(this.target, key)) return "current";
    // Reclaiming names another pack before it removes this one.
    return await this.get() === key ? "went back" : await this.state();
  }

  /** After a pack was stored. */
  async advance(key: string): Promise<void> {
    if (await this.state() === "current") await this.set(key);
  }
}
