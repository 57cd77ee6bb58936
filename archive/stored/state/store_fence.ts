/**
 * Prevents processes from storing objects on a target that a drain has emptied, and prevents two
 * processes from storing the same copy. The *fence* is the `Home` value `drained.TARGET_ID`, which
 * a drain sets ("raises").
 *
 * Invariants:
 * - A storing process takes its lock and then checks for the fence. A drain raises the fence and
 *   then checks for locks. So either the store is refused, or the drain knows of the store.
 * - Locks may not be visible on all nodes. So the storing process checks the fence again after its
 *   store, and a drain lists the target after raising the fence.
 * - Only a command takes the fence down, by naming the target: `init --replace`, or a drain onto
 *   it. A configuration that uses the target proves nothing, since its host may have been switched
 *   off during the drain.
 */

import { newId } from "../../base/env.ts";
import { TargetError } from "../../base/errors.ts";
import type { Policy } from "../../base/policy/policy.ts";
import { bytesOfText } from "../../../format/text.ts";
import { sha256Of } from "../pack/manifest.ts";
import type { Archive } from "./home.ts";

/** The first of the bytes of `.archive/state` that are locked while storing on a target. */
const FIRST_TARGET_BYTE = 2 ** 50,
  /**
   * The start of the region for the locks of copies. Each copy has one byte, chosen by a hash of
   * the target's and the pack's ids.
   */
  FIRST_COPY_BYTE = 2 ** 51;
/** The longest wait for a copy's lock. A suspended process could hold the lock for ever. */
const COPY_WAIT_MS = 300_000,
  /** The longest pause between two tries to take that lock. */
  MOST_PAUSE_MS = 1000;

const offsetOf = (text: string): number => parseInt(sha256Of(bytesOfText(text)).slice(0, 12), 16);

export class DrainedError extends TargetError {
  constructor(name: string) {
    const advice =
      `take it out of the configuration, or run \`scoutfs archive init --replace ${name}\` to use it again`;
    super(name, "unavailable", `it was drained: ${advice}`);
  }
}

/** The names of the targets that get new packs or restore points. */
export const targetsInUse = ({ catalog, rules }: Policy): string[] => [
  ...new Set([...catalog.targets, ...rules.flatMap(({ copies }) => copies)]),
];

export class StoreFence {
  readonly #key: `drained.${string}`;
  readonly #byte: number;

  /** `id` is the id in the target's label. */
  constructor(private readonly archive: Archive, readonly name: string, readonly id: string) {
    this.#key = `drained.${id}`;
    this.#byte = FIRST_TARGET_BYTE + offsetOf(id);
  }

  /** Throws a `DrainedError` if nothing may be stored on the target. */
  async requireOpen(): Promise<void> {
    if (await this.archive.home.get(this.#key) !== null) throw new DrainedError(this.name);
  }

  /**
   * Like `requireOpen`, but also takes a lock. A drain that sees the lock cannot finish until the
   * lock is disposed of.
   */
  async beginStoring(): Promise<AsyncDisposable> {
    await using held = new AsyncDisposableStack();
    held.use(await this.archive.volume.lockByte(this.archive.home.stateIno, this.#byte));
    await this.requireOpen();
    return held.move();
  }

  isBeingStoredOn(): Promise<boolean> {
    return this.archive.volume.isByteLocked(this.archive.home.stateIno, this.#byte);
  }

  /**
   * Takes the lock for storing this pack on the target. Returns null if another process still holds
   * the lock after `COPY_WAIT_MS`.
   */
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

  /**
   * Raises the fence and commits it. `undo` restores the previous value, unless another process has
   * changed the fence since.
   */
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
