/**
 * Asks whether a bucket takes uploads, for the `Liveness` of a connection's uploads. A server can
 * answer every small request while all uploads hang: behind a wrong MTU, behind a proxy that
 * inspects bodies, or with a stuck disk.
 *
 * Invariant: the probe creates no object. It sends one part of a multipart upload and aborts that
 * upload, so it also works with Object Lock. The sweep in bucket.ts aborts what it leaves behind.
 */

import type { S3 } from "@aws-sdk/client-s3";
import { createHash } from "node:crypto";
import type { S3Settings } from "../../../base/policy/schema.ts";

/** An upload of this size needs several full packets, even with jumbo frames. */
export const PROBE_BYTES = 64 << 10;
export const PROBE_KEY = "packs/probe-upload";

/** Rejects with the SDK's error if a request fails. */
export async function probeUpload(
  s3: S3,
  object: { Bucket: string; Key: string },
  { encryption: ServerSideEncryption, kms_key: SSEKMSKeyId }: S3Settings,
  abortSignal: AbortSignal,
) {
  const Body = new Uint8Array(PROBE_BYTES);
  const { UploadId } = await s3
    .createMultipartUpload({ ...object, ServerSideEncryption, SSEKMSKeyId }, { abortSignal });
  // AWS requires Content-MD5 in a bucket that locks each new object.
  const ContentMD5 = createHash("md5").update(Body).digest("base64");
  try {
    await s3.uploadPart({ ...object, UploadId, PartNumber: 1, Body, ContentMD5 }, { abortSignal });
  } finally {
    await s3.abortMultipartUpload({ ...object, UploadId }).catch(() => {});
  }
}
