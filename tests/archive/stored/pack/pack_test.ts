/** Packs: other programs unpack them, and our readers notice any damage. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import * as fc from "fast-check";
import { bytesOfText } from "../../../../format/text.ts";
import { FsError } from "../../../../fs/io/errors.ts";
import { DamageError } from "../../../../archive/base/errors.ts";
import { checkPack } from "../../../../archive/stored/pack/check.ts";
import {
  packOfKey,
  parseManifest,
  readManifest,
  sha256Of,
} from "../../../../archive/stored/pack/manifest.ts";
import { decodeMap, endOf } from "../../../../archive/stored/pack/sparse_map.ts";
import { isFile } from "../../../../archive/stored/state/inodes.ts";
import { Rig } from "../../agent/rig.ts";
import { sampleOr } from "../../../helpers/long.ts";

const hex = (text: string) => Buffer.from(bytesOfText(text)).toString("hex");

const UNPACK = {
  "GNU tar": 'tar --xattrs --warning=no-unknown-keyword -xf "$pack"',
  bsdtar: 'bsdtar -xf "$pack"',
  Python: 'python3 -m tarfile -e "$pack"',
};
const LIST = `
import hashlib, os
for top, _, names in os.walk(b"."):
    for path in [os.path.join(top, name)[2:] for name in names if not top.startswith(b"./.archive")]:
        print(path.hex(), hashlib.sha256(open(path, "rb").read()).hexdigest())`;

async function oddFiles(): Promise<Rig> {
  const rig = await Rig.make(["a"], { packBytes: 200 << 10 }), { disk } = rig;
  const names = [
    "plain",
    "-rf",
    "a\nb",
    "größe",
    "raw\udcff\udc80",
    `${"d".repeat(99)}/${"n".repeat(255)}`,
  ];
  for (const name of names) {
    const { ino } = rig.file(name, 700), sparse = rig.file(`sparse/${name}`, 0).ino;
    disk.link(ino, disk.at(`links/${name}`));
    for (let i = 1; i <= 3; i++) disk.write(sparse, i * 20_000, rig.bytes(10));
    disk.truncate(sparse, 60_005 + name.length % 2 * 50_000);
  }
  rig.file("empty", 0);
  rig.file("large", 500_000);
  disk.truncate(rig.file("hole", 0).ino, 1 << 20);
  const odd = Object.assign(disk.edit(rig.file("odd").ino), { mtime: { sec: 2 ** 33, nsec: 5e8 } });
  odd.mode = 0o100640;
  odd.uid = 3_000_000_000;
  odd.xattrs.set("user.a=b", "\0\udcff\n");
  assert.equal(await rig.once(), "");
  return rig;
}

for (const [program, unpack] of Object.entries(UNPACK)) {
  Deno.test(`${program} unpacks odd names, links, holes and pieces`, async () => {
    const { disk, places: { a } } = await oddFiles(), dir = Deno.makeTempDirSync();
    a.packs().forEach((key, i) => Deno.writeFileSync(`${dir}/${i}.tar`, a.objects.get(key)!));
    const script =
      `trap 'rm -r ${dir}' EXIT; mkdir out; cd out; for pack in ../*.tar; do ${unpack}; done
      cat large.scoutfs-part-* >large; rm large.*; stat -c '%a %.1Y %h' odd; stat -c %h plain; python3 -c "$0"`;
    const run = new Deno.Command("bash", {
      args: ["-ec", script, LIST],
      cwd: dir,
      env: { LC_ALL: "C.UTF-8" },
    }).outputSync();
    assert.ok(run.success, new TextDecoder().decode(run.stderr));
    const [fields, links, ...lines] = new TextDecoder().decode(run.stdout).trim().split("\n");
    assert.deepEqual([fields, links], [`640 ${2 ** 33}.5 1`, "2"]);
    const files = [...disk.tree()].filter(([, node]) => isFile(node));
    assert.deepEqual(
      lines.sort(),
      files.map(([p, { ino }]) => `${hex(p)} ${sha256Of(disk.read(ino))}`).sort(),
    );
  });
}

Deno.test("an ordinary file has one block of header, and its exact time in the manifest", async () => {
  const rig = await Rig.make(), mtime = { sec: 1_700_000_000, nsec: 123_456_789 };
  for (const name of ["f", "g"]) rig.disk.edit(rig.file(name, 512).ino).mtime = mtime;
  await rig.once();
  const [key] = rig.places.a.packs();
  const { entries: [f, g] } = await readManifest(rig.env().targets.get("a")!, key);
  assert.deepEqual([g.piece.at - f.piece.at, g.mtime], [1024, mtime]);
});

async function smallPack() {
  const rig = await Rig.make(), { disk, places: { a } } = rig;
  disk.link(rig.file("f\udcff", 100).ino, disk.at("link"));
  disk.write(rig.file("sparse", 0).ino, 8192, rig.bytes(30));
  await rig.once();
  const [key] = a.packs(), target = rig.env().targets.get("a")!, good = a.objects.get(key)!;
  const manifest = await readManifest(target, key), id = packOfKey(key)!;
  /** The whole pack is refused; its manifest is refused or right. */
  const refused = async (bytes: Uint8Array) => {
    a.objects.set(key, bytes);
    await assert.rejects(
      checkPack(target.read(key), { id, seal: manifest.trailer.seal }),
      DamageError,
    );
    const read = await readManifest(target, key).catch((e) =>
      assert.ok(e instanceof DamageError, e)
    );
    if (read) assert.deepEqual([read.head, read.entries], [manifest.head, manifest.entries]);
  };
  return { good, refused, manifest, id };
}

