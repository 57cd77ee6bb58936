/** The last rehearsal of each target, as Home's `rehearsal.TARGET_ID` (archive/upkeep/verify/rehearse/). */

import type { Archive } from "./home.ts";
import type { Rehearsal } from "./home_values.ts";

export interface RehearsalStatus extends Rehearsal {
  readonly target: string;
  /** `unread`: nothing has failed, but no data was read either. */
  readonly result: "passed" | "failed" | "unread";
}

const keyOf = async ({ home }: Archive, name: string): Promise<`rehearsal.${string}`> =>
  `rehearsal.${await home.get(`target.${name}`)}`;

function statusOf(target: string, rehearsal: Rehearsal): RehearsalStatus {
  const { failures, files } = rehearsal;
  const result = failures.length > 0 ? "failed" : files > 0 ? "passed" : "unread";
  return { target, result, ...rehearsal };
}

export async function lastRehearsal(archive: Archive, name: string) {
  const rehearsal = await archive.home.get(await keyOf(archive, name));
  return rehearsal && statusOf(name, rehearsal);
}

/** Of the configured targets that have had one. */
export async function lastRehearsals(archive: Archive): Promise<RehearsalStatus[]> {
  const all = await Array.fromAsync(archive.targets.keys(), (name) => lastRehearsal(archive, name));
  return all.filter((one) => one !== null);
}

export async function recordRehearsal(archive: Archive, name: string, rehearsal: Rehearsal) {
  await archive.home.set(await keyOf(archive, name), rehearsal);
  await archive.volume.sync();
  return statusOf(name, rehearsal);
}
