/** What common programs write comes in, and what cannot is refused by its real cause. */

import assert from "node:assert/strict";
import { openDescriptors } from "../../../../fs/sys/programs.ts";
import type { Listing } from "../export/place.ts";
import { ImportRig } from "./rig.ts";

const TREE =
  `mkdir -p src/d/void; cd src; seq 45000 >d/größe; : >empty; echo x >tool; chmod 750 tool
  head -c 300000 /dev/zero >zeros; ln -s d link; find . -exec touch -h -d @1000000000 {} +; cd ..; tar cf t.tar -C src .`;
const SEVEN = "$(command -v 7zz || command -v 7z) a -bso0 -snl";
const belowRoot = ({ "": _, ...rest }: Listing) => rest;
const zipOf = (body: string) => `python3 -W ignore - <<'END'
import struct, zipfile as Z, zlib
def add(name, data="x", **fields):
    info = Z.ZipInfo(name)
    for key, value in fields.items(): setattr(info, key, value)
    z.writestr(info, data)
def patch(old, new):
    z.close(); all = open("x.zip", "rb").read(); open("x.zip", "wb").write(all.replace(old, new))
z = Z.ZipFile("x.zip", "w")
${body}
z.close()
END`;

const WITHOUT_CHECKSUM = [
  "zstd --no-check",
  "xz -0 -C none",
  "xz -0 -F lzma",
  "lz4 -l",
  "lz4 --no-frame-crc",
];
const COMPRESSORS = [
  "pigz -i -b 32",
  "pbzip2 -b1",
  "pixz -0",
  "pixz -0 | xz -d",
  "pzstd -q -p 2",
  "zstd --long=28",
  "xz -0 -T2 --block-size=100k",
  "lz4",
  "split -b 99999 --filter=gzip",
  "split -b 99999 --filter=zstd",
  ...["gzip", "zstd", "xz -0", "lz4"].map((one) =>
    `${one} | dd iflag=fullblock bs=10k conv=sync status=none`
  ),
  ...WITHOUT_CHECKSUM,
];

Deno.test("parallel compressors, long windows, padding and an index behind the end", async () => {
  using rig = await ImportRig.begin();
  rig.sh(TREE);
  const wanted = rig.place.listing("src");
  for (const [i, to] of COMPRESSORS.entries()) {
    rig.sh(`cat t.tar | ${to} >${i}`);
    assert.deepEqual(await rig.import(`${i}`, { to }), [], to);
  }
  await rig.once();
  await rig.stage();
  for (const { path, proof } of (await rig.status()).imports) {
    assert.deepEqual(
      proof?.notChecked,
      WITHOUT_CHECKSUM.includes(path) ? ["no_checksum"] : [],
      path,
    );
    assert.deepEqual(rig.listing(path), wanted, path);
  }
});

Deno.test("the zip files of zip, 7-Zip and bsdtar give their tree, by each method", async () => {
  using rig = await ImportRig.begin();
  rig.sh(TREE);
  const wanted = belowRoot(rig.place.listing("src"));
  const makers = [
    ...["", "-0", "-fz", "-Z bzip2"].map((option) => `zip -qry ${option} $1 .`),
    ...["Deflate64", "LZMA", "PPMd", "xz"].map((method) => `${SEVEN} -mx1 -mm=${method} $1 .`),
    "bsdtar cf - --format=zip * | cat >$1",
    "zip -qry ../inner.zip .; cat /bin/true ../inner.zip >$1",
    "zip -qry $1 .; seq 9000 | zip -qz $1",
    // Windows counts 0 disks in the zip64 locator.
    "zip -qry -fz $1 .; head -c 1 /dev/zero | dd of=$1 bs=1 seek=$(($(stat -c %s $1) - 26)) conv=notrunc",
  ];
  for (const [i, maker] of makers.entries()) {
    rig.sh(`cd src; ${maker}`, `../${i}.zip`);
    assert.deepEqual(await rig.import(`${i}.zip`, { to: `${i}` }), [], maker);
    assert.deepEqual(belowRoot(rig.listing(`${i}`)), wanted, maker);
  }
});

