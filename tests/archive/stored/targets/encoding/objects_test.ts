/** Single objects: what age and zstd make of them, what they cost, and which of them count. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";
import { setImmediate } from "node:timers/promises";
import { crc32 } from "node:zlib";
import { Decrypter } from "age-encryption";
import { Bytes } from "../../../../../archive/base/bytes.ts";
import { DamageError } from "../../../../../archive/base/errors.ts";
import { chunksOf, sourceOf, type Target } from "../../../../../archive/base/target.ts";
import { Payload, readAgeHead } from "../../../../../archive/stored/targets/encoding/age.ts";
import { decodeBlocks } from "../../../../../archive/stored/targets/encoding/codec.ts";
import { x25519Stanza } from "../../../../../archive/stored/targets/encoding/x25519_stanza.ts";
import { Site } from "../../../model/site.ts";
import { assertReads, keysOf } from "../suite.ts";
import {
  BOTH,
  ENCODINGS,
  halfRandom,
  joined,
  KEY,
  keyFile,
  MIB,
  newKey,
  readAll,
  sh,
  targetOf,
  wrapped,
} from "./fixtures.ts";

const PACK = "packs/00/a.tar", CHUNK = 64 << 10;
const MIXED = Buffer.concat([halfRandom(MIB + 7), randomBytes(2 * MIB), halfRandom(MIB)]);
const EDGES = [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, MIB, MIXED.length];
const SAFE = newKey(), OTHER = newKey();
const refused = (message: RegExp) => ({ name: "TargetError", kind: "foreign", message });

async function stored(settings: Parameters<typeof targetOf>[1], bytes: Uint8Array = MIXED) {
  const site = new Site(), { objects } = site.places.a;
  await targetOf(site, settings).store(PACK, sourceOf(bytes));
  return { site, objects, raw: objects.get(PACK)! };
}

Deno.test("age and zstd read ours, with any recipient's key", async () => {
  for (const size of EDGES) {
    const bytes = MIXED.subarray(0, size), recipients = [SAFE.publicKey];
    for (
      const [settings, command] of [
        [{ encrypt: KEY.file }, `age -d -i ${KEY.file}`],
        [{ compress: "zstd" }, "zstd -d"],
        [{ ...BOTH, recipients }, `age -d -i ${SAFE.file} | zstd -d`],
      ] as const
    ) {
      assert.ok(
        sh(command, (await stored(settings, bytes)).raw).equals(bytes),
        `${command} ${size}`,
      );
    }
  }
});

Deno.test("a header with the most recipients has a new share for each, and all can read", async () => {
  const others = Array.from({ length: 20 }, () => newKey()), bytes = randomBytes(9);
  const settings = { encrypt: KEY.file, recipients: others.map((key) => key.publicKey) };
  const { site, raw } = await stored(settings, bytes);
  const shares = Buffer.from(raw).toString("latin1").match(/^-> X25519 .*/gm);
  assert.equal(new Set(shares).size, 21);
  for (const { file } of [KEY, ...others]) {
    assert.deepEqual(Buffer.from(sh(`age -d -i ${file}`, raw)), bytes);
    await assertReads(targetOf(site, { encrypt: file, writers: [KEY.publicKey] }), PACK, bytes);
  }
});

Deno.test("our reader decrypts what age has made, which the archive does not take for its own", async () => {
  const decrypter = new Decrypter();
  decrypter.addIdentity(`${sh(`grep ^AGE ${KEY.file}`)}`.trim());
  for (const size of EDGES) {
    const plain = MIXED.subarray(0, size), theirs = sh(`age -r ${KEY.publicKey}`, plain);
    const bytes = new Bytes(chunksOf(sourceOf(theirs))), head = await readAgeHead(bytes);
    const payload = new Payload(size, await decrypter.decryptHeader(head.header), head);
    const chunks = await Array.fromAsync(
      decodeBlocks(payload, bytes, 0, payload.blocks),
      (one) => one.slice(),
    );
    assert.ok(Buffer.concat(chunks).equals(plain));
    const site = new Site();
    site.places.a.objects.set(PACK, theirs);
    await assert.rejects(readAll(targetOf(site, { encrypt: KEY.file }), PACK), {
      name: "DamageError",
      message: /not made by this archive/,
    });
  }
});

