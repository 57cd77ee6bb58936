/**
 * What a server knows of its mounts' health (cluster §32.10). It sends this summary to each mount with
 * every HEALTH request, and to `scoutfs status`. All fields are le32, and the specification lists them.
 */

import { FormatError } from "../../format/bytes.ts";
import { viewOf } from "../../format/raw.ts";

/** How often a server asks each mount. */
export const ROUND_MS = 2_500;
/** A summary must fit into a frame, and beside a report into a datagram. */
export const MAX_CONCERNS = 10, MAX_OTHERS = 4;

/**
 * In the order in which they are shown.
 * - `holds lock`: the mount has not given a lock back, for which the `others` wait.
 * - `owes answer`: it has not said which files it has open or locked.
 * - `silent`: it shows no life at all.
 * - `stalled`: its process runs, but the thread of its filesystem does not answer.
 * - `unreachable`: the `others` cannot connect to this member's port.
 * - `cannot commit`: it answers, but its commit does not end, as when a device takes no writes.
 */
export const CONCERN_KINDS = [
  "holds lock",
  "owes answer",
  "silent",
  "stalled",
  "unreachable",
  "cannot commit",
] as const;

export interface Concern {
  readonly kind: typeof CONCERN_KINDS[number];
  /** In 16 hexadecimal digits. */
  readonly rid: string;
  readonly addr: number;
  /** How long this has lasted; 0 for `unreachable`. */
  readonly seconds: number;
  /** The addresses of the first few of `otherCount` mounts. */
  readonly others: readonly number[];
  readonly otherCount: number;
}

export interface HealthSummary {
  /** Mounts of the kernel module or of older versions, which cannot be asked. */
  readonly unwatched: number;
  /** Mounts in the record of failed fencing. */
  readonly unfenced: number;
  /** Mounts that have yet to say whether they reach each of the `standbys`. */
  readonly untried: number;
  /** The members that may lead next, and that take probes. */
  readonly standbys: readonly { slot: number; addr: number; port: number }[];
  readonly concerns: readonly Concern[];
}

export function encodeWords(words: readonly number[]): Uint8Array {
  const bytes = new Uint8Array(4 * words.length), v = viewOf(bytes);
  words.forEach((word, i) => v.setUint32(4 * i, word, true));
  return bytes;
}

/** Gives one word at each call, and throws FormatError after the last. */
export function wordReader(bytes: Uint8Array): () => number {
  const v = viewOf(bytes);
  let end = 0;
  return () => {
    if ((end += 4) > bytes.length) throw new FormatError("a message about health is too short");
    return v.getUint32(end - 4, true);
  };
}

export const encodeSummary = (
  { unwatched, unfenced, untried, standbys, concerns }: HealthSummary,
) =>
  encodeWords([
    unwatched,
    unfenced,
    untried,
    standbys.length,
    ...standbys.flatMap(({ slot, addr, port }) => [slot, addr, port]),
    concerns.length,
    ...concerns.flatMap(({ kind, rid, addr, seconds, otherCount, others }) => [
      CONCERN_KINDS.indexOf(kind),
      parseInt(rid.slice(0, 8), 16),
      parseInt(rid.slice(8), 16),
      addr,
      seconds,
      otherCount,
      others.length,
      ...others,
    ]),
  ]);

/** Throws FormatError. Later versions may append words. */
export function decodeSummary(bytes: Uint8Array): HealthSummary {
  const next = wordReader(bytes), hex = () => next().toString(16).padStart(8, "0");
  const list = <T>(item: () => T): T[] => {
    const items = [];
    for (let left = next(); left > 0; left--) items.push(item());
    return items;
  };
  const concern = (): Concern => {
    const kind = CONCERN_KINDS.at(next());
    if (kind === undefined) throw new FormatError("a concern of an unknown kind");
    return {
      kind,
      rid: hex() + hex(),
      addr: next(),
      seconds: next(),
      otherCount: next(),
      others: list(next),
    };
  };
  return {
    unwatched: next(),
    unfenced: next(),
    untried: next(),
    standbys: list(() => ({ slot: next(), addr: next(), port: next() })),
    concerns: list(concern),
  };
}
