/** Lists of paths and of checksums, as other systems and programs write them. */

import assert from "node:assert/strict";
import type { SourceLocation } from "../../../../archive/base/import_source.ts";
import { withListed } from "../../../../cli/archive/path_list.ts";
import { Place } from "../export/place.ts";
import { ImportRig } from "./rig.ts";

const NFC = "caf\u00e9", NFD = "cafe\u0301";

Deno.test("a list of paths gives the same paths in any encoding, line end and spelling", async () => {
  using place = new Place(), back = new DisposableStack();
  back.adopt(Deno.cwd(), Deno.chdir);
  Deno.chdir(place.dir);
  place.sh(`mkdir -p d/${NFC}; touch d/${NFC}/${NFD} '#kept' 'a\\b' d/x é\u0301 e\u0301\u0301`);
  const listed = (
    script: string,
  ) => (place.sh(`${script} >list`), withListed([], { filesFrom: "list" }));
  const lines = `printf '# note\\n\\n.\\\\d\\\\x\\n  \\n"d/${NFD}/${NFD}"\\n#kept\\na\\\\b'`;
  const marked = (encoding: string) => `(printf '\\ufeff'; cat) | iconv -f UTF-8 -t ${encoding}`;
  for (
    const filter of [
      "cat",
      "sed 's/$/\\r/'",
      "tr '\\n' '\\r'",
      ...["UTF-8", "UTF-16LE", "UTF-16BE"].map(marked),
    ]
  ) {
    assert.deepEqual(await listed(`${lines} | ${filter}`), [
      "./d/x",
      `d/${NFC}/${NFD}`,
      "#kept",
      "a\\b",
    ], filter);
  }
  assert.deepEqual(await listed("printf '# x\\0d\\\\x\\r\\0.\\0'"), ["# x", "d\\x\r", "."]);
  const refused = {
    "echo ./d | iconv -t UTF-16LE": /seems to be UTF-16 without a mark/,
    "echo ./папка/отчёты/файл | iconv -f UTF-8 -t UTF-16LE": /without a mark/,
    "echo ./папка/отчёты/файл | iconv -f UTF-8 -t UTF-16BE": /without a mark/,
    "echo .папка/отчёты/файл | iconv -f UTF-8 -t UTF-16BE": /without a mark/,
    "echo ./d | iconv -t UTF-32": /it is utf-32/,
    "echo ./d | iconv -t UTF-16 | head -c 7": /no sound utf-16le/,
    [`echo '"é\u0301"'`]: /list:1: .* can mean 2 different files/,
  };
  for (const [script, why] of Object.entries(refused)) await assert.rejects(listed(script), why);
});

const DAMAGE = {
  "is emptied": [": >src/a", ""],
  "is missing": ["rm src/a", ""],
  "rots, and then gets another mode": ["echo evil >src/a", "chmod 400 src/a"],
  "rots, and is then touched": ["echo evil >src/a", "touch -d 2020-01-01 src/a"],
};
for (const [what, [before, after]] of Object.entries(DAMAGE)) {
  Deno.test(`repeats without the list do not forget a listed file that ${what}`, async () => {
    using rig = await ImportRig.begin();
    rig.sh(`mkdir src; echo good | tee src/a >src/b; (cd src; sha256sum a b) >sums; ${before}`);
    await rig.import("src", { lists: ["sums"] });
    await rig.copy();
    rig.sh(after);
    for (let repeat = 0; repeat < 2; repeat++) {
      assert.match(`${await rig.import()}`, /repeat the import with the list/);
      await rig.copy();
    }
    rig.sh("rm -f src/a; echo good >src/a");
    assert.deepEqual([await rig.import("src", { lists: ["sums"] })], [[]]);
    assert.deepEqual(await rig.import(), []);
  });
}

