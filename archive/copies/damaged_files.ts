/** Lists the files that are marked as damaged (state/damage.ts), for `status` and the keeper's alert. */

import { nameOf, type Subject, survey } from "./survey.ts";
import { DAMAGE_ALERT, isDamaged, REPAIR_ADVICE, unmarkingDamaged } from "../state/damage.ts";
import type { Archive } from "../state/home.ts";
import { changeAll } from "../state/inodes.ts";
import { DAMAGED, FOREVER } from "../state/queues.ts";

const MAX_COUNTED = 100_000, MAX_NAMED = 100;

export interface DamagedFiles {
  readonly files: number;
  readonly named: string[];
}

async function* marked(archive: Archive): AsyncIterable<Subject[]> {
  for await (const entries of DAMAGED.walk(archive.volume, FOREVER)) {
    yield (await survey(archive, entries)).files;
  }
}

/** Changes nothing. */
export async function damagedFiles(archive: Archive): Promise<DamagedFiles> {
  const named: string[] = [];
  let files = 0;
  for await (const batch of marked(archive)) {
    for (const file of batch.filter(({ info }) => isDamaged(info))) {
      if (files++ < MAX_NAMED) named.push(nameOf(file));
    }
    if (files >= MAX_COUNTED) break;
  }
  return { files, named };
}

/** Keeps the alert current, and drops the marks of files that were rewritten or released since. */
export async function watchDamagedFiles(archive: Archive): Promise<void> {
  const { volume, monitor } = archive;
  for await (const batch of marked(archive)) {
    const outdated = batch.filter(({ info }) => !isDamaged(info));
    await changeAll(volume, outdated.map(({ info }) => unmarkingDamaged(info)));
    const damaged = batch.find(({ info }) => isDamaged(info));
    if (damaged === undefined) continue;
    const what = `files are damaged on the data device, such as ${nameOf(damaged)}`;
    return monitor.raise(DAMAGE_ALERT, `${what}: ${REPAIR_ADVICE}`);
  }
  monitor.clear(DAMAGE_ALERT);
}
