/**
 * Files whose online data does not have its recorded checksum. Such a file is not released, and has an
 * alert, until it is repaired, compared again without a mismatch, rewritten or deleted.
 *
 * The mark is an entry of the queue `DAMAGED` that holds the file's data_version, so that it ends with
 * that version.
 */

import type { InodeChange, InodeInfo } from "../../../fs/live/volume.ts";
import { DAMAGED } from "./queues.ts";

export const DAMAGE_ALERT = "damaged files";
export const REPAIR_ADVICE = "`scoutfs archive verify --online --repair` brings a good copy back";

type File = Pick<InodeInfo, "ino" | "dataVersion" | "xattrs" | "onlineBlocks" | "offlineBlocks">;

/** Versions are opaque, and can exceed the numbers that a queue takes. */
const entryOf = ({ dataVersion }: File) => DAMAGED.entry(Number(BigInt.asUintN(52, dataVersion)));

/** The damage goes with the online data, whoever releases that. */
export const isDamaged = (file: File): boolean =>
  file.xattrs.has(entryOf(file)[0]) && (file.onlineBlocks > 0 || file.offlineBlocks === 0);

export const markingDamaged = (file: File): InodeChange => ({
  ino: file.ino,
  set: [entryOf(file)],
});

export const unmarkingDamaged = (file: File): InodeChange => (
  { ino: file.ino, remove: DAMAGED.entriesOf(file) }
);