/** A compressed object as the specification describes it. */
function withTable(size: number, frames: [frame: Uint8Array, contents: Uint8Array][]): Target {
  const table = Buffer.alloc(28 + 8 * frames.length), site = new Site();
  table.writeUInt32LE(table.length - 8, table.writeUInt32LE(0x184d2a5c));
  table.writeBigUInt64LE(BigInt(size), 8 + table.write("scoutfs1", 8));
  frames.forEach(([frame, contents], i) => {
    table.writeUInt32LE(crc32(contents), table.writeUInt32LE(frame.length, 24 + 8 * i));
  });
  table.writeUInt32LE(crc32(table.subarray(0, -4)), table.length - 4);
  site.places.a.objects.set(PACK, Buffer.concat([table, ...frames.map(([frame]) => frame)]));
  return targetOf(site, { compress: "zstd" });
}

Deno.test("our reader unpacks frames that zstd has made", async () => {
  const parts = ["-1", "-19", "--no-check", "--fast=5", "-3"].map((option, i) => {
    const part = MIXED.subarray(i * MIB, (i + 1) * MIB);
    return [sh(`zstd ${option}`, part), part] as [Uint8Array, Uint8Array];
  });
  await assertReads(withTable(MIXED.length, parts), PACK, MIXED);
});

Deno.test("an object that unpacks to more than it claims, or claims too much, is damaged", async () => {
  const zeros = new Uint8Array(MIB), small = sh("zstd", zeros);
  const bomb = Buffer.concat(Array(250).fill(sh("head -c 128M /dev/zero | zstd -1")));
  const wide = sh("zstd --long=31", zeros);
  const before = Deno.memoryUsage().rss;
  for (
    const target of [
      withTable(MIB, [[bomb, zeros]]),
      withTable(0, [[bomb, new Uint8Array(0)]]),
      withTable(10, [[small, zeros.subarray(0, 10)]]),
      withTable(MIB, [[wide, zeros]]),
      withTable(MIB, [[small.subarray(0, 20), zeros]]),
      withTable(2 ** 50, [[small, zeros]]),
      withTable(2 * MIB, [[small, zeros]]),
    ]
  ) await assert.rejects(readAll(target, PACK), DamageError);
  assert.ok(Deno.memoryUsage().rss - before < 100 * MIB);
});

Deno.test("data that does not compress grows by little, and needs no spool", async () => {
  const site = new Site(), env = site.env(), bytes = randomBytes(8 * MIB);
  const spool = { ...env.spool, create: () => assert.fail("a file in the spool") };
  await wrapped(env.targets.get("a")!, BOTH, { ...env, spool }).store(PACK, sourceOf(bytes));
  assert.ok(site.places.a.objects.get(PACK)!.length < 1.0005 * bytes.length);
});

Deno.test("what compresses is found after what does not, and a small spool changes no byte", async () => {
  const { raw } = await stored({ compress: "zstd" });
  assert.ok(raw.length < 1.02 * sh("zstd -1", MIXED).length);
  for (const spoolBytes of [0, 3 * MIB]) {
    const site = Object.assign(new Site(), { spoolBytes }), env = site.env();
    // Like real targets, it reads the source in parts.
    const store: Target["store"] = async (_, source) => {
      const parts = await Array.fromAsync(chunksOf(source), (chunk) => Buffer.from(chunk));
      if (source.size > 0) assert.ok(Buffer.concat(parts).equals(raw));
    };
    await wrapped({ ...env.targets.get("a")!, store }, { compress: "zstd" }, env)
      .store(PACK, sourceOf(MIXED));
  }
});

for (const [encoding, settings] of Object.entries(ENCODINGS)) {
  Deno.test(`${encoding}: a range costs one request, and its neighbours none`, async () => {
    const { site } = await stored(settings), env = site.env(), inner = env.targets.get("a")!;
    const asked: { offset: number; length: number }[] = [];
    const read: Target["read"] = (key, options) => {
      asked.push(options?.range ?? { offset: 0, length: Infinity });
      return inner.read(key, options);
    };
    const target = wrapped({ ...inner, read }, settings, env);
    const range = (offset: number, length: number) =>
      assertReads(target, PACK, MIXED.subarray(offset, offset + length), {
        range: { offset, length },
      });
    const block = settings.compress ? MIB : CHUNK;
    await Promise.all(Array.from({ length: 20 }, (_, i) => range(2 * MIB + 100 * i, 100)));
    assert.equal(asked.length, 2, "the head, and the block");
    assert.ok(asked[0].length < 2 * CHUNK && asked[1].length < block + 3 * CHUNK);
    await range(100, 2 * MIB);
    assert.equal(asked.length, 3);
    asked.length = 0;
    for (let at = 2 * MIB + 100; at < MIXED.length; at += 30_000) await range(at, 30_000);
    assert.ok(asked.length <= 2 * MIB / block + 1);
    asked.reduce((end, { offset, length }) => {
      assert.ok(offset >= end, "a tape would wind back");
      return offset + length;
    }, 0);
    asked.length = 0;
    await assertReads(target, PACK, MIXED);
    assert.equal(asked.length, 1);
  });

  Deno.test(`${encoding}: an uncached read sees damage that came after an earlier read`, async () => {
    const { site } = await stored(settings, MIXED.subarray(0, 9000));
    const target = targetOf(site, settings), range = { offset: 5, length: 5 };
    await readAll(target, PACK, { range });
    site.places.a.spoil(PACK);
    await assert.rejects(readAll(target, PACK, { range, uncached: true }), DamageError);
    await assert.rejects(readAll(target, PACK), DamageError);
  });

  Deno.test(`${encoding}: a cold pack has a size, and a wrong one is damage`, async () => {
    for (const isCold of [true, false]) {
      const site = new Site(), place = Object.assign(site.places.a, { isCold });
      await targetOf(site, settings).store(PACK, sourceOf(MIXED));
      place.aged.add(PACK);
      const target = targetOf(site, settings);
      assert.equal(await target.sizeOf(PACK), MIXED.length);
      await assert.rejects(readAll(target, PACK), { kind: "cold" });
      place.objects.set(PACK, place.objects.get(PACK)!.subarray(0, -1));
      await assert.rejects(target.sizeOf(PACK), DamageError);
      assert.deepEqual(await keysOf(target), [PACK]);
      await target.remove(PACK);
      assert.equal(place.objects.size, 0);
    }
  });
}

