/**
 * The tests that `init` runs on a bucket in addition to `proveTarget`. They store probes in the
 * storage class of packs, and try each step that is needed to get a pack back. A step that cannot
 * be tested is logged.
 */

import { isColdFailure, isTargetFailure } from "../../../base/errors.ts";
import { readRange, type RemovableTarget, sourceOf } from "../../../base/target.ts";
import { probeKey } from "../probe.ts";
import { except, isReply, type S3Connection } from "./connection.ts";
import type { Thaws } from "./thaws.ts";
import { PACKS } from "./transfers.ts";
import { Upload } from "./upload.ts";

const PROBE = sourceOf(new Uint8Array(100));

/**
 * A `catch` handler for a removal. Returns false if missing permissions or a lock have prevented
 * the removal, and rethrows any other error.
 */
export function falseIfKept(e: unknown): false {
  if (!isReply(e, 403) && !isTargetFailure(e, "locked")) throw e;
  return false;
}

export class BucketTrial {
  constructor(
    private readonly target: RemovableTarget,
    private readonly connection: S3Connection,
    private readonly thaws: Thaws,
  ) {}

  async run(): Promise<void> {
    await this.#withPack(PACKS + probeKey(), { inParts: true });
    if (this.target.isCold) await this.#tryWrongChecksums();
    // Put this probe in a subfolder, like a real pack, since a bucket's policy may depend on the
    // key.
    const key = `${PACKS}00/${probeKey()}`;
    const isRemoved = await this.#withPack(key, { inParts: false }, () => this.#tryReading(key));
    if (isRemoved) return;
    this.connection.note(
      "the keys may not delete, so the objects named probe-* stay, and reclaiming needs s3:DeleteObject",
    );
  }

  /**
   * Stores a small probe in the same way as a pack, calls `use`, and removes the probe. Returns
   * false if the removal is not permitted.
   */
  async #withPack(
    key: string,
    { inParts, checksummed }: { inParts: boolean; checksummed?: (body: Uint8Array) => Uint8Array },
    use?: () => Promise<void>,
  ): Promise<boolean> {
    await new Upload(this.connection, key, PROBE, { checksummed }).run(inParts);
    const [used] = await Promise.allSettled([use?.()]);
    // Credentials that may not delete are acceptable for an archive.
    const isRemoved = await this.target.remove(key).then(() => true, falseIfKept);
    if (used.status === "rejected") throw used.reason;
    return isRemoved;
  }

  /**
   * Tests that the server rejects a wrong checksum. A cold copy is never read back, so only the
   * server's check verifies it.
   */
  async #tryWrongChecksums(): Promise<void> {
    const { connection } = this, checksummed = (body: Uint8Array) => body.subarray(1);
    for (const inParts of [false, true]) {
      const stored = this.#withPack(PACKS + probeKey(), { inParts, checksummed });
      if (await stored.catch(except(400)) === null) continue;
      const advice = connection.settings.checksum === "md5"
        ? "set class to one that can be read at once, and leave out cold"
        : 'try checksum = "md5"';
      throw connection.failure(
        `the server accepts a wrong checksum, so cold copies cannot be verified; ${advice}`,
      );
    }
  }

  async #tryReading(key: string): Promise<void> {
    const { target, connection } = this, { thaw_tier } = connection.settings;
    const isFrozen = await readRange(target, key, { offset: 0, length: PROBE.size })
      .then(() => false, (e) => isColdFailure(e) || Promise.reject(e));
    if (!isFrozen) {
      const needs = `s3:RestoreObject and thaw_tier ${thaw_tier}`;
      return connection.note(
        target.isCold
          ? `thawing could not be tried, since a new pack can be read at once; it needs ${needs}`
          : `thawing was not tried; if a lifecycle rule makes packs cold, it needs ${needs}`,
      );
    }
    if (!target.isCold) {
      throw connection.failure("a new pack cannot be read without a thaw: set cold = true");
    }
    await this.thaws.tryOrder(key);
    connection.note(
      `the server took an order to thaw with thaw_tier ${thaw_tier}; its end was not awaited`,
    );
  }
}
