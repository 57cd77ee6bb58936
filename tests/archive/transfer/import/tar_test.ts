/** Tar files of real programs, hostile ones and damaged ones. `SCOUTFS_FUZZ_TAR=N` tries N of the last. */

import assert from "node:assert/strict";
import { DamageError } from "../../../../archive/base/errors.ts";
import { sparseMember } from "../../../../archive/stored/sources/tar_members.ts";
import { TarListing } from "../../../../archive/stored/sources/tar_listing.ts";
import { Imports } from "../../../../archive/stored/state/imports.ts";
import { BASELINE, madeTag } from "../../../../archive/stored/state/origin.ts";
import { EINVAL } from "../../../../format/errno.ts";
import { bytesOfText } from "../../../../format/text.ts";
import { FsError } from "../../../../fs/io/errors.ts";
import { onlineBlocks } from "../../model/disk.ts";
import { ImportRig } from "./rig.ts";
import { sampleOr } from "../../../helpers/long.ts";

const CASES = Number(Deno.env.get("SCOUTFS_FUZZ_TAR") ?? sampleOr(300, 1000));
const LONG = "n".repeat(120);
/** Times are whole seconds, which all formats keep. `holes` needs further blocks in GNU's old map. */
const TREE = `mkdir -p src/${LONG}/${LONG}; cd src
  echo one >a; ln a ${LONG}/${LONG}/a2; : >empty; ln -s /${LONG} link; mkfifo fifo; echo raw >$'\\xff\\n'
  for i in $(seq 30); do echo $i | dd of=holes bs=16384 seek=$i 2>&1; done; truncate -s 999999 holes
  truncate -s 70000 void; chmod 4711 a; find . -exec touch -h -d @1000000000 {} +`;
const ATTRIBUTES =
  `setfattr -n 'user.a=b%3D ü' -v 0x00ff0a src/a; setfacl -m u:daemon:rx,g:4321:r src/holes
  setfacl -dm u:4321:rwx src/${LONG}`;
const python = (body: string) => `python3 -c 'import io, tarfile as T
def add(name, data=b"", **fields):
    info = T.TarInfo(name); info.size = len(data)
    for key, value in fields.items(): setattr(info, key, value)
    tar.addfile(info, io.BytesIO(data))
${body}'`;

const PLAIN = {
  gnu: "tar cSf gnu.tar --format=gnu -V label -C src .",
  oldgnu: "tar cSf oldgnu.tar --format=oldgnu -g snapshot -C src .",
  "pax0.0": "tar cSf pax0.0.tar --format=posix --sparse-version=0.0 -C src .",
  "pax0.1": "tar cSf pax0.1.tar --format=posix --sparse-version=0.1 -C src .",
  python: python(
    `with T.open("python.tar", "w", pax_headers={"comment": "x"}) as t: t.add("src", "")`,
  ),
};
const WITH_ATTRIBUTES = {
  pax: "tar cSf pax.tar --acls --xattrs --xattrs-include='user.*' -C src .",
  bsdtar: "bsdtar cf bsdtar.tar --format=pax -C src . 2>&1",
};

Deno.test("the tar files of GNU tar, bsdtar and Python give the tree that they were made of", async () => {
  using rig = await ImportRig.begin();
  for (const [script, makers] of [[TREE, PLAIN], [ATTRIBUTES, WITH_ATTRIBUTES]] as const) {
    rig.sh(script);
    const wanted = rig.place.listing("src");
    for (const [name, command] of Object.entries(makers)) {
      rig.sh(command);
      for (const to of [`${name}-staged`, `${name}-copied`]) {
        assert.deepEqual([await rig.import(`${name}.tar`, { to }), rig.notes], [[], []], to);
        if (to.endsWith("copied")) await rig.copy().then(() => rig.sh(`mv ${name}.tar old`));
        assert.doesNotMatch(await rig.stage(), /: /);
        assert.deepEqual(rig.listing(to), wanted, to);
        const blocks = onlineBlocks(rig.disk.get(rig.ino(`${to}/holes`)));
        assert.equal(blocks, name === "python" ? 245 : 30, to);
      }
    }
  }
});

