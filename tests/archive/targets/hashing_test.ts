/** Hashing in other threads gives what hashing here gives, and fingerprints notice any change. */

import assert from "node:assert/strict";
import { createCipheriv, createHash, randomBytes } from "node:crypto";
import { DamageError } from "../../../archive/base/errors.ts";
import type { Hashers } from "../../../archive/base/hasher.ts";
import { chunksOf, sourceOf } from "../../../archive/base/target.ts";
import { wholeCut } from "../../../archive/data/cuts.ts";
import { checkPack } from "../../../archive/pack/check.ts";
import { sha256Of } from "../../../archive/pack/manifest.ts";
import { PackWriter } from "../../../archive/pack/writer.ts";
import { FINGERPRINT_KEY } from "../../../archive/targets/hashing/hash_threads.ts";
import { digestOf, inThreads } from "../../../archive/targets/hashing/hashers.ts";
import { memoryFile } from "../model/site.ts";

const MIB = 1 << 20;
const ALL = new Uint8Array(randomBytes(17 * MIB));

const partsOf = (data: Uint8Array, bytes: number) =>
  Array.from(
    { length: Math.ceil(data.length / bytes) },
    (_, i) => data.subarray(i * bytes, (i + 1) * bytes),
  );

function gmacOf(data: Uint8Array): string {
  const cipher = createCipheriv("aes-128-gcm", FINGERPRINT_KEY, new Uint8Array(12));
  cipher.setAAD(data).final();
  return cipher.getAuthTag().toString("hex");
}

Deno.test("more hashers than threads, in parts of any size from a buffer that is used again", async () => {
  const cases = [[MIB, 1000], [4 * MIB, 4 * MIB], [4 * MIB + 1, 300_001], [17 * MIB - 3, 5 * MIB]];
  await Promise.all(cases.map(async ([length, partBytes], i) => {
    const data = ALL.subarray(i, i + length), buffer = new Uint8Array(partBytes);
    using hasher = inThreads.begin({ length, chunkBytes: 3 * MIB, wantsFingerprint: true });
    using here = inThreads.beginFingerprint!();
    for (const part of partsOf(data, partBytes).flatMap((one) => [one, new Uint8Array(0)])) {
      buffer.set(part);
      await hasher.update(buffer.subarray(0, part.length));
      buffer.fill(0);
      here.update(part);
    }
    const chunks = partsOf(data, 3 * MIB).map(sha256Of), fingerprint = gmacOf(data);
    assert.deepEqual(await hasher.finish(), { sha256: sha256Of(data), chunks, fingerprint });
    assert.equal(here.finish(), fingerprint);
  }));
});

Deno.test("a hasher that is given up in the middle of an update disturbs no other", async () => {
  const abandoned = inThreads.begin({ length: ALL.length }), updating = abandoned.update(ALL);
  abandoned[Symbol.dispose]();
  using hasher = inThreads.begin({ length: Infinity }),
    empty = inThreads.begin({ length: Infinity });
  await Promise.all([hasher.update(ALL.subarray(1)), updating]);
  assert.equal((await hasher.finish()).sha256, sha256Of(ALL.subarray(1)));
  assert.equal((await empty.finish()).sha256, sha256Of(new Uint8Array(0)));
});

Deno.test("whole buffers, small and large", async () => {
  for (const algorithm of ["sha256", "md5"] as const) {
    for (const data of [0, 5, MIB + 1].map((length) => ALL.subarray(7, 7 + length))) {
      assert.equal(
        await digestOf(algorithm, data),
        createHash(algorithm).update(data).digest("hex"),
      );
    }
  }
});

const ID = "0123456789abcdef", SIZES = [100, 5 * MIB + 1, MIB, MIB];

async function packOf(file = memoryFile()) {
  const head = { format: 2, archive: ID, volume: ID, era: 1, pack: ID, created: 1, targets: ["a"] };
  using writer = new PackWriter(file, head, inThreads);
  const fields = { links: [], version: "1", mode: 0o100600, uid: 0, gid: 0, xattrs: [] };
  const pieces = [];
  for (const [i, size] of SIZES.entries()) {
    const packed = { ...fields, path: `f${i}`, ino: 2 + i, size, mtime: { sec: 1, nsec: 0 } };
    const cut = { ...wholeCut(size), chunkBytes: size > 4 * MIB ? 4 * MIB : undefined };
    pieces.push(await writer.add(packed, cut, ALL.subarray(i, i + size)));
  }
  const pack = await writer.finish(), bytes = new Uint8Array(pack.size);
  await pack.read(bytes, 0);
  return { pack, bytes, pieces };
}

Deno.test("its writer reads a pack back without hashing large members again; others hash all", async () => {
  const { pack, bytes } = await packOf(), hashed: number[] = [];
  const counting: Hashers = {
    ...inThreads,
    begin: (job) => (hashed.push(job.length), inThreads.begin(job)),
  };
  await checkPack(chunksOf(sourceOf(bytes)), pack, counting);
  assert.deepEqual(hashed.splice(0), [100]);
  await checkPack(chunksOf(sourceOf(bytes)), { id: ID, seal: pack.seal }, counting);
  assert.deepEqual(hashed, SIZES);
});

Deno.test("fingerprints notice a changed bit, and data in the wrong place", async () => {
  const { pack, bytes, pieces: [, large, second, third] } = await packOf();
  const refused = (wrong: Uint8Array) =>
    assert.rejects(checkPack(chunksOf(sourceOf(wrong)), pack, inThreads), DamageError);
  for (const offset of [-520, 0, 4 * MIB - 1, 4 * MIB, large.length - 1, large.length]) {
    const wrong = bytes.slice();
    wrong[large.at + offset] ^= 1;
    await refused(wrong);
  }
  await refused(bytes.slice().copyWithin(second.at, third.at, third.at + MIB));
  await refused(bytes.subarray(0, large.at + MIB));
});

Deno.test("fingerprints notice what the spool has spoilt", async () => {
  const file = memoryFile();
  const { pack, bytes } = await packOf({
    ...file,
    write: (data, at) => file.write(data.length > 5 * MIB ? data.slice().fill(0, 0, 16) : data, at),
  });
  await assert.rejects(
    checkPack(chunksOf(sourceOf(bytes)), pack, inThreads),
    /f1 at byte \d+ has a wrong/,
  );
});
