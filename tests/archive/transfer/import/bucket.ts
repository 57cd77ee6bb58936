/** A bucket to import from. */

import assert from "node:assert/strict";
import { sha256Of } from "../../../../archive/stored/pack/manifest.ts";
import { BucketListing } from "../../../../archive/stored/sources/bucket.ts";
import { type FaultyS3, refusal } from "../../../helpers/faulty_s3.ts";
import type { ImportRig } from "./rig.ts";

export function bucketAt(rig: ImportRig, s3: FaultyS3, prefix = ""): Promise<BucketListing> {
  const address = { s3: `${s3.endpoint}/b/${prefix}`, credentials: `${rig.place.dir}/keys` };
  Deno.writeTextFileSync(address.credentials, "key:secret\n");
  return BucketListing.open(address, rig.env(), 0o022);
}

/** It ignores `If-Match`, and lists two keys at a time. */
export function serve(
  s3: FaultyS3,
  objects: Map<string, Uint8Array<ArrayBuffer>>,
  listedSize = (key: string) => objects.get(key)!.length,
): void {
  s3.fault = ({ op, key, query, headers }) => {
    const etagOf = (key: string) => `"${sha256Of(objects.get(key)!)}"`;
    if (op === "list") {
      const keys = [...objects.keys()].filter((key) => key.startsWith(query.get("prefix")!));
      const from = Number(query.get("continuation-token") ?? 0);
      const contents = keys.slice(from, from + 2).map((
        key,
      ) => `<Contents><Key>${new URLSearchParams({ key }).toString().slice(4)}</Key>
        <ETag>${etagOf(key)}</ETag><Size>${listedSize(key)}</Size>
        <LastModified>2020-01-01T00:00:00.250Z</LastModified></Contents>`);
      return new Response(`<Result><EncodingType>url</EncodingType>${contents.join("")}
        <IsTruncated>${from + 2 < keys.length}</IsTruncated>
        <NextContinuationToken>${from + 2}</NextContinuationToken></Result>`);
    }
    assert.equal(op, "GET", "a source is only read");
    const name = decodeURIComponent(key), bytes = objects.get(name);
    if (bytes === undefined) return refusal(404, "NoSuchKey");
    if (!headers.range) return new Response(bytes, { headers: { etag: etagOf(name) } });
    const [first, last] = headers.range.match(/\d+/g)!.map(Number);
    return new Response(bytes.subarray(first, last + 1), {
      status: 206,
      headers: { etag: etagOf(name), "content-range": `bytes ${first}-${last}/${bytes.length}` },
    });
  };
}