Deno.test("lists of b2sum, hashdeep, PowerShell and `-z` check their files", async () => {
  using rig = await ImportRig.begin();
  rig.sh(
    `mkdir -p src/d; cd src; echo good >'d/a,b'; echo good >d/rotten; b2sum d/* >../b2; b2sum --tag d/* >../tag
    sha256sum -z d/* >../zero; md5sum d/* | tr / '\\\\' | sed 's/$/\\r/' | iconv -t UTF-16 >../windows
    (printf '%%%%%%%% HASHDEEP-1.0\\n%%%%%%%% size,md5,tiger,filename\\n## Invoked from: /\\n'
      md5sum $PWD/d/* | sed 's/^/5,/; s/  /,00,/') >../hashdeep; echo evil >d/rotten`,
  );
  const lists = ["b2", "hashdeep", "tag", "windows", "zero"];
  for (const to of lists) {
    assert.deepEqual(
      [await rig.import("src", { to, lists: [to] }), rig.counts.unchecked],
      [[], 0],
      to,
    );
  }
  const failed = (await rig.copy()).split("\n").filter((line) => line.includes("failed"));
  assert.deepEqual(failed.map((line) => line.split(" ")[0]), lists.map((to) => `${to}/d/rotten`));
  await rig.import("src", { to: "b2" });
  assert.match(await rig.stage(), /b2\/d\/rotten failed/);
  await rig.import("src", { to: "b2", dropsChecksums: true });
  assert.match(await rig.stage(), /b2\/d\/rotten done/);
});

Deno.test("a list of an unknown algorithm is refused before anything is made", async () => {
  using rig = await ImportRig.begin();
  rig.sh("mkdir src; cd src; echo x >f; b2sum -l 256 f >../short; b2sum -l 256 --tag f >../tag");
  await assert.rejects(rig.import("src", { lists: ["short"] }), /short: .* another algorithm/);
  await assert.rejects(rig.import("src", { lists: ["tag"] }), /tag:1: no known algorithm/);
  assert.equal(rig.disk.tree().size, 0);
});

Deno.test("a bag's manifest is read in the encoding that the bag declares", async () => {
  using rig = await ImportRig.begin();
  for (const to of ["UTF-16BE", "windows-1252"]) {
    rig.sh(
      `mkdir -p ${to}/data; cd ${to}; echo x >data/${NFD}; echo 'Tag-File-Character-Encoding: ${to}' >bagit.txt
      sha1sum data/* | sed 's/${NFD}/${NFC}/' | iconv -f UTF-8 -t ${to} >manifest-sha1.txt`,
    );
    assert.deepEqual(await rig.import(to, { to }), []);
  }
  assert.equal(await rig.once(), "");
});

const PACKINGS = ["x.tar", "x.tar.xz", "x.zip", "pipe"];
const PACK = "tar cf ../x.tar --sort=name *; xz -0k ../x.tar; zip -qr ../x.zip *";

/** The paths that have other contents than are listed, and all other problems. */
async function faultsOf(rig: ImportRig, to: string, lists: string[] = []): Promise<string[]> {
  const problems = await rig.import(to === "pipe" ? await rig.pipe("x.tar.xz", to) : to, {
    to,
    lists,
  });
  const failures = (await rig.copy({}, [rig.ino(to)])).split("\n").filter((line) =>
    line.includes("failed")
  );
  return [...problems, ...failures]
    .map((line) => line.slice(to.length + 1).replace(/( failed)?: its source has the .*/, ""))
    .sort();
}

Deno.test("lists in any spelling and algorithm check each kind of source alike", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`mkdir -p src/d; cd src; for f in ${NFD} rotten gone; do echo $f >d/$f; done
    openssl dgst -sha3-256 -r d/* | sed 's/${NFD}/${NFC}/' | tr / '\\\\' >../sha3
    sha256sum d/r* d/c* | sed 's/${NFD}/${NFC}/' >../sha2; echo evil >d/rotten; rm d/gone; ${PACK}`);
  for (const to of ["src", ...PACKINGS]) {
    const wanted = [
      "d\\gone: it has a listed checksum, but the source has no such file",
      "d/rotten",
    ];
    assert.deepEqual(
      [await faultsOf(rig, to, ["sha3", "sha2"]), rig.counts.unchecked],
      [wanted.sort(), 0],
      to,
    );
  }
});

