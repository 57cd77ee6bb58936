/**
 * Notes in the volume which keys a target's objects were encrypted for. A key that is later missing
 * from the key file then stops releasing and shows in `status` at once, and not only when an old
 * file is read.
 *
 * Invariants:
 * - A key is noted only just before a pack or a part of the catalog is stored with it, so that a key
 *   that was never used can be discarded.
 * - A missing key does not stop the reading of what the other keys decrypt. If it is lost, those
 *   files can be staged, and the target replaced. The replacement has a new id, and so no notes.
 */

import type { Target } from "../../base/target.ts";
import type { Archive } from "./home.ts";

/** Notes the keys of the objects that are about to be stored. */
export async function noteKeys({ home }: Archive, { name, ageKeys }: Target): Promise<void> {
  if (ageKeys === undefined) return;
  const id = await home.get(`target.${name}`);
  const recipients = await ageKeys.recipients(), noted = await home.get(`keys.${id}`) ?? [];
  if (noted.some((other) => `${other}` === `${recipients}`)) return;
  await home.set(`keys.${id}`, [...noted, recipients]);
}

/** Throws if this host cannot read all that was stored on the target. */
export async function requireKeys(
  { home }: Archive,
  { ageKeys }: Target,
  id: string,
): Promise<void> {
  await ageKeys?.requireReadable(await home.get(`keys.${id}`) ?? []);
}