Deno.test("a change of any byte of a pack is noticed, and any other length", async () => {
  const { good, refused } = await smallPack();
  for (let at = 0; at < good.length; at += sampleOr(5, 1)) {
    await refused(good.with(at, good[at] ^ 1 << at % 8));
  }
  for (let length = 0; length < good.length; length += 32) await refused(good.subarray(0, length));
  await refused(new Uint8Array([...good, 0]));
});

Deno.test("fuzz: blocks that are moved, and headers with a right sum and any size or type", async () => {
  const { good, refused } = await smallPack(),
    block = fc.nat(good.length / 512 - 1).map((n) => n * 512);
  const type = fc.constantFrom("0", "1", "x", "5", "g");
  await fc.assert(
    fc.property(block, block, fc.nat(33), type, async (from, to, bits, type) => {
      const bytes = Buffer.from(good).copyWithin(to, from, from + 512),
        header = bytes.subarray(to, to + 512);
      header.write((2 ** bits - 1).toString(8).padStart(11, "0"), 124);
      header.write(`        ${type}`, 148);
      header.write(`${header.reduce((a, b) => a + b).toString(8).padStart(6, "0")}\0`, 148);
      if (!bytes.equals(good)) await refused(new Uint8Array(bytes));
    }),
    { seed: 1, numRuns: sampleOr(500, 2000) },
  );
});

Deno.test("fuzz: a manifest with a right sum and any value in any field", async () => {
  const { manifest: { head, entries, trailer }, id } = await smallPack();
  let refusals = 0;
  await fc.assert(
    fc.property(fc.nat(55), fc.jsonValue({ maxDepth: 1 }), (nth, value) => {
      const lines = [head, ...entries].map((line) =>
        JSON.stringify(line, (_, old) => nth-- === 0 ? value : old)
      );
      const body = bytesOfText(`${lines.join("\n")}\n`);
      const last = JSON.stringify({ ...trailer, length: body.length, sha256: sha256Of(body) });
      try {
        for (
          const { piece, size, path } of parseManifest(
            Buffer.concat([body, bytesOfText(`${last}\n`)]),
            id,
          ).entries
        ) {
          assert.ok(typeof path === "string" && piece.length <= piece.bytes && piece.bytes <= size);
        }
      } catch (e) {
        if (!(e instanceof FsError)) throw e;
        refusals++;
      }
    }),
    { seed: 1, numRuns: 3000 },
  );
  assert.ok(refusals > 1500);
});

Deno.test("fuzz: a map of holes stays within its file", async () => {
  const number = fc.constantFrom("0", "5", "10", "-5", "1e99", "x", "");
  await fc.assert(
    fc.property(fc.array(fc.tuple(number, number), { maxLength: 3 }), (pairs) => {
      try {
        const ranges = decodeMap(
          bytesOfText(`${[pairs.length, ...pairs.flat()].join("\n")}\n`),
          10,
          5,
        );
        assert.ok(ranges.length === 1 && ranges[0].offset >= 0 && endOf(ranges[0]) <= 10);
      } catch (e) {
        if (!(e instanceof DamageError)) throw e;
      }
    }),
    { seed: 1, numRuns: 3000 },
  );
});
