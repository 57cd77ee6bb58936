/**
 * Finds the latest time to which the volume could be restored from the targets alone. A tape target
 * first keeps new restore points on its host's disk, and writes them to a cartridge later. So any
 * code that tells a user that an original can be deleted must check here.
 *
 * Invariant: a point on a tape target counts only after a checkpoint that contains it has been read
 * back from a cartridge.
 */

import { ElsewhereTarget } from "../../base/elsewhere.ts";
import { unreadable } from "../../base/first_readable.ts";
import { tapesOf } from "../../base/media.ts";
import type { Target } from "../../base/target.ts";
import { POINTS } from "../catalog/documents.ts";
import { BASES, readHead } from "../catalog/point_list.ts";
import type { Archive } from "../state/home.ts";
import { Imports } from "../state/imports.ts";
import { Chain } from "./chain.ts";

export interface Restorable {
  /**
   * A time to which the volume could be restored after the loss of all hosts, or null if none is
   * known. It is no later than what the cartridges of each tape target of the catalog can restore,
   * even if another target has newer points.
   */
  readonly time: number | null;
  /** The name of the tape target whose cartridges lack the points after `time`, or null. */
  readonly unsavedOn: string | null;
}

const catalogTapes = ({ policy, targets }: Archive): Target[] =>
  policy.catalog.targets.flatMap((name) => targets.get(name) ?? [])
    .filter((target) => tapesOf(target) !== null || target instanceof ElsewhereTarget);

const NOTHING = { time: 0, seq: -1 };

/**
 * Returns the time and meta_seq of the newest state that the target's cartridges can restore. The
 * caller must read `newest` from `catalog.time` before this call. A host without the tape drives
 * returns what the keeper has noted in the volume.
 */
async function savedOn({ home }: Archive, target: Target, newest: number): Promise<typeof NOTHING> {
  const id = await home.get(`target.${target.name}`), tapes = tapesOf(target);
  if (tapes === null) return await home.get(`catalog.saved.${id}`) ?? NOTHING;
  const serial = await home.get("catalog.serial"), tip = await home.get(`chain.${id}`);
  if (tip === null) return NOTHING;
  try {
    const key = await tapes.lastSaved(POINTS.folder) ?? await tapes.lastSaved(BASES);
    const head = key === null ? null : await readHead(target, key);
    if (head?.era !== tip.era) return NOTHING;
    // If the cartridges hold the latest point, report `newest`, the time at which the catalog was
    // last known to be current. The volume did not change between that point and `newest`.
    const isCurrent = head.id === tip.id && tip.serial === serial;
    return isCurrent ? { time: newest, seq: tip.seq } : { time: head.time, seq: head.seq };
  } catch (e) {
    unreadable(e);
    return NOTHING;
  }
}

/** Returns, for each catalog target, the meta_seq up to which that target alone can restore. */
export async function restorableSeqs(archive: Archive): Promise<Map<string, number>> {
  const { home, policy } = archive, era = await home.get("era"), seqs = new Map<string, number>();
  for (const name of policy.catalog.targets) {
    const tip = await home.get(`chain.${await home.get(`target.${name}`)}`);
    seqs.set(name, tip?.era === era ? tip.seq : NOTHING.seq);
  }
  for (const target of catalogTapes(archive)) {
    seqs.set(
      target.name,
      Math.min(seqs.get(target.name)!, (await savedOn(archive, target, 0)).seq),
    );
  }
  return seqs;
}

/**
 * Asks each catalog target other than a tape for its newest restore point. Returns why one of them
 * cannot show that point, or null. `restorableSeqs` relies on the volume's notes for these targets.
 */
export async function doubtAboutPoints(archive: Archive): Promise<string | null> {
  const tapes = catalogTapes(archive).map(({ name }) => name);
  const names = archive.policy.catalog.targets.filter((name) => !tapes.includes(name));
  const doubts = await Promise.all(names.map((name) =>
    Chain.requireTip(archive, name).then(
      () => null,
      (e) => `its restore point on ${name} cannot be read: ${unreadable(e).message}`,
    )
  ));
  return doubts.find((doubt) => doubt !== null) ?? null;
}

/**
 * Returns the latest time to which the volume could be restored. Works on any host, loads no
 * cartridge and changes nothing.
 */
export async function restorable(archive: Archive): Promise<Restorable> {
  const newest = await archive.home.get("catalog.time");
  let found: Restorable = { time: newest, unsavedOn: null };
  for (const target of newest === null ? [] : catalogTapes(archive)) {
    const { time } = await savedOn(archive, target, newest!);
    if (time < (found.time ?? 0)) found = { time: time || null, unsavedOn: target.name };
  }
  return found;
}

/** Writes all of the tape targets' points to cartridges. Works only on the host with the drives. */
export async function saveOnTapes(archive: Archive): Promise<void> {
  for (const target of catalogTapes(archive)) {
    const failure = await tapesOf(target)?.tend(true);
    if (failure) throw failure;
  }
}

/**
 * Whether some import's files are all copied, but the restore points that record them are not on
 * tape yet. The user must keep that import's source until they are.
 */
export async function isSaveAwaited(archive: Archive): Promise<boolean> {
  const { time, unsavedOn } = await restorable(archive);
  if (unsavedOn === null) return false;
  const imports = new Imports(archive), newest = (await archive.home.get("catalog.time"))!;
  for (const { nr, ended } of await imports.all()) {
    const isUnsaved = ended !== null && ended >= (time ?? 0) && ended < newest;
    if (isUnsaved && (await imports.uncopied(nr)).files === 0) return true;
  }
  return false;
}

/** Notes in the volume how far the points are saved on cartridges, for hosts without the drives. */
export async function noteSaved(archive: Archive): Promise<void> {
  const { home } = archive;
  for (const target of catalogTapes(archive).filter(tapesOf)) {
    const key = `catalog.saved.${await home.get(`target.${target.name}`)}` as const;
    const saved = await savedOn(archive, target, await home.get("catalog.time") ?? 0);
    if (saved.time !== (await home.get(key) ?? NOTHING).time) await home.set(key, saved);
  }
}
