/**
 * Elects the keeper. An agent becomes the keeper by creating the file for the next term,
 * `.archive/terms/NUMBER`, with O_EXCL. No clock is involved.
 *
 * Invariants:
 * - The highest term's file is never removed, and lower ones are removed in ascending order. So two
 *   checks, in this order, prove that a term is the latest: the next term's file is absent, and the
 *   term's own file still exists.
 * - A term is committed before its holder acts, so no crash can reinstate an earlier keeper.
 */

import { EEXIST, ENOENT } from "../../../format/errno.ts";
import { S_IFREG } from "../../../format/linux.ts";
import { nullFor } from "../../../fs/io/errors.ts";
import type { Link, Volume } from "../../../fs/live/volume.ts";
import { type Archive, PRIVATE_DIRECTORY } from "./home.ts";
import { ensure } from "./inodes.ts";

const TERMS = "terms";

/** Ends the keeper's work. It is not an `FsError`, so that no step catches it and carries on. */
export class DeposedError extends Error {
  override readonly name = "DeposedError";
  constructor() {
    super("another process has taken over as the keeper");
  }
}

export class Term {
  constructor(
    private readonly volume: Volume,
    private readonly dir: number,
    readonly nr: number,
    readonly ino: number,
  ) {}

  /**
   * Throws `DeposedError` if a later term exists. A later term can still begin right afterwards.
   */
  async require(): Promise<void> {
    const { volume, dir, nr } = this;
    const isLatest = await volume.lookup(linkOf(dir, nr + 1)) === null &&
      await volume.lookup(linkOf(dir, nr)) === this.ino;
    if (!isLatest) throw new DeposedError();
  }
}

type TermEnv = Pick<Archive, "volume" | "home">;

const linkOf = (parent: number, nr: number): Link => ({ parent, name: `${nr}` });

/** Lists the terms in ascending order. */
async function termsIn(volume: Volume, dir: number): Promise<Term[]> {
  return (await Array.fromAsync(volume.list(dir))).flat()
    .filter(({ name }) => /^[1-9]\d{0,14}$/.test(name))
    .map(({ name, ino }) => new Term(volume, dir, +name, ino))
    .sort((a, b) => a.nr - b.nr);
}

/** Returns the latest term without acquiring it, or null if there is none. */
export async function latestTerm({ volume, home }: TermEnv): Promise<Term | null> {
  const dir = await volume.lookup({ parent: home.ino, name: TERMS });
  return dir === null ? null : (await termsIn(volume, dir)).at(-1) ?? null;
}

/**
 * Acquires term `nr` + 1. Pass 0 to acquire the first term. Returns null if another agent was
 * faster.
 */
export async function takeTermAfter({ volume, home }: TermEnv, nr: number): Promise<Term | null> {
  const dir = await ensure(volume, { parent: home.ino, name: TERMS }, PRIVATE_DIRECTORY);
  const ino = await volume.create(linkOf(dir, nr + 1), { mode: S_IFREG | 0o600 })
    .catch(nullFor(EEXIST));
  if (ino === null) return null;
  // The create also succeeds for an old term whose file was removed, so check for later terms.
  const terms = await termsIn(volume, dir), latest = terms.pop();
  if (latest?.ino !== ino) return null;
  for (const { nr } of terms) await volume.remove(linkOf(dir, nr)).catch(nullFor(ENOENT));
  await volume.sync();
  return latest;
}

/** Acquires the next term, which deposes the current keeper. */
export async function takeTerm(archive: TermEnv): Promise<Term> {
  for (;;) {
    const term = await takeTermAfter(archive, (await latestTerm(archive))?.nr ?? 0);
    if (term !== null) return term;
  }
}