Deno.test("each name in a zip file stays a name of its own", async () => {
  using rig = await ImportRig.begin();
  rig.sh(
    zipOf(
      String.raw`add("\u212b"); add("\u00c5"); add("A\u030a"); add("unix@@@"); add("back\\slash")
add("dos@@@", create_system=0); add("win\\dows", create_system=0); add("twice", "1"); add("twice", "2")
add("old", extra=struct.pack("<HHBI", 0x7075, 7, 1, zlib.crc32(b"old")) + "я".encode())
patch(b"@@@", b"\x81\x94\xe1")`,
    ),
  );
  assert.match(`${await rig.import("x.zip")}`, /^x.zip: twice: two different members[^:]*$/);
  const names =
    "\u212b \u00c5 A\u030a unix\udc81\udc94\udce1 back\\slash dosüöß win win/dows twice я";
  assert.deepEqual(Object.keys(belowRoot(rig.listing())).sort(), names.split(" ").sort());
});

Deno.test("nothing is set-user-ID or set-group-ID for an owner that its source did not name", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`echo x >f; chown 7:8 f; chmod 6755 f; zip -q named.zip f; zip -qX bare.zip f
    tar cf root.tar --owner=root --group=root f; tar cf alice.tar --owner=alice:0 f; tar czf staff.tgz --group=staff:0 f`);
  const wanted = {
    "named.zip": "6755 7:8",
    "bare.zip": "755 0:0",
    "root.tar": "6755 0:0",
    "alice.tar": "2755 0:8",
    "staff.tgz": "4755 7:0",
  };
  for (const [to, fields] of Object.entries(wanted)) {
    assert.deepEqual(await rig.import(to, { to }), []);
    const { mode, uid, gid } = rig.disk.get(rig.ino(`${to}/f`));
    assert.equal(`${(mode & 0o7777).toString(8)} ${uid}:${gid}`, fields, to);
  }
});

Deno.test("what cannot come in is refused by its cause, and is not called damaged", async () => {
  using rig = await ImportRig.begin();
  rig.sh("seq 45000 >f; tar cf t.tar f; zip -q z.zip f");
  const causes = {
    [`${SEVEN} -mx1 -psecret -mem=AES256 x.zip f`]: /f: it needs a password/,
    [`${SEVEN} -mx1 -t7z x.zip f`]: /7z files are not supported/,
    "zip -q0 -s 64k x.zip f": /split zip file/,
    "head -c -1024 <(tar c -b 1 f) | gzip >x.zip": /no end mark/,
    "(echo a text of more than two dozen bytes; cat z.zip; echo more) >x.zip":
      /belong to no member/,
    "gzip <f >x.zip": /holds no tar file/,
    "gzip <z.zip >x.zip": /not compressed again/,
    "split -l 500 f part; zstd -q --train part* -o words; zstd -D words <t.tar >x.zip":
      /Dictionary/,
    "(gzip <t.tar; echo signature) >x.zip": /other data follows/,
    "(cat t.tar; echo more) | xz -0 >x.zip": /other data follows/,
    "(cat z.zip; echo more) >x.zip": /other data follows/,
    "cat z.zip z.zip >x.zip": /bytes 0 to \d+ belong to no member/,
    [zipOf('add("a"); add("hidden"); add("c"); del z.filelist[1]')]: /belong to no member/,
    [zipOf(String.raw`add("a"); patch(b"\x14\0\0\0\0\0", b"\x14\0\0\0\6\0")`)]: /Implode/,
  };
  for (const [i, [maker, cause]] of Object.entries(causes).entries()) {
    rig.sh(`${maker}\nmv x.zip ${i}`);
    const said = await rig.import(`${i}`, { to: `${i}` }).then(String, String);
    assert.match(said, cause, maker);
    assert.doesNotMatch(said, /damage/, maker);
  }
  assert.match(`${await rig.import("z.zip", { maxUnpacked: 9 })}`, /--max-unpacked/);
});

Deno.test("a bad header casts doubt on earlier members unless the checksum holds", async () => {
  using rig = await ImportRig.begin();
  rig.sh(
    `echo a >a; seq 99999 >b; tar cf t.tar a b; echo x | dd of=t.tar bs=1 seek=1024 conv=notrunc
    zstd <t.tar >sound; (head -c -4 sound; printf 1234) >rotten`,
  );
  assert.match(`${await rig.import("sound")}`, /1024 is damaged: nothing behind that is imported$/);
  assert.match(`${await rig.import(await rig.pipe("rotten"), { to: "piped" })}`, /may be damaged/);
});

