/**
 * Where a pack is put together: in a draft on each target that takes one, and in the spool for the others.
 *
 * Invariant: a target that fails does not fail a write. That comes out when the pack is stored there.
 */

import type { Spool, SpoolFile } from "../../base/env.ts";
import type { Draft, Target } from "../../base/target.ts";

export interface PackFile extends SpoolFile {
  /** By the names of their targets. If all targets have one, the file cannot be read. */
  readonly drafts?: ReadonlyMap<string, Draft>;
}

/**
 * `names`: of all the pack's targets. A target gets a draft only if it has `roomBytes` free. Disposing of
 * the file frees the spool, and may be repeated. Its drafts have to be discarded too.
 */
export async function beginPackFile(
  names: readonly string[],
  writable: readonly Target[],
  spool: Spool,
  roomBytes: number,
): Promise<PackFile> {
  // First, so that a spool that fails leaves no draft behind.
  using cleanup = new DisposableStack();
  const spooled = cleanup.use(spool.create()), drafts = new Map<string, Draft>();
  for (const target of writable) {
    const draft = await target.beginDraft?.(roomBytes);
    if (draft) drafts.set(target.name, draft);
  }
  const needsSpool = names.some((name) => !drafts.has(name)), kept = cleanup.move();
  return {
    drafts,
    async write(data, offset) {
      const drafting = Promise.all(drafts.values().map((draft) => draft.write(data, offset)));
      try {
        if (needsSpool) await spooled.write(data, offset);
      } finally {
        await drafting;
      }
    },
    read: (into, offset) => spooled.read(into, offset),
    [Symbol.dispose]: () => kept.dispose(),
  };
}