Deno.test("large numbers, early times and later members of the same name", async () => {
  using rig = await ImportRig.begin();
  rig.sh(python(`
with T.open("1.tar", "w", format=T.GNU_FORMAT) as tar:
    add("d/f", b"first"); add("kept", type=T.LNKTYPE, linkname="./d/f"); add("d/f", b"second")
    add("big", uid=4000000000, mtime=-5); add("dev", type=T.CHRTYPE, devmajor=240, devminor=300)
with T.open("2.tar", "w", pax_headers={"gid": "7"}) as tar:
    add("d/f", b"third"); add("d", type=T.DIRTYPE, mode=0o750, mtime=-1.25)`));
  assert.deepEqual(await rig.import("1.tar 2.tar"), []);
  await rig.stage();
  const node = (path: string) => rig.disk.get(rig.ino(`in/${path}`));
  const texts = ["kept", "d/f"].map((path) =>
    new TextDecoder().decode(rig.disk.read(node(path).ino))
  );
  assert.deepEqual(texts, ["first", "third"]);
  assert.deepEqual([node("big").uid, node("big").mtime.sec, node("dev").rdev], [4e9, -5, 0x10f02c]);
  const { mode, gid, mtime } = node("d");
  assert.deepEqual([mode, gid, mtime], [0o40750, 7, { sec: -2, nsec: 75e7 }]);
});

Deno.test("a hostile tar file makes nothing outside its place, and forges no origin", async () => {
  using rig = await ImportRig.begin();
  const secret = rig.file("secret");
  rig.sh(python(`
with T.open("x.tar", "w") as tar:
    add("../up", b"x"); add("d/../../up", b"x"); add("/absolute", b"x"); add(".", b"x")
    add("out", type=T.SYMTYPE, linkname=".."); add("out/through", b"x")
    add("hard", type=T.LNKTYPE, linkname="../secret"); add("hard2", type=T.LNKTYPE, linkname="/secret")
    add("nul", pax_headers={"path": "a\\0b"}); add("odd", type=b"Q")
    add("acl", pax_headers={"SCHILY.acl.access": "user::rw-,user:stranger:---,group::r--,mask::r--,other::r--"})
    add("forged", pax_headers={"SCHILY.xattr.scoutfs.hide.archive.origin": "{}"})`));
  assert.deepEqual(await rig.import("x.tar"), [
    "in/a\0b: the volume cannot have a file with this name",
    "in/acl: its ACL names the unknown user stranger, who is left out",
    "in/odd: it has the unknown type 'Q', and becomes a regular file: only its owner has access",
    "in/out: exists with another type, and was left as it is",
    "in: the volume cannot have a file with this name",
    "x.tar: ../up: the name ../up has .. in it",
    "x.tar: d/../../up: the name d/../../up has .. in it",
    "x.tar: hard2: it is a hard link to /secret, which is no earlier file",
    "x.tar: hard: the name ../secret has .. in it",
  ]);
  assert.match(`${rig.log}`, /absolute names lose their first slash/);
  assert.match(`${rig.notes}`, /forged: the attribute scoutfs.hide.archive.origin is left out/);
  const paths = ["absolute", "acl", "forged", "odd", "out", "out/through"].map((name) =>
    `in/${name}`
  );
  assert.deepEqual([...rig.disk.tree().keys()].sort(), ["in", ...paths, "secret"]);
  assert.deepEqual(["acl", "odd"].map((name) => rig.disk.get(rig.ino(`in/${name}`)).mode & 0o777), [
    0o640,
    0o600,
  ]);
  const [{ nr }] = await new Imports(await rig.archive()).all();
  assert.deepEqual([...rig.disk.get(rig.ino("in/forged")).xattrs.keys()], [BASELINE, madeTag(nr)]);
  assert.equal(rig.disk.get(secret.ino).links.length, 1);
});

