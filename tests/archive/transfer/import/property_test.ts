/**
 * Small sources of every kind are damaged, cut and swapped. Whenever the source can go, an export from the
 * targets alone has what GNU tar, unzip or rsync gives. `SCOUTFS_SOURCES=N` tries N cases of each kind.
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { rethrowIfFatal } from "../../../../archive/base/errors.ts";
import { S_IFDIR, S_IFMT } from "../../../../format/linux.ts";
import { FaultyS3 } from "../../../helpers/faulty_s3.ts";
import type { Listing } from "../export/place.ts";
import { bucketAt, serve } from "./bucket.ts";
import { sampleOr } from "../../../helpers/long.ts";
import { ImportRig } from "./rig.ts";

const CASES = Number(Deno.env.get("SCOUTFS_SOURCES") ?? sampleOr(3, 25)), SEED = 1;

/** `pack` makes `source` from within `tree`, and `unpack` fills `right` from it. */
interface Kind {
  readonly pack: string;
  readonly unpack: string;
  /** It does not keep owners, modes and times for both programs alike. */
  readonly hasOnlyContents?: true;
}

const tar = (filter: string, program = filter): Kind => ({
  pack: `tar c -b 1 --sort=name . | ${filter} >../source`,
  unpack: `tar -xpf source --numeric-owner -C right ${program && `-I ${program}`}`,
});
const zip = (command: string): Kind => (
  {
    pack: `find * | sort | ${command}`,
    unpack: "unzip -qo -P none source -d right",
    hasOnlyContents: true,
  }
);
const TREE: Kind = { pack: "cp -a . ../source", unpack: "rsync -aH source/ right" };
const KINDS: Readonly<Record<string, Kind>> = {
  directory: TREE,
  bucket: { ...TREE, pack: `rm link; rmdir void; ${TREE.pack}`, hasOnlyContents: true },
  tar: tar("cat", ""),
  pigz: tar("pigz -nT", "gzip"),
  pbzip2: tar("pbzip2", "bzip2"),
  pixz: tar("pixz -0", "xz"),
  pzstd: tar("pzstd -q", "zstd"),
  lz4: tar("lz4"),
  pipe: tar("gzip"),
  zip: zip("zip -qyX@ ../x.zip; mv ../x.zip ../source"),
  zip64: zip("zip -qyX@ -fz ../x.zip; mv ../x.zip ../source"),
  "streamed zip": zip("bsdtar -cnf - -b 1 --format=zip -T - | cat >../source"),
};

/** Sizes are few and times are equal, so that different files often look alike. */
const files = fc.dictionary(
  fc.constantFrom("a", "b", "d/c", "d/e/f"),
  fc.tuple(fc.constantFrom("one ", "two "), fc.constantFrom(0, 1, 300)),
  { minKeys: 1 },
);
const cases = fc.record({
  files,
  harm: fc.constantFrom("flip", "cut", "zeros", "exchange", "swap", "twin"),
  where: fc.noBias(fc.nat(1 << 20)),
  /** What a swapped source has instead, or besides. */
  others: files,
  when: fc.constantFrom("before the import", "before the copy", "after the copy"),
});
type Case = typeof cases extends fc.Arbitrary<infer T> ? T : never;

function make(
  rig: ImportRig,
  { pack }: Kind,
  files: Case["files"],
  spell = (word: string) => word,
): void {
  const writes = Object.entries(files).map(([path, [word, times]]) =>
    `mkdir -p $(dirname ${path}); printf '${spell(word).repeat(times)}' >${path}`
  );
  rig.sh(`rm -rf tree source; mkdir -p tree/void; cd tree; ${writes.join("; ")}; ln -s a link
    find . -exec touch -h -d @1000000000 {} +; ${pack}`);
}

function harm(rig: ImportRig, kind: Kind, { files, others, harm, where }: Case): void {
  if (harm === "swap") return make(rig, kind, where % 2 ? others : { ...files, ...others });
  if (harm === "twin") return make(rig, kind, files, (word) => word.toUpperCase());
  const all = rig.place.files("source");
  const path = `${rig.place.dir}/source/${all[where % all.length]}`.replace(/\/$/, "");
  const bytes = Deno.readFileSync(path), at = where % Math.max(1, bytes.length);
  if (harm === "flip") bytes[at] ^= 1 << (where >> 12) % 8;
  if (harm === "zeros") bytes.fill(0, at, at + (where % 3 ? 16 : Infinity));
  if (harm === "exchange") bytes.subarray(at, at + 2).reverse();
  Deno.writeFileSync(path, harm === "cut" ? bytes.subarray(0, at) : bytes);
}

/** The fields of a directory that no member describes are each program's own. */
const comparable = (listing: Listing, { hasOnlyContents }: Kind): Listing =>
  Object.fromEntries(
    Object.entries(listing).map(([path, fields]) => {
      const type = Number(fields[0]) & S_IFMT;
      return [path, hasOnlyContents || type === S_IFDIR ? [type, fields.at(-1)] : fields];
    }),
  );

async function importSource(rig: ImportRig, name: string, s3: FaultyS3): Promise<void> {
  if (name === "bucket") {
    const read = (key: string) => Deno.readFileSync(`${rig.place.dir}/source/${key}`);
    const objects = new Map(rig.place.files("source").map((key) => [key, read(key)]));
    serve(s3, objects, (key) => key.startsWith("d/") ? 0 : objects.get(key)!.length);
  }
  await rig.import(
    name === "bucket"
      ? await bucketAt(rig, s3)
      : name === "pipe"
      ? await rig.pipe("source")
      : "source",
  );
}

/** Returns whether the source could go. */
async function check(name: string, one: Case, isHarmed: boolean): Promise<boolean> {
  using rig = await ImportRig.begin();
  await using s3 = new FaultyS3();
  const kind = KINDS[name], hasEarlier = one.when !== "before the import";
  make(rig, kind, one.files);
  if (hasEarlier) await importSource(rig, name, s3);
  if (one.when === "after the copy") await rig.once();
  if (isHarmed) harm(rig, kind, one);
  const began = rig.now;
  for (const _ of [1, 2]) {
    await importSource(rig, name, s3).catch(rethrowIfFatal);
    await rig.once();
    // An older proof speaks of what was at this path then.
    if (!(await rig.status()).imports.some(({ proof }) => proof && proof.asOf >= began)) continue;
    rig.sh(`mkdir right; ${kind.unpack} || true`);
    assert.deepEqual(await rig.place.export(rig.env(), "tar"), []);
    rig.place.unpack();
    const [ours, right] = ["out/in", "right"].map((dir) =>
      comparable(rig.place.listing(dir), kind)
    );
    // The files of an earlier source stay.
    assert.deepEqual(ours, hasEarlier ? { ...ours, ...right } : right);
    return true;
  }
  return false;
}

for (const [i, name] of Object.keys(KINDS).entries()) {
  Deno.test(`${name}: a source that can go comes back from the targets, whatever befell it`, async () => {
    const [sound, ...harmed] = await fc.sample(cases, { seed: SEED + i, numRuns: CASES + 1 });
    assert.ok(await check(name, sound, false), "a sound source cannot go");
    let gone = 0;
    for (const one of harmed) {
      gone += +await check(name, one, true).catch((cause) => {
        throw new Error(JSON.stringify(one), { cause });
      });
    }
    console.log(`${name}: ${gone} of ${CASES} could go`);
  });
}