Deno.test("a cold pack whose source changes while it is encoded is not stored", async () => {
  const site = new Site(), place = Object.assign(site.places.a, { isCold: true });
  const read = (into: Uint8Array) => Promise.resolve(into.set(randomBytes(into.length)));
  const store = targetOf(site, { encrypt: KEY.file }).store(PACK, { size: 5000, read });
  await assert.rejects(store, DamageError);
  assert.equal(place.objects.size, 0);
});

Deno.test("a pack that another process has stored anew is no damage", async () => {
  const { site } = await stored(BOTH), reader = targetOf(site, BOTH), other = targetOf(site, BOTH);
  await readAll(reader, PACK, { range: { offset: 0, length: 1 } });
  await other.remove(PACK);
  await other.store(PACK, sourceOf(MIXED));
  await assertReads(reader, PACK, MIXED.subarray(9), {
    range: { offset: 9, length: MIXED.length },
  });
});

Deno.test("cut, lengthened, swapped, spliced and plain objects are damaged", async () => {
  const settings = { encrypt: KEY.file }, bytes = randomBytes(3 * CHUNK), sealed = CHUNK + 16;
  const { site, objects, raw } = await stored(settings, bytes), start = raw.length - 3 * sealed;
  const head = raw.subarray(0, start), twin = (await stored(settings, bytes)).raw;
  const chunk = (i: number, of = raw) => of.subarray(start + i * sealed, start + (i + 1) * sealed);
  await targetOf(site, settings).store("packs/00/b.tar", sourceOf(bytes));
  const forgeries: Record<string, Uint8Array[]> = {
    "cut at a chunk": [head, chunk(0), chunk(1)],
    "only a header": [head],
    "empty": [],
    "lengthened": [raw, Uint8Array.of(0)],
    "chunks in another order": [head, chunk(1), chunk(0), chunk(2)],
    "a chunk of another object": [head, chunk(0), chunk(1, twin), chunk(2)],
    "another key's object": [objects.get("packs/00/b.tar")!],
    "plain": [bytes],
  };
  for (const [what, parts] of Object.entries(forgeries)) {
    objects.set(PACK, Buffer.concat(parts));
    await assert.rejects(readAll(targetOf(site, settings), PACK), DamageError, what);
  }
});

Deno.test("knowing the public key and a genuine header is not enough to make an object", async () => {
  const { Encrypter, Stanza } = await import("age-encryption");
  const settings = { encrypt: KEY.file },
    { site, objects, raw } = await stored(settings, randomBytes(9));
  const [, args, body] = /-> (scoutfs\/v1 .*)\n(.*)\n/.exec(Buffer.from(raw).toString("latin1"))!;
  const encrypter = new Encrypter();
  const genuine = new Stanza(args.split(" "), Buffer.from(body, "base64"));
  encrypter.addRecipient({ wrapFileKey: (key) => [x25519Stanza(KEY.publicKey, key), genuine] });
  objects.set(PACK, await encrypter.encrypt("forgeries"));
  assert.equal(`${sh(`age -d -i ${KEY.file}`, objects.get(PACK))}`, "forgeries");
  await assert.rejects(readAll(targetOf(site, settings), PACK), /header was changed/);
  // With scoutfs itself, and a key of the forger's.
  objects.set(PACK, (await stored({ encrypt: OTHER.file, recipients: [KEY.publicKey] })).raw);
  await assert.rejects(
    readAll(targetOf(site, settings), PACK),
    refused(new RegExp(`written with the key ${OTHER.publicKey}.* forged`)),
  );
});

