/** A thread of hash_threads.ts. It answers every order, with the checksums if that ends a stream. */

import { parentPort, workerData as fingerprintKey } from "node:worker_threads";
import { ChunkDigests, RuntimeDigest } from "../../base/hasher.ts";
import { beginFingerprint, beginSha256 } from "./digests.ts";

const ALGORITHMS = {
  sha256: beginSha256,
  md5: () => new RuntimeDigest("md5"),
  fingerprint: () => beginFingerprint(fingerprintKey),
};

export interface Order {
  /** Of the stream. */
  readonly id: number;
  readonly algorithm: keyof typeof ALGORITHMS;
  /** Without it, the whole stream is one chunk. */
  readonly chunkBytes: number | undefined;
  /** The next data, in the memory of the thread that asks. */
  readonly address: bigint;
  readonly length: number;
  readonly isLast: boolean;
}

const streams = new Map<number, ChunkDigests>();

parentPort!.on("message", ({ id, algorithm, chunkBytes, address, length, isLast }: Order) => {
  const digests = streams.get(id) ?? new ChunkDigests(ALGORITHMS[algorithm], chunkBytes);
  if (isLast) streams.delete(id);
  else streams.set(id, digests);
  if (length > 0) {
    const pointer = Deno.UnsafePointer.create(address)!;
    digests.update(new Uint8Array(Deno.UnsafePointerView.getArrayBuffer(pointer, length)));
  }
  parentPort!.postMessage(isLast ? digests.finish() : []);
});
