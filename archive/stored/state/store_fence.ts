/**
 * Keeps stores away from a target that a drain has emptied, and two processes from storing one copy.
 *
 * Invariants:
 * - A process takes its lock and then looks for the fence; a drain raises the fence and then looks for
 *   locks. So the store is refused, or the drain knows of it.
 * - Locks may not hold on all nodes. So a pack counts only if there is no fence after its store either,
 *   and a drain lists the target after it has raised the fence.
 * - Only a configuration that uses the target, and was read after the drain, takes the fence down.
 */

import { newId } from "../../base/env.ts";
import { TargetError } from "../../base/errors.ts";
import type { Policy } from "../../base/policy/policy.ts";
import { bytesOfText } from "../../../format/text.ts";
import { sha256Of } from "../pack/manifest.ts";
import type { Archive } from "./home.ts";

/** Of the locks on Home's file. */
const FIRST_TARGET_BYTE = 2 ** 50, FIRST_COPY_BYTE = 2 ** 51;
/** A process that is stopped keeps its locks, so nobody waits for one without end. */
const COPY_WAIT_MS = 300_000, MOST_PAUSE_MS = 1000;

const offsetOf = (text: string): number => parseInt(sha256Of(bytesOfText(text)).slice(0, 12), 16);

export class DrainedError extends TargetError {
  constructor(name: string) {
    super(name, "unavailable", "it was drained, and this process has an earlier configuration");
  }
}

/** The names of the targets that get new packs or restore points. */
export const targetsInUse = ({ catalog, rules }: Policy): string[] => [
  ...new Set([...catalog.targets, ...rules.flatMap(({ copies }) => copies)]),
];

export class StoreFence {
  readonly #key: `drained.${string}`;
  readonly #byte: number;

  /** `id`: the one on the target's label. */
  constructor(private readonly archive: Archive, readonly name: string, readonly id: string) {
    this.#key = `drained.${id}`;
    this.#byte = FIRST_TARGET_BYTE + offsetOf(id);
  }

  /** Throws a `DrainedError` if this process may not store on the target. */
  async requireOpen(): Promise<void> {
    const { home, policy } = this.archive, drain = await home.get(this.#key);
    if (drain === null) return;
    const isWantedAgain = targetsInUse(policy).includes(this.name) &&
      (await home.drainsBefore(policy)).has(drain);
    if (!isWantedAgain) throw new DrainedError(this.name);
    await this.takeDown();
  }

  /** As `requireOpen`. No drain of the target ends until the result is disposed of. */
  async beginStoring(): Promise<AsyncDisposable> {
    await using held = new AsyncDisposableStack();
    held.use(await this.archive.volume.lockByte(this.archive.home.stateIno, this.#byte));
    await this.requireOpen();
    return held.move();
  }

  isBeingStoredOn(): Promise<boolean> {
    return this.archive.volume.isByteLocked(this.archive.home.stateIno, this.#byte);
  }

  /** Waits until no other process makes the target's copy of this pack. Null: one still does. */
  async lockCopy(pack: string): Promise<AsyncDisposable | null> {
    const { volume, home, clock, random } = this.archive;
    const byte = FIRST_COPY_BYTE + offsetOf(`${this.id} ${pack}`);
    for (let waitedMs = 0;;) {
      const lock = await volume.lockByteAlone(home.stateIno, byte);
      if (lock !== null || waitedMs >= COPY_WAIT_MS) return lock;
      const pauseMs = 1 + random.u32() % MOST_PAUSE_MS;
      await clock.sleep(pauseMs);
      waitedMs += pauseMs;
    }
  }

  /** Durably. `undo` leaves things as they were, unless another process has changed them since. */
  async raise(): Promise<{ stands(): Promise<boolean>; undo(): Promise<void> }> {
    const { home, volume, random } = this.archive;
    const before = await home.get(this.#key), drain = newId(random);
    await home.set(this.#key, drain);
    await volume.sync();
    const stands = async () => await home.get(this.#key) === drain;
    const undo = async () => {
      if (await stands()) await home.set(this.#key, before);
    };
    return { stands, undo };
  }

  async takeDown(): Promise<void> {
    const { home } = this.archive;
    if (await home.get(this.#key) !== null) await home.set(this.#key, null);
  }
}
