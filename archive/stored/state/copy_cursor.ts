/**
 * Records how far copying has advanced in the data_seq index. The cursor is stored in the volume,
 * so a crash that undoes a change also undoes the cursor's move.
 *
 * Invariants:
 * - Before a pass looks at files, it records how far it will look: its *horizon*. The catalog's
 *   walk then queues a file that is renamed after that look, although the cursor has yet to pass
 *   it.
 * - Passes can overlap, for example those of a deposed keeper and its successor. So no attribute is
 *   overwritten: each position has its own attribute name, and the furthest position counts.
 */

import type { Position } from "../../../fs/live/volume.ts";
import { newId } from "../../base/env.ts";
import { type Archive, PREFIX } from "./home.ts";
import { changeOne, describeOne } from "./inodes.ts";
import { isBefore, START } from "./queues.ts";

const CURSOR = `${PREFIX}copy.cursor`, HORIZON = `${PREFIX}copy.horizon`;

/** Returns the positions stored under these prefixes, by attribute name. */
async function positions({ volume, home }: Archive, ...prefixes: string[]) {
  const found = new Map<string, Position>();
  for (const [name, value] of (await describeOne(volume, home.stateIno)).xattrs) {
    if (prefixes.some((prefix) => name.startsWith(prefix))) {
      found.set(name, JSON.parse(value) ?? START);
    }
  }
  return found;
}

const furthest = (all: Map<string, Position>): Position =>
  all.values().reduce((a, b) => isBefore(a, b) ? b : a, START);

export const copyCursor = async (archive: Archive): Promise<Position> =>
  furthest(await positions(archive, CURSOR));

/**
 * Returns the position in the data_seq index up to which copy passes have applied the rules. Later
 * passes may never look at the files before this position again.
 */
export const rulesAppliedUpTo = async (archive: Archive): Promise<Position> =>
  furthest(await positions(archive, CURSOR, HORIZON));

/** The copy cursor during one pass. It moves forward until `moveTo(null)` stops it. */
export class CopyCursor implements AsyncDisposable {
  isHeld = false;
  readonly #id: string;
  #horizon: string[] = [];

  constructor(private readonly archive: Archive, public saved: Position) {
    this.#id = newId(archive.random);
  }

  async lookUpTo(position: Position): Promise<void> {
    this.#horizon = [await this.#put(`${HORIZON}.${this.#id}`, position, this.#horizon)];
  }

  /**
   * Moves the cursor forward. If `position` is null, the cursor stays where it is for the rest of
   * the pass.
   */
  async moveTo(position: Position | null): Promise<void> {
    this.isHeld ||= position === null;
    if (this.isHeld || !isBefore(this.saved, position!)) return;
    const passed = [...await positions(this.archive, CURSOR, HORIZON)]
      .filter(([, other]) => !isBefore(position!, other));
    await this.#put(CURSOR, this.saved = position!, passed.map(([name]) => name));
  }

  async #put(prefix: string, { seq, ino }: Position, outdated: string[]): Promise<string> {
    const { volume, home } = this.archive, name = `${prefix}.${seq}.${ino}`;
    await changeOne(volume, {
      ino: home.stateIno,
      set: [[name, JSON.stringify({ seq, ino })]],
      remove: outdated.filter((other) => other !== name),
    });
    return name;
  }

  /**
   * Removes the attribute that `lookUpTo` has written. If a crash leaves that attribute behind,
   * `moveTo` removes it once the cursor has passed its position.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    const { volume, home } = this.archive, remove = this.#horizon;
    if (remove.length > 0) {
      await Promise.allSettled([volume.change([{ ino: home.stateIno, remove }])]);
    }
  }
}
