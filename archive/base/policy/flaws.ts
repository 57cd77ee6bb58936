/**
 * Describes the settings that can be understood, but not followed. The configuration names users,
 * hosts, paths and addresses, and the world changes them. config.ts finds the flaws of the rules,
 * and host/ those that only a look at this host shows.
 *
 * Invariants:
 * - A flaw never stops the agent from starting, nor anybody from staging or restoring with the
 *   settings that still fit.
 * - Nothing that a flawed setting might cover is released or reclaimed.
 */

import { EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";

export interface Flaw {
  /**
   * - `rules`: not exactly the last rule matches every file. The agent works by them all the same.
   * - `former user`: a rule's user cannot be looked up, but this host remembers the uid. The rule
   *   still applies to that uid's files, which are not released.
   * - `unknown user`: the same without a uid, so the rule might apply to anybody's files. None of
   *   them is released or gets further copies of its contents. Nothing is reclaimed or drained.
   * - `target`: its path or key leads into the volume. It is only read.
   * - `spool`, `index`: the directory leads into the volume, or the index's cannot be written. It
   *   is not used.
   * - `keeper`: it must name one host, and another host is the keeper. This one leaves that to it.
   * - `metrics`: the agent cannot listen at the address.
   */
  readonly kind:
    | "rules"
    | "former user"
    | "unknown user"
    | "target"
    | "spool"
    | "index"
    | "keeper"
    | "metrics";
  /** The name of the user or target. */
  readonly name?: string;
  /** Names the setting, what it stops, and the cure. */
  readonly message: string;
}

interface Flawed {
  readonly flaws?: readonly Flaw[];
}

export const findFlaw = ({ flaws }: Flawed, kind: Flaw["kind"], name?: string): Flaw | undefined =>
  flaws?.find((flaw) => flaw.kind === kind && (name === undefined || flaw.name === name));

/** Throws the first flaw of one of these kinds. */
export function requireNoFlaw({ flaws }: Flawed, ...kinds: Flaw["kind"][]): void {
  const flaw = flaws?.find(({ kind }) => kinds.includes(kind));
  if (flaw !== undefined) throw new FsError(EINVAL, flaw.message);
}

/** Throws unless every file's rule is known. */
export const requireSoundRules = (policy: Flawed): void =>
  requireNoFlaw(policy, "rules", "unknown user");

/**
 * Throws for a flaw that may be a slip in an edit, which is better refused while somebody is there
 * to read it. A former user is no slip, and neither is an unresolved setting that `earlier` has too.
 */
export function requireNoNewFlaw({ flaws = [] }: Flawed, earlier: Flawed = {}): void {
  const slip = flaws.find(({ kind, name }) =>
    kind === "rules" || kind !== "former user" && findFlaw(earlier, kind, name) === undefined
  );
  if (slip !== undefined) throw new FsError(EINVAL, slip.message);
}