Deno.test("a bag is checked alike however it is packed, with its manifests last", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`mkdir -p src/b/data; cd src/b; echo 'BagIt-Version: 1.0' >bagit.txt
    for f in 5% bad gone; do echo $f >data/$f; done; sha1sum data/* | sed s/%/%25/ >manifest-sha1.txt
    md5sum *.txt >tags; mv tags tagmanifest-md5.txt; echo evil >data/bad; mv data/{gone,more}; cd ..; ${PACK}`);
  for (const to of PACKINGS) {
    assert.deepEqual(await faultsOf(rig, to), [
      "b/data/bad",
      "b/data/gone: it has a listed checksum, but the source has no such file",
      "b/data/more: no manifest of its bag lists it",
    ], to);
    assert.match(rig.notes.join("\n"), /^files are checked by [^\n]*$/);
  }
});

Deno.test("a list speaks of the last member of a name", async () => {
  using rig = await ImportRig.begin();
  rig.sh("echo old >f; tar czf 1.tgz f; echo newer >f; tar czf 2.tgz f; md5sum f >list");
  for (const _ of [1, 2]) {
    assert.deepEqual(await rig.import("1.tgz 2.tgz", { lists: ["list"] }), []);
  }
  assert.equal(rig.text("in/f"), "newer\n");
});

Deno.test("a late list checks each file once, in whatever state the volume has it", async () => {
  using rig = await ImportRig.begin();
  const states = ["linked", "offline", "online", "own", "written"];
  rig.sh(`mkdir src; cd src; for f in {${states}}-{good,bad}; do echo $f >$f; done
    for f in linked-*; do ln $f a-$f; ln $f z-$f; done
    sha1sum [low]* >../list; for f in [low]*-bad; do echo rot >>$f; done`);
  await rig.import("src", { excludes: ["own-*"] });
  rig.sh("tar czf own.tgz -C src --format=pax own-good own-bad");
  await rig.import("own.tgz");
  await rig.once();
  const inos = (state: string) => ["good", "bad"].map((end) => rig.ino(`in/${state}-${end}`));
  await rig.stage({}, [...inos("online"), ...inos("written")]);
  for (const ino of inos("written")) rig.disk.truncate(ino, 1);
  const failed = async (options = {}) =>
    (await rig.import("src", options)).map((line) => line.split(":")[0]);
  assert.deepEqual(await failed({ lists: ["list"] }), states.map((state) => `in/${state}-bad`));

  const { openSource } = rig, opened = new Set<string>();
  rig.openSource = (address) => {
    const reader = openSource(address), open = reader.open.bind(reader);
    return Object.assign(reader, {
      open: (location: SourceLocation) => (opened.add(location.path), open(location)),
    });
  };
  await failed({ lists: ["list"] });
  assert.deepEqual([...opened].filter((path) => !path.includes("linked")).sort(), [
    "offline-bad",
    "written-bad",
  ]);
  assert.equal((await failed()).length, states.length);
  assert.deepEqual([await failed({ dropsChecksums: true }), await failed()], [[], []]);
});

Deno.test("a late list is not confirmed by a source that differs from the copy", async () => {
  using rig = await ImportRig.begin();
  rig.sh("mkdir src; cd src; echo good >f; md5sum f >../list");
  const { openSource } = rig;
  rig.openSource = (address) => {
    const reader = openSource(address), open = reader.open.bind(reader);
    const misread = async (location: SourceLocation) =>
      Object.assign(await open(location), {
        read: (into: Uint8Array) => Promise.resolve(void into.fill(7)),
      });
    return Object.assign(reader, { open: misread });
  };
  await rig.import();
  await rig.once();
  rig.openSource = openSource;
  const problems = async () => `${await rig.import("src", { lists: ["list"] })}`;
  assert.match(await problems(), /^in\/f: it is offline, and cannot be checked/);
  await rig.stage();
  assert.match(await problems(), /^in\/f: .* md5 checksum/);
});