Deno.test("a compressed zip member that is listed as empty is imported only if it is empty", async () => {
  using rig = await ImportRig.begin();
  for (const method of ["DEFLATED", "BZIP2", "LZMA"]) {
    rig.sh(zipOf(`add("empty", "", compress_type=Z.ZIP_${method})
add("full", "abc", compress_type=Z.ZIP_${method}); crc, size = zlib.crc32(b"abc"), z.filelist[1].compress_size
patch(struct.pack("<III", crc, size, 3), struct.pack("<III", 0, size, 0))`));
    const problems = await rig.import("x.zip", { to: method });
    assert.match(problems.join("\n"), /^.*full: it is damaged.*$/, method);
    assert.deepEqual(Object.keys(belowRoot(rig.listing(method))), ["empty"], method);
  }
});

Deno.test("a zip member whose compression has no end is damaged, whatever its CRC says", async () => {
  using rig = await ImportRig.begin();
  // The first bit says that this block is the last.
  rig.sh(
    zipOf(
      String.raw`z.writestr("f", "text", Z.ZIP_DEFLATED, 0); patch(b"\1\4\0\xfb", b"\0\4\0\xfb")`,
    ),
  );
  assert.match(`${await rig.import("x.zip")}`, /^in\/f: it is damaged in the zip file/);
});

Deno.test("a zip member with bytes behind the end of its compression is damaged", async () => {
  using rig = await ImportRig.begin();
  rig.sh(zipOf(`class Longer:
    def compress(self, data): return zlib.compress(data)[2:-4]
    def flush(self): return b"more"
Z._get_compressor = lambda *_: Longer()
z.writestr("f", "text", Z.ZIP_DEFLATED)`));
  assert.match(`${await rig.import("x.zip")}`, /^in\/f: it is damaged .* other data follows/);
});

Deno.test("of many compressed files one is open at a time", async () => {
  using rig = await ImportRig.begin();
  const names = Array.from({ length: 20 }, (_, i) => `${i}.tzst`).join(" ");
  rig.sh(`for f in ${names}; do echo x >f$f; tar c -b 1000 f$f | zstd >$f; done`);
  await rig.import("0.tzst", { to: "first" });
  const before = openDescriptors().length;
  rig.step = () => assert.ok(openDescriptors().length < before + 20);
  assert.deepEqual([await rig.import(names), rig.counts.imported], [[], 21]);
});

Deno.test("a name in a code page of two bytes stays one name", async () => {
  using rig = await ImportRig.begin();
  rig.sh(zipOf(String.raw`for name in "@@.xls", "d\\@@", "@@\\f": add(name, create_system=0)
patch(b"@@", "表".encode("cp932"))`));
  assert.deepEqual(await rig.import("x.zip"), []);
  assert.deepEqual(Object.keys(belowRoot(rig.listing())).sort(), [
    "d",
    "d/ò\\",
    "ò\\",
    "ò\\.xls",
    "ò\\/f",
  ]);
});

Deno.test("a zip member's two headers may differ in flags and separators, and in nothing else", async () => {
  using rig = await ImportRig.begin();
  rig.sh(
    zipOf(
      String
        .raw`for name in "flag", "dir\\slash", "é", "name", "crc", "method": add(name, create_system=0)
z.close(); file = open("x.zip", "r+b")
changes = (7, b"\x08"), (33, b"/"), (7, b"\0"), (30, b"N"), (14, b"CRC!"), (8, b"\x08")
for info, (at, new) in zip(z.filelist, changes): file.seek(info.header_offset + at); file.write(new)
file.seek(z.filelist[2].header_offset + 30); file.write(b"\x82\xa0"); file.close()`,
    ),
  );
  const damaged = (await rig.import("x.zip")).map((line) =>
    /^x.zip: (\w+): it is damaged/.exec(line)?.[1]
  );
  assert.deepEqual(damaged, ["crc", "method", "name"]);
  assert.deepEqual(Object.keys(belowRoot(rig.listing())).sort(), ["dir", "dir/slash", "flag", "é"]);
});

Deno.test("a zip file may list one member's data twice", async () => {
  using rig = await ImportRig.begin();
  rig.sh(zipOf('add("a"); z.filelist.append(z.filelist[0])'));
  assert.deepEqual(await rig.import("x.zip"), []);
});