Deno.test("what is no tar file is refused, and of a damaged one the source must stay", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`mkdir src; seq 999 | tee src/a >src/b; tar cf t.tar -C src a b; : >empty
    head -c 6000 t.tar >cut.tar; cat t.tar t.tar >two.tar; cp t.tar bad.tar
    echo x | dd of=bad.tar bs=1 seek=4608 conv=notrunc 2>&1`);
  await assert.rejects(rig.import("src/a"), /neither a directory nor a tar file/);
  await assert.rejects(rig.import("empty"), /neither a directory nor a tar file/);
  await assert.rejects(rig.import("t.tar src"), /give one directory, or only tar files/);
  await assert.rejects(rig.import("missing"), /No such file/);
  assert.equal(rig.disk.tree().size, 0);
  const reasons = {
    bad: "the header at byte 4608 is damaged",
    cut: "it is cut off within b",
    two: "its members end at byte 9216, but other data follows",
  };
  for (const [to, reason] of Object.entries(reasons)) {
    const line = `${to}.tar: ${reason}: nothing behind that is imported`;
    assert.deepEqual(await rig.import(`${to}.tar`, { to }), [line]);
    assert.ok(rig.disk.tree().has(`${to}/a`));
  }
  await rig.once();
  assert.equal((await rig.status()).needs, "problems, problems, problems");
});

const ODD_TEXTS = [
  "..",
  "/",
  "\0",
  "\n",
  "-1",
  "9".repeat(20),
  "7".repeat(11),
  "\udcff",
  "\udc80",
  "0",
]
  .concat([..."xgLKS125MD=, "]);

/** Changes a header or what follows it. Most changes get past the header's checksum. */
function mutate(bytes: Uint8Array, headers: readonly number[], random: (n: number) => number) {
  const header = headers[random(headers.length)], block = bytes.subarray(header, header + 512);
  const fields = [0, 100, 108, 124, 136, 156, 157, 257, 329, 386, 398, 482, 483, 512];
  const at = header + (random(2) ? fields[random(fields.length)] : random(2) * 512 + random(200));
  const text = random(3) ? bytesOfText(ODD_TEXTS[random(ODD_TEXTS.length)]) : [random(256)];
  bytes.set(text, at);
  if (random(10) === 0) return;
  const sum = block.fill(0x20, 148, 156).reduce((all, byte) => all + byte, 0);
  block.set(bytesOfText(`${sum.toString(8).padStart(6, "0")}\0`), 148);
}

Deno.test("whatever a tar file holds, its members lie within it and within their place", async () => {
  using rig = await ImportRig.begin();
  const makers = Object.entries({ ...PLAIN, ...WITH_ATTRIBUTES }), env = rig.env();
  rig.sh(`(${TREE}); ${ATTRIBUTES}\n${makers.map(([, command]) => command).join("\n")}`);
  const samples = makers.map(([name]) => {
    const whole = Deno.readFileSync(`${rig.place.dir}/${name}.tar`);
    const blocks = Array.from({ length: whole.length / 512 }, (_, i) => 512 * i);
    return { whole, headers: blocks.filter((at) => whole[at + 257] === 0x75) };
  });
  const random = (n: number) => rig.random.u32() % n, seen = { problems: 0, sparse: 0, refused: 0 };
  for (let nr = 0; nr < CASES; nr++) {
    const { whole, headers } = samples[nr % samples.length], all = whole.slice();
    for (let i = random(4); i >= 0; i--) mutate(all, headers, random);
    const bytes = random(10) ? all : all.subarray(0, random(all.length)), size = bytes.length;
    const read = (into: Uint8Array, offset: number) => {
      const part = bytes.subarray(offset, offset + into.length);
      return into.set(part), Promise.resolve(part.length);
    };
    const names = { name: "t", scope: "t", key: "t", address: { directory: "/", ino: 1 } };
    await using listing = new TarListing(
      {
        ...names,
        identity: "",
        changed: () => Promise.resolve([]),
      },
      env,
      () => 1,
    );
    const tar = { name: "t", path: "t", identity: "", size, isTrusted: true, read };
    await listing.add(tar).catch((e: unknown) => {
      assert.ok(e instanceof FsError && e.errno === EINVAL, e as Error);
      seen.refused++;
    });
    for await (const one of listing.entries()) {
      if (!("location" in one)) {
        seen.problems++;
        continue;
      }
      const { path, location, uid, gid, mode, mtime } = one;
      assert.doesNotMatch(path, /^\/|(^|\/)\.\.?(\/|$)/);
      assert.ok([uid, gid, mode, mtime.sec, mtime.nsec].every(Number.isSafeInteger), `case ${nr}`);
      if (location?.at !== undefined) assert.ok(location.at + location.size <= size);
      if (location?.member === undefined) continue;
      const within = async (into: Uint8Array, offset: number) =>
        assert.equal(await read(into, offset), into.length);
      const file = await sparseMember({ read: within }, location)
        .catch((e: unknown) => e instanceof DamageError ? null : Promise.reject(e));
      for await (const { offset, length } of file?.dataRanges() ?? []) {
        assert.ok(offset + length <= location.size);
        await file!.read(new Uint8Array(length), offset);
      }
      seen.sparse++;
    }
  }
  assert.ok(Object.values(seen).every((count) => count > CASES / 1000), JSON.stringify(seen));
});

