/** Hashing in other threads gives what hashing here gives, and fingerprints notice any change. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { createCipheriv, createHash, randomBytes } from "node:crypto";
import { clearImmediate, setImmediate } from "node:timers";
import { DamageError } from "../../../../archive/base/errors.ts";
import { type Hashers, IN_PLACE_BYTES, inThisThread } from "../../../../archive/base/hasher.ts";
import { chunksOf, sourceOf } from "../../../../archive/base/target.ts";
import { wholeCut } from "../../../../archive/transfer/read/cuts.ts";
import { checkPack } from "../../../../archive/stored/pack/check.ts";
import { sha256Of } from "../../../../archive/stored/pack/manifest.ts";
import { PackWriter } from "../../../../archive/stored/pack/writer.ts";
import { FINGERPRINT_KEY } from "../../../../archive/stored/targets/hashing/hash_threads.ts";
import { digestOf, inThreads } from "../../../../archive/stored/targets/hashing/hashers.ts";
import { memoryFile } from "../../model/site.ts";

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

Deno.test("parts that are hashed in place, among others, from a buffer that is used again", async () => {
  const sizes = [IN_PLACE_BYTES, 5, IN_PLACE_BYTES + 1, IN_PLACE_BYTES, 5 * MIB, IN_PLACE_BYTES, 7];
  const parts = sizes.map((size, i) => ALL.subarray(i, i + size)), data = Buffer.concat(parts);
  const buffer = new Uint8Array(ALL.length), { length } = data;
  using hasher = inThreads.begin({ length, chunkBytes: 3 * MIB, wantsFingerprint: true });
  for (const part of parts) {
    buffer.set(part);
    await hasher.update(buffer.subarray(0, part.length));
    buffer.fill(0);
  }
  const chunks = partsOf(data, 3 * MIB).map(sha256Of), fingerprint = gmacOf(data);
  assert.deepEqual(await hasher.finish(), { sha256: sha256Of(data), chunks, fingerprint });
});

Deno.test("a hasher that is given up in the middle of an update disturbs no other", async () => {
  const updating = Promise.all([IN_PLACE_BYTES, IN_PLACE_BYTES - 1].map(async (bytes) => {
    const abandoned = inThreads.begin({ length: Infinity }), part = ALL.subarray(0, bytes);
    await abandoned.update(part);
    const last = abandoned.update(part);
    abandoned[Symbol.dispose]();
    await last;
  }));
  using hasher = inThreads.begin({ length: Infinity }),
    empty = inThreads.begin({ length: Infinity });
  await Promise.all([hasher.update(ALL.subarray(1)), updating]);
  assert.equal((await hasher.finish()).sha256, sha256Of(ALL.subarray(1)));
  assert.equal((await empty.finish()).sha256, sha256Of(new Uint8Array(0)));
});

Deno.test("other work goes on while many small members are hashed", async () => {
  let turns = 0,
    next = setImmediate(function count() {
      turns++;
      next = setImmediate(count);
    });
  for (const part of partsOf(ALL.subarray(0, 8 * MIB), 64 << 10)) {
    using hasher = inThreads.begin({ length: part.length });
    hasher.update(part);
    assert.equal((await hasher.finish()).sha256, sha256Of(part));
  }
  clearImmediate(next);
  assert(turns >= 16, `${turns} turns`);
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

/**
 * Data whose chunks each end in SHA-256's padding of all that comes before that. The state after such a
 * chunk is an ordinary checksum, so the runtime can tell what the table must be.
 */
function withKnownStates(length: number, chunkBytes: number) {
  const data = Buffer.from(ALL.subarray(0, length)), lines = [];
  for (let end = chunkBytes; end < length; end += chunkBytes) {
    data[end - 9] = 0x80;
    data.writeBigUInt64BE(8n * BigInt(end - 9), end - 8);
    lines.push(sha256Of(data.subarray(0, end - 9)));
  }
  return { data, lines: [...lines, sha256Of(data)] };
}

for (const [name, hashers] of Object.entries({ inThreads, inThisThread })) {
  Deno.test(`${name}: a chained table has the states of SHA-256, and checks each chunk alone`, async () => {
    const cases = [[0, 4096], [4096, 4096], [8193, 4096], [2 * MIB, MIB], [7 * MIB + 5, 3 * MIB]];
    for (const [length, chunkBytes] of cases) {
      const { data, lines } = withKnownStates(length, chunkBytes);
      using hasher = hashers.begin({ length, chunkBytes, isChained: true });
      for (const part of partsOf(data, 300_001)) await hasher.update(part);
      const { sha256, chunks } = await hasher.finish();
      assert.deepEqual([sha256, chunks], [sha256Of(data), lines]);
      for (const [nr, chunk] of partsOf(data, chunkBytes).entries()) {
        const from = nr === 0 ? null : { bytes: nr * chunkBytes, state: lines[nr - 1] };
        const link = { from, isLast: nr === lines.length - 1 };
        using alone = hashers.begin({ length: chunk.length, link });
        await alone.update(chunk);
        assert.equal((await alone.finish()).sha256, lines[nr]);
        assert.equal(await hashers.sha256Of(chunk, link), lines[nr]);
        assert.notEqual(await hashers.sha256Of(chunk.with(-1, chunk.at(-1)! ^ 1), link), lines[nr]);
      }
    }
  });
}

Deno.test("the specification's example of a chained table", async () => {
  const page = Deno.readTextFileSync(
    new URL("../../../../docs/spec/archive-format.md", import.meta.url),
  );
  using hasher = inThreads.begin({ length: 4097, chunkBytes: 4096, isChained: true });
  await hasher.update(new Uint8Array(4097));
  assert.deepEqual((await hasher.finish()).chunks, page.match(/\b[0-9a-f]{64}\b/g));
});

Deno.test("with and without OpenSSL a hash resumes alike where its count of bits passes 2^32", async () => {
  const data = ALL.subarray(0, 4096), state = sha256Of(data), found = new Set();
  for (const bytes of [2 ** 29 - 4096, 2 ** 29, 2 ** 31, 2 ** 32 - 4096]) {
    const link = { from: { bytes, state }, isLast: true },
      sum = await inThreads.sha256Of(data, link);
    assert.equal(inThisThread.sha256Of(data, link), sum);
    found.add(sum);
  }
  assert.equal(found.size, 4);
});

const ID = "0123456789abcdef", SIZES = [100, 5 * MIB + 1, MIB, MIB, 9000];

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
  const { pack, bytes, pieces: [, large, second, third, small] } = await packOf();
  const refused = (wrong: Uint8Array) =>
    assert.rejects(checkPack(chunksOf(sourceOf(wrong)), pack, inThreads), DamageError);
  for (const offset of [-520, 0, 4 * MIB - 1, 4 * MIB, large.length - 1, large.length]) {
    const wrong = bytes.slice();
    wrong[large.at + offset] ^= 1;
    await refused(wrong);
  }
  await refused(bytes.slice().copyWithin(second.at, third.at, third.at + MIB));
  await refused(bytes.subarray(0, large.at + MIB));
  await refused(bytes.with(small.at + 8999, bytes[small.at + 8999] ^ 1));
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
