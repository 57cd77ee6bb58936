/**
 * Notes in the volume which keys a target's objects were encrypted for. A key that is later missing
 * from the key file then stops releasing and shows in `status` at once, and not only when an old
 * file is read.
 *
 * Invariant: a missing key does not stop the reading or draining of what the other keys decrypt.
 */

import type { Target } from "../../base/target.ts";
import type { Archive } from "./home.ts";

/** Notes the keys of the objects that are about to be stored. `id` is the target's id. */
export async function noteKeys({ home }: Archive, { ageKeys }: Target, id: string): Promise<void> {
  if (ageKeys === undefined) return;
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