Deno.test("compressed tar files give the same tree, and their source goes when it is copied", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`(${TREE}); ${ATTRIBUTES}\n${WITH_ATTRIBUTES.pax}; gzip -k pax.tar; zstd -q pax.tar`);
  const wanted = rig.place.listing("src");
  for (const to of ["gz", "zst"]) {
    assert.deepEqual([await rig.import(`pax.tar.${to}`, { to }), rig.notes], [[], []]);
    assert.deepEqual(rig.listing(to), wanted);
    assert.equal(onlineBlocks(rig.disk.get(rig.ino(`${to}/holes`))), 31);
    assert.deepEqual([await rig.import(`pax.tar.${to}`, { to }), rig.counts.imported], [[], 0]);
  }
  assert.equal((await rig.status()).needs, "uncopied, uncopied");
  await rig.once();
  assert.equal((await rig.status()).needs, "can go, can go");
});

Deno.test("a zip file gives its files, and in a stream a later member replaces an earlier", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`python3 -c 'import zipfile as Z
with Z.ZipFile("x.zip", "w", Z.ZIP_DEFLATED) as z:
    z.writestr("d/café", "text" * 999); z.writestr("../up", "x")'
  ${
    python(`
with T.open("x.tgz", "w:gz") as tar:
    add("d/f", b"first"); add("kept", type=T.LNKTYPE, linkname="d/f"); add("d/f", b"other", mode=0o600)
    add("d", type=T.DIRTYPE, mode=0o755); add("out", type=T.SYMTYPE, linkname=".."); add("out/f", b"x")`)
  }`);
  assert.deepEqual(await rig.import("x.zip"), ["x.zip: ../up: the name ../up has .. in it"]);
  assert.match(`${await rig.import("x.tgz")}`, /^in\/out: exists with another type[^:]*$/);
  const texts = ["d/café", "kept", "d/f", "out/f"].map((path) =>
    new TextDecoder().decode(rig.disk.read(rig.ino(`in/${path}`)))
  );
  assert.deepEqual(texts, ["text".repeat(999), "first", "other", "x"]);
  assert.deepEqual([...rig.disk.tree().keys()].filter((path) => !path.startsWith("in")), []);
});

Deno.test("a stream that is cut, spoilt or too large gets one line, and leaves no part of a file", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`mkdir src; echo a >src/a; head -c 300000 /dev/urandom >src/b; tar czf big.tgz -C src a b
    head -c 200000 big.tgz >cut.tgz; cp big.tgz sum.tgz
    printf 1234 | dd of=sum.tgz bs=1 seek=$(($(stat -c %s big.tgz) - 8)) conv=notrunc 2>&1`);
  const reasons = {
    cut: /cannot be unpacked .*end of file/,
    sum: /crc error.*may be damaged/,
    big: /with b it unpacks to more than 9000/,
  };
  for (const [to, reason] of Object.entries(reasons)) {
    const problems = await rig.import(`${to}.tgz`, {
      to,
      ...to === "big" && { maxUnpacked: 9000 },
    });
    assert.equal(problems.length, 1, `${problems}`);
    assert.match(problems[0], reason);
    assert.deepEqual(["a", "b"].map((name) => rig.disk.tree().has(`${to}/${name}`)), [
      true,
      to === "sum",
    ]);
  }
  await rig.once();
  assert.equal((await rig.status()).needs, "problems, problems, problems");
});

Deno.test("a stream that breaks off leaves the file that it would have replaced", async () => {
  using rig = await ImportRig.begin();
  rig.sh("mkdir src; head -c 300000 /dev/urandom >src/f; tar czf x.tgz -C src f");
  await rig.import("x.tgz");
  rig.sh("truncate -s 200000 x.tgz");
  assert.match(`${await rig.import("x.tgz")}`, /cannot be unpacked/);
  assert.deepEqual(rig.disk.read(rig.ino("in/f")), rig.known("f").data);
});

