/**
 * Lists the versions of the keys in a bucket with Object Lock, for locked_bucket.ts. In such a
 * bucket, deleting or overwriting a key only adds a version.
 *
 * Invariant: the archive never overwrites its objects, and removes them by version id. The
 * archive's object is therefore the oldest version of its key, the *original*, and a later version
 * with other contents is somebody else's. Versions from the period `ignore_writes` are disregarded.
 */

import type { DeleteMarkerEntry, ObjectVersion } from "@aws-sdk/client-s3";
import { isKey } from "../../../base/keys.ts";
import type { RequestOptions, S3Connection } from "./connection.ts";

export interface KeyVersion {
  readonly id: string;
  /** When the version was written, by the server's clock. */
  readonly time: number;
  readonly size: number;
  readonly etag: string | undefined;
  readonly isMarker: boolean;
  readonly isLatest: boolean;
  /** True if the version was written during the period that `ignore_writes` names. */
  readonly isIgnored: boolean;
}

/** A summary of the versions of one key. */
export interface KeyHistory {
  readonly key: string;
  readonly original: KeyVersion | null;
  /**
   * When the original was overwritten or deleted, whichever was earlier, or null. Of several
   * deletions, the last one counts.
   */
  readonly tamperedAt: number | null;
  /** Whether a read of the key without a version id would find an object. */
  readonly isTaken: boolean;
}

/**
 * Builds a `KeyHistory` from a key's versions, which must be added newest first. It does not keep
 * the list of versions in memory.
 */
class Summary implements KeyHistory {
  original: KeyVersion | null = null;
  isTaken = false;
  #overwrittenAt = Infinity;
  #marker: KeyVersion | null = null;

  constructor(readonly key: string) {}

  add(version: KeyVersion): void {
    this.isTaken ||= version.isLatest && !version.isMarker;
    if (version.isIgnored) return;
    if (version.isMarker) return void (this.#marker ??= version);
    // A later version with the same ETag is not tampering, since a retried request can store the
    // same bytes twice.
    const later = this.original;
    if (later !== null && later.etag !== version.etag) this.#overwrittenAt = later.time;
    this.original = version;
  }

  get tamperedAt(): number | null {
    const { original } = this, marker = this.#marker;
    if (original === null) return null;
    const isDeleted = marker !== null && (marker.isLatest || marker.time > original.time);
    const time = Math.min(this.#overwrittenAt, isDeleted ? marker.time : Infinity);
    return time === Infinity ? null : time;
  }
}

export class Versions {
  constructor(private readonly connection: S3Connection) {}

  /**
   * Yields the history of each key that begins with `wanted` and sorts after `after`, in key order.
   */
  async *histories(
    wanted: string,
    after = "",
    options?: RequestOptions,
  ): AsyncIterable<KeyHistory> {
    let summary: Summary | null = null;
    for await (const [key, version] of this.#all(wanted, after, options)) {
      if (summary !== null && summary.key !== key) yield summary;
      if (summary === null || summary.key !== key) summary = new Summary(key);
      summary.add(version);
    }
    if (summary !== null) yield summary;
  }

  async historyOf(key: string, options?: RequestOptions): Promise<KeyHistory> {
    const summary = new Summary(key);
    for await (const version of this.of(key, options)) summary.add(version);
    return summary;
  }

  /** Yields a key's delete markers and its versions. The versions come newest first. */
  async *of(key: string, options?: RequestOptions): AsyncIterable<KeyVersion> {
    this.connection.object(key); // Throws if the key is invalid.
    for await (const [found, version] of this.#all(key, "", options)) {
      if (found !== key) return;
      yield version;
    }
  }

  async *#all(wanted: string, after: string, options?: RequestOptions) {
    const { connection } = this, { bucket: Bucket, prefix } = connection.address;
    let KeyMarker = after === "" ? undefined : prefix + after, VersionIdMarker: string | undefined;
    for (;;) {
      const input = { Bucket, Prefix: prefix + wanted, KeyMarker, VersionIdMarker };
      const page = await connection.request("list the versions of", wanted, async (s3) => {
        const page = await s3.listObjectVersions(input, connection.longWait("list"));
        const next = page.NextKeyMarker;
        const goesOn = next && (next !== KeyMarker || page.NextVersionIdMarker !== VersionIdMarker);
        if (page.IsTruncated === false || goesOn) return page;
        throw new Error("the reply is not a whole list");
      }, options);
      const entries = [
        ...(page.DeleteMarkers ?? []).map((entry) => this.#entryOf(entry, true)),
        ...(page.Versions ?? []).map((entry) => this.#entryOf(entry, false)),
      ];
      yield* entries.filter(([key]) => isKey(key)).sort(([a], [b]) => +(a > b) - +(a < b));
      if (page.IsTruncated === false) return;
      [KeyMarker, VersionIdMarker] = [page.NextKeyMarker, page.NextVersionIdMarker || undefined];
    }
  }

  #entryOf(entry: ObjectVersion & DeleteMarkerEntry, isMarker: boolean): [key: string, KeyVersion] {
    const { address: { prefix }, settings: { ignore_writes: ignored } } = this.connection;
    const time = Number(entry.LastModified);
    return [(entry.Key ?? "").slice(prefix.length), {
      id: entry.VersionId ?? "null",
      time,
      size: entry.Size ?? 0,
      etag: entry.ETag,
      isMarker,
      isLatest: entry.IsLatest === true,
      isIgnored: ignored !== undefined && ignored.from <= time && time <= ignored.until,
    }];
  }
}