Deno.test("the first key of a file writes, all read, and one that is gone is named", async () => {
  const { site } = await stored(BOTH), rotated = { ...BOTH, encrypt: joined(OTHER, KEY) };
  await targetOf(site, rotated).store("new", sourceOf(MIXED));
  for (const key of [PACK, "new"]) await assertReads(targetOf(site, rotated), key, MIXED);
  const lacks = ({ publicKey }: typeof KEY) => refused(new RegExp(`encrypted for ${publicKey};`));
  await assert.rejects(readAll(targetOf(site, BOTH), "new"), lacks(OTHER));
  await assert.rejects(readAll(targetOf(site, { ...BOTH, encrypt: OTHER.file }), PACK), lacks(KEY));
});

Deno.test("the key from the safe reads once the lost key is named as a writer", async () => {
  const { site } = await stored({ ...BOTH, recipients: [OTHER.publicKey, SAFE.publicKey] });
  const safe = { ...BOTH, encrypt: SAFE.file };
  await assert.rejects(readAll(targetOf(site, safe), PACK), refused(/add it to `writers`/));
  await assertReads(targetOf(site, { ...safe, writers: [KEY.publicKey] }), PACK, MIXED);
});

Deno.test("a key file that is missing, open to others or no key file gets one line", async () => {
  const text = Deno.readTextFileSync(KEY.file), secret = /AGE-SECRET-KEY-1(.*)/.exec(text)![1];
  const cases: [string, RegExp][] = [
    ["/nonexistent", /No such file.*age-keygen -o/],
    ["/", /expected a small file/],
    [keyFile(text, 0o644), /other users can read.*chmod 600/],
    [keyFile(text, 0o660), /other users can read or change/],
    [keyFile("# nothing\n"), /it has no key/],
    [keyFile(KEY.publicKey), /line 1 is not a secret/],
    [keyFile(text.replace(secret, `Q${secret}`)), /line 3 is not a secret/],
  ];
  for (const [encrypt, why] of cases) {
    const steps: string[] = [];
    const e = await targetOf(new Site(), { encrypt }, steps).prepare().catch((e) => e);
    assert.match(e.message, why);
    assert.ok(e.kind === "foreign" && !e.message.includes("\n") && !e.message.includes(secret));
    assert.deepEqual(steps, []);
  }
  for (const encrypt of [keyFile(text, 0o440), keyFile(`\ufeff${text.replaceAll("\n", "\r\n")}`)]) {
    await targetOf(new Site(), { encrypt }).prepare();
  }
});

Deno.test("several frames are compressed at once, and they are stored in order", async () => {
  const bytes = halfRandom(12 * MIB + 5), site = new Site(), plain = sourceOf(bytes);
  let reading = 0, most = 0;
  const read = async (into: Uint8Array, offset: number) => {
    most = Math.max(most, ++reading);
    // The even frames take longer, so that the odd ones overtake them.
    for (let turns = offset / MIB % 2 === 0 ? 50 : 1; turns > 0; turns--) await setImmediate();
    await plain.read(into, offset);
    reading--;
  };
  await targetOf(site, { compress: "zstd" }).store(PACK, { size: bytes.length, read });
  assert.ok(most >= 2 && most <= 5, `${most} frames at once`);
  assert.ok(sh("zstd -dc", site.places.a.objects.get(PACK)).equals(bytes));
});

Deno.test("a store whose source fails at one frame ends after its other reads, and stores nothing", async () => {
  const plain = sourceOf(halfRandom(8 * MIB)), site = new Site();
  let reading = 0;
  const read = async (into: Uint8Array, offset: number) => {
    if (offset === 2 * MIB) throw new DamageError("unreadable");
    reading++;
    for (let turns = 0; turns < 20 * offset / MIB; turns++) await setImmediate();
    await plain.read(into, offset);
    reading--;
  };
  await assert.rejects(targetOf(site, BOTH).store(PACK, { size: plain.size, read }), /unreadable/);
  assert.equal(reading, 0);
  assert.equal(site.places.a.objects.has(PACK), false);
});

Deno.test("an object is decoded into one buffer, however many blocks it has", async () => {
  for (const settings of Object.values(ENCODINGS)) {
    const target = targetOf((await stored(settings)).site, settings);
    const buffers = await Array.fromAsync(target.read(PACK), ({ buffer }) => buffer);
    assert.ok(buffers.length > 4);
    assert.equal(new Set(buffers).size, 1);
  }
});
