/**
 * Decides how safe a file is, from the current rules and the copies that the volume has recorded.
 * All callers use this one decision. No target is contacted.
 *
 * Invariant: a copy never makes a file safe if it has not been verified, or if the last attempt to
 * read it failed.
 */

import { originOf } from "../state/origin.ts";
import type { PackRecord } from "../state/pack_records.ts";
import { stampForStaging } from "../state/stamp.ts";
import type { Copies } from "./copies.ts";
import type { SurveyedFile } from "./survey.ts";

/**
 * The states of a copy, worst first. `unreadable` means that the last read failed without proving
 * the copy bad, for example because its encryption key is missing. `unread` means that a listing
 * has shown the copy on the target, but it has not been read back since.
 */
const STATES = ["bad", "missing", "unreadable", "unread", "verified"] as const;
export type CopyState = typeof STATES[number];

export interface Safety {
  /**
   * - `lost`: the file is offline, and some part of it has no known good copy.
   * - `short`: the file lacks a copy that its rule requires.
   * - `unknown`: the file may have all required copies, but that is not confirmed.
   */
  readonly level: "safe" | "unknown" | "short" | "lost";
  /** Why the file is not safe, or null if it is. */
  readonly reason: string | null;
  /** The copies that the file's current contents have or should have. */
  readonly copies: readonly { readonly target: string; readonly state: CopyState }[];
}

export function stateOn(copies: Copies, name: string, record: PackRecord | null): CopyState {
  const copy = copies.on(name, record);
  if (copy === undefined) return copies.isUnread(name, record) ? "unread" : "missing";
  return copy.state === "verified" && copy.failure ? "unreadable" : copy.state;
}

/** Whether nothing is known to be wrong with a copy in this state. */
export const isGood = (state: CopyState): boolean => state === "verified" || state === "unread";

/** Counts the pack's good copies on the configured targets. */
export const goodCopies = (copies: Copies, record: PackRecord | null): number =>
  copies.names.filter((name) => isGood(stateOn(copies, name, record))).length;

/** Whether a pack has no good copy, or fewer than it should. Its files may then be unsafe. */
export function isWeak(copies: Copies, record: PackRecord): boolean {
  return goodCopies(copies, record) < Math.max(1, copies.namesOf(record).length);
}

export async function safetyOf(known: Copies, file: SurveyedFile): Promise<Safety> {
  const { info, rule } = file, stamp = stampForStaging(info), wanted = rule?.copies ?? [];
  const packs = stamp === null ? [null] : await known.packsOf(stamp);
  const had = known.names.filter((name) => packs.some((record) => known.on(name, record)));
  const copies = [...new Set([...wanted, ...had])].map((target) => {
    const states = packs.map((record) => stateOn(known, target, record));
    return { target, state: STATES.find((state) => states.includes(state))! };
  });
  const judged = (level: Safety["level"], reason: string | null) => ({ level, reason, copies });
  const needsCopy = info.offlineBlocks > 0 && originOf(info) === null;
  if (needsCopy && packs.some((record) => goodCopies(known, record) === 0)) {
    return judged("lost", "it is offline, and no good copy is known");
  }
  if (rule === null) return judged("unknown", "its directory is being moved");
  if (rule.doubt?.kind === "unknown user") return judged("unknown", rule.doubt.message);
  if (wanted.length === 0) return judged("safe", null);
  if (file.stamp === null) return judged("short", "it has no copy yet");
  const asked = copies.slice(0, wanted.length);
  const lacking = asked.find(({ state }) => state === "bad" || state === "missing");
  const doubtful = lacking ?? asked.find(({ state }) => state !== "verified");
  if (doubtful === undefined) return judged("safe", null);
  return judged(lacking ? "short" : "unknown", `it has no verified copy on ${doubtful.target}`);
}