Deno.test("a zip file is refused without its end, and reported with a wrong CRC", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`python3 -c 'import zipfile as Z
with Z.ZipFile("x.zip", "w") as z: z.writestr("f", "sound")
with Z.ZipFile("outer.zip", "w") as z: z.write("x.zip")'
  head -c -30 x.zip >cut.zip; head -c -30 outer.zip >nested.zip; sed s/sound/round/ x.zip >crc.zip`);
  for (const name of ["cut.zip", "nested.zip"]) await assert.rejects(rig.import(name), /its end/);
  assert.equal(rig.disk.tree().size, 0);
  assert.match(`${await rig.import("crc.zip")}`, /^in\/f: it is damaged in the zip file: bad CRC$/);
  assert.ok(!rig.disk.tree().has("in/f"));
});

Deno.test("an incremental dump is refused in words, in both of its formats", async () => {
  for (const format of ["gnu", "posix"]) {
    using rig = await ImportRig.begin();
    rig.sh(`mkdir -p src/d; : >src/d/kept; : >src/gone; touch -d 2020-01-01 src/d/kept
      dump() { tar -g snapshot --format=${format} -cf $1.tar -C src .; }
      sleep 0.1; dump 0; mv src/d src/e; rm src/gone; dump 1`);
    for (const files of ["0.tar 1.tar", "1.tar"]) {
      await assert.rejects(rig.import(files), /1.tar: it is an incremental dump/);
    }
    assert.equal(rig.disk.tree().size, 0);
  }
});

Deno.test("what cannot be applied keeps its data, and is closed to all but its owner", async () => {
  using rig = await ImportRig.begin();
  rig.sh(python(`
with T.open("x.tar", "w") as tar:
    add("d", type=T.DIRTYPE, mode=0o755, pax_headers={"SCHILY.acl.default": "nonsense"}); add("d/f", b"x")
    add("owner", b"x", mode=0o6755, pax_headers={"uid": "4294967295"})
    add("nfs", b"x", mode=0o644, pax_headers={"SCHILY.acl.ace": "user:eve:r::deny,everyone@:r::allow"})`));
  assert.equal((await rig.import("x.tar")).length, 3);
  await rig.stage();
  const nodes = ["d", "owner", "nfs"].map((name) => rig.disk.get(rig.ino(`in/${name}`)));
  assert.deepEqual(nodes.map(({ mode }) => mode & 0o7777), [0o700, 0o700, 0o600]);
  for (const name of ["d/f", "owner", "nfs"]) {
    assert.equal(rig.disk.read(rig.ino(`in/${name}`))[0], 0x78);
  }
});

Deno.test("a packed file that a user can write brings no privileges, until root takes it over", async () => {
  for (const source of ["x.tar", "x.tgz", "x.zip"]) {
    for (const spoil of ["chown 1234", "chmod g+w"]) {
      using rig = await ImportRig.begin();
      rig.sh(`mkdir -p src/shared; cd src; echo x | tee shell ping plain; mknod disk b 8 0
        chmod 6755 shell; chmod 2775 shared
        setfattr -n security.capability -v 0x0100000200200000000000000000000000000000 ping
        tar --xattrs --xattrs-include='*' -cf ../x.tar *; zip -q ../x.zip shell plain shared
        cd ..; gzip <x.tar >x.tgz; ${spoil} ${source}`);
      const privileged = () =>
        [...rig.disk.tree()].filter(([, { mode, rdev, xattrs }]) =>
          (mode & 0o6000) !== 0 || rdev !== 0 || xattrs.has("security.capability")
        ).map(([path]) => path.slice("in/".length)).sort();
      const all = source === "x.zip" ? ["shell"] : ["disk", "ping", "shell"];
      const problems = await rig.import(source);
      assert.deepEqual(
        problems.map((line) => /(\w+): [^:]*others than root/.exec(line)?.[1]).sort(),
        all,
      );
      assert.deepEqual(privileged(), ["shared"]);
      rig.sh(`chown root ${source}; chmod go-w ${source}`);
      assert.deepEqual(await rig.import(source), []);
      assert.deepEqual(privileged(), [...all, "shared"].sort());
    }
  }
});
