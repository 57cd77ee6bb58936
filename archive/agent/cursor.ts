/**
 * How far copying has got in the data_seq index. It lives in the volume, so that a crash which takes a
 * change back takes the cursor back too.
 *
 * Invariant: a pass says how far it will look before it does. A file that is renamed after that look
 * is queued by the catalog's walk, although the cursor has yet to pass it.
 */

import type { Position } from "../../fs/live/volume.ts";
import type { Archive } from "../state/home.ts";
import { isBefore, START } from "../state/queues.ts";

export const copyCursor = async ({ home }: Archive): Promise<Position> =>
  await home.get<Position>("copy.cursor") ?? START;

/** No pass is sure to look at a file before this again. */
export const judgedUpTo = async (archive: Archive): Promise<Position> =>
  await archive.home.get<Position>("copy.horizon") ?? await copyCursor(archive);

/** Of one pass. It moves forward until it is held. */
export class Cursor {
  isHeld = false;
  #hasLooked = false;

  constructor(private readonly archive: Archive, public saved: Position) {}

  lookUpTo(position: Position): Promise<void> {
    this.#hasLooked = true;
    return this.archive.home.set("copy.horizon", position);
  }

  /** Null holds it. */
  async moveTo(position: Position | null): Promise<void> {
    this.isHeld ||= position === null;
    if (this.isHeld || !isBefore(this.saved, position!)) return;
    await this.archive.home.set("copy.cursor", this.saved = position!);
  }

  async endAt(position: Position | null): Promise<void> {
    await this.moveTo(position);
    if (this.#hasLooked) await this.archive.home.set("copy.horizon", null);
  }
}
