/** Imports from a real directory into a model volume, and all that can happen before the copy. */

import assert from "node:assert/strict";
import { agentOf } from "../../../../archive/agent.ts";
import { TO_COPY } from "../../../../archive/stored/state/queues.ts";
import { copyPass } from "../../../../archive/transfer/copy/copy_pass.ts";
import { setImmediate } from "node:timers/promises";
import { SourceAwayError } from "../../../../archive/base/errors.ts";
import { forgetImports } from "../../../../archive/transfer/import/import.ts";
import { reclaim } from "../../../../archive/upkeep/reclaim/reclaim.ts";
import { restore } from "../../../../archive/transfer/restore/restore.ts";
import { DirectoryReader } from "../../../../archive/stored/sources/directory.ts";
import { SourceCalls } from "../../../../archive/stored/sources/calls.ts";
import { originOf } from "../../../../archive/stored/state/origin.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import { IMPORTED } from "../../../../archive/stored/state/queues.ts";
import { currentStamp } from "../../../../archive/stored/state/stamp.ts";
import { EIO } from "../../../../format/errno.ts";
import { S_IFLNK } from "../../../../format/linux.ts";
import { callHere, type SystemCalls } from "../../../../fs/sys/system_calls.ts";
import { readAll, readAt } from "../../agent/readers.ts";
import { onlineBlocks } from "../../model/disk.ts";
import { KILLED, rule, Site } from "../../model/site.ts";
import { ImportRig } from "./rig.ts";

const TREE = `mkdir -p src/d/e src/void; cd src
  echo one >a; ln a d/a2; : >empty; ln -s /etc/shadow link; mkfifo fifo; echo raw >$'\\xff\\n'
  head -c 2500000 /dev/urandom >d/large
  echo head >d/e/holes; truncate -s 300000 d/e/holes; echo tail >>d/e/holes; truncate -s 999999 d/e/holes
  setfattr -n user.note -v 0x00ff d/large d; chmod 2750 d; touch -d @1000000000.5 a`;

async function imported(...options: Parameters<typeof ImportRig.begin>): Promise<ImportRig> {
  const rig = await ImportRig.begin(...options);
  rig.sh(TREE);
  assert.deepEqual(await rig.import(), []);
  return rig;
}

const linesWith = (text: string, word: string) => text.split("\n").filter((l) => l.includes(word));
const originsOn = ({ disk }: ImportRig) =>
  [...disk.tree()].filter(([, { xattrs }]) =>
    xattrs.keys().some((n) => /origin|\.(1095910218|173)\./.test(n))
  )
    .map(([path]) => path);

Deno.test("a tree is copied from its source past the data device, and then needs it no more", async () => {
  using rig = await imported();
  const files = "find src -type f -printf '%p %A@ %C@\\n'", before = rig.sh(files);
  const { needs, imports: [{ uncopied }], offline, backlog } = await rig.status();
  assert.deepEqual([needs, uncopied], ["uncopied", { files: 4, bytes: 3_500_007 }]);
  assert.deepEqual([offline.withoutCopy, backlog.files], [0, 1], "only the empty file is backlog");
  rig.step = (what) => assert.doesNotMatch(what, /stage|scratch/);
  assert.equal(await rig.once(), "");
  rig.step = () => {};
  assert.equal(rig.disk.usedBytes, 0);
  assert.equal(rig.sh(files), before, "the source is only read");
  assert.deepEqual([(await rig.status()).needs, originsOn(rig)], ["repeat", []]);
  assert.equal(await rig.needsAfterRepeat(), "can go");
  const wanted = rig.place.listing("src");
  rig.sh("rm -r src");
  assert.deepEqual(linesWith(await rig.stage(), ": "), []);
  assert.deepEqual(rig.listing(), wanted);
  assert.equal(onlineBlocks(rig.disk.get(rig.ino("in/d/e/holes"))), 2);
});

Deno.test("a reader gets only the chunk that it waits for, and its file is copied first", async () => {
  using rig = await imported();
  const large = rig.known("d/large"), holes = rig.known("d/e/holes");
  await rig.whileServing(async () => {
    assert.equal(await readAt(rig, large, 1_000_000), 0);
    assert.equal(onlineBlocks(rig.disk.get(large.ino)), 16);
    assert.equal(await readAll(rig, holes, { length: 100_000 }), 0);
  });
  assert.equal(onlineBlocks(rig.disk.get(holes.ino)), 2);
  assert.ok(!IMPORTED.has(rig.disk.get(large.ino)));
  assert.match(await rig.release(), /large later: it has no copy yet/);
  await rig.once();
  await rig.release();
  assert.equal(rig.disk.usedBytes, 0);
  await rig.whileServing(async () => assert.equal(await readAll(rig, large, { length: 1e6 }), 0));
});

Deno.test("what users write is copied between the turns of a long import", async () => {
  using rig = await ImportRig.begin();
  rig.sh("mkdir src; for i in $(seq 12); do head -c 300000 /dev/urandom >src/$i; done");
  await rig.import();
  let own: ReturnType<ImportRig["file"]> | undefined, leftAtItsStamp: number | undefined;
  rig.step = (what) => {
    if (!/store packs/.test(what)) return;
    rig.now += 61_000;
    own ??= rig.file("own");
    if (own.stamp() !== null) leftAtItsStamp ??= originsOn(rig).length;
  };
  await rig.once();
  assert.ok(leftAtItsStamp! > 0);
  assert.deepEqual(originsOn(rig), []);
});

Deno.test("an import's turn ends early when a program waits for space", async () => {
  using rig = await ImportRig.begin();
  rig.sh("mkdir src; for i in $(seq 12); do head -c 300000 /dev/urandom >src/$i; done");
  await rig.import();
  const pressure = { isHigh: false, isUrgent: false, hasWriters: false, lacksStagingRoom: false };
  rig.step = (what) => {
    if (!/store packs/.test(what)) return;
    rig.now += 4_000;
    pressure.lacksStagingRoom = true;
  };
  await copyPass(agentOf(await rig.archive()), { settleMs: 0, retriesAll: false, pressure });
  assert.ok(originsOn(rig).length > 0 && originsOn(rig).length < 12);
});

Deno.test("a turn copies a file although reaching it takes longer than a short turn", async () => {
  using rig = await ImportRig.begin();
  rig.sh("mkdir src; echo text >src/f");
  await rig.import();
  const pressure = { isHigh: true, isUrgent: true, hasWriters: true, lacksStagingRoom: false };
  rig.step = (what) => void (rig.now += what === "committedSeq" ? 15_000 : 0);
  await copyPass(agentOf(await rig.archive()), { settleMs: 0, retriesAll: false, pressure });
  assert.deepEqual(originsOn(rig), []);
});

Deno.test("imported files that have failed once take turns with users' files too", async () => {
  using rig = await ImportRig.begin();
  rig.sh("mkdir -p src/d; for i in $(seq 12); do head -c 300000 /dev/urandom >src/d/$i; done");
  await rig.import();
  rig.sh("mv src/d away");
  assert.match(await rig.once(), /files cannot be copied/);
  rig.sh("mv away src/d");
  rig.now += 120_000;
  const pressure = { isHigh: true, isUrgent: true, hasWriters: true, lacksStagingRoom: false };
  const own = rig.file("own"), read = rig.known("d/9");
  await rig.whileServing(async () => assert.equal(await readAt(rig, read, 0), 0));
  assert.equal(TO_COPY.timeOf(rig.disk.get(read.ino)), 0, "a staged file does not come first");
  rig.step = (what) => void (rig.now += /store packs/.test(what) ? 4_000 : 0);
  await copyPass(agentOf(await rig.archive()), { settleMs: 0, retriesAll: false, pressure });
  assert.ok(own.stamp() !== null && originsOn(rig).length > 0 && originsOn(rig).length < 12);
});

Deno.test("so does the copy of one large imported file, which the next pass resumes", async () => {
  using rig = await ImportRig.begin(["a"], { packBytes: 128 << 10 });
  rig.sh("mkdir src; head -c 2000000 /dev/urandom >src/giant");
  await rig.import();
  const pressure = { isHigh: true, isUrgent: true, hasWriters: true, lacksStagingRoom: false };
  rig.step = (what) => void (rig.now += /store packs/.test(what) ? 4_000 : 0);
  const agent = agentOf(await rig.archive()), giant = rig.known("giant");
  // Releasing the file would free only the little that this read has staged.
  await rig.whileServing(async () => assert.equal(await readAt(rig, giant, 0), 0));
  let passes = 0;
  for (; originsOn(rig).length > 0; passes++) {
    assert.ok(passes < 16, "a pass stores no piece");
    const { problems } = await copyPass(agent, { settleMs: 0, retriesAll: false, pressure });
    assert.deepEqual(problems, []);
  }
  assert.ok(passes > 2);
  assert.equal(agent.monitor.done.copied.bytes, giant.data.length);
  rig.sh("rm src/giant");
  await rig.stage();
  assert.deepEqual(rig.disk.read(giant.ino), giant.data);
});

Deno.test("--delete removes nothing if the source has been emptied", async () => {
  using rig = await imported();
  const before = originsOn(rig);
  rig.sh("find src -mindepth 1 -delete");
  assert.match(`${await rig.import("src", { deletes: true })}`, /the source has no file left/);
  rig.sh("mkdir src/lost+found; touch src/.DS_Store");
  const options = { deletes: true, excludes: ["lost+found", ".DS_Store"] };
  assert.match(`${await rig.import("src", options)}`, /the source has no file left/);
  assert.deepEqual(originsOn(rig), before);
});

Deno.test("a changed source file gives an error, and a repeated import its new contents", async () => {
  using rig = await imported();
  const [a, large] = [rig.known("a"), rig.known("d/large")];
  await rig.whileServing(async () => {
    assert.equal(await readAt(rig, large, 2e6), 0);
    rig.sh(
      `cd src; cp -p a ../a; echo two >a; touch -r ../a a; echo more >>d/large; echo new >new`,
    );
    assert.deepEqual([await readAt(rig, a, 0), await readAt(rig, large, 0)], [EIO, EIO]);
  });
  assert.match(await rig.once(), /files cannot be copied/);
  const { needs, failures } = await rig.status();
  assert.deepEqual([needs, failures.length], ["uncopied", 2]);
  assert.match(failures[0].reason, /src\/.* has changed since the import: repeat the import/);
  assert.deepEqual(await rig.import(), []);
  assert.deepEqual([rig.counts.imported, rig.counts.replaced], [4, 3]);
  assert.equal(await rig.once(), "");
  await rig.stage();
  const { "": _, d, ...files } = rig.place.listing("src"),
    { "": __, d: e, ...ours } = rig.listing();
  assert.deepEqual([ours, e.slice(0, 3)], [files, d.slice(0, 3)]);
  assert.equal((await rig.status()).needs, "repeat");
});

Deno.test("a source file that changes while it is copied gets no stamp", async () => {
  using rig = await imported();
  rig.before(/store packs/, () => rig.sh("echo x | dd of=src/d/large seek=4800 conv=notrunc 2>&1"));
  rig.set({ packBytes: 256 << 10 });
  assert.match(await rig.copy(), /large failed: .* has changed/);
  assert.equal(currentStamp(rig.disk.get(rig.ino("in/d/large"))), null);
});

Deno.test("an import replaces nothing that a user has written, also at the last moment", async () => {
  using rig = await imported();
  const ino = rig.ino("in/d/large");
  rig.sh("echo more >>src/d/large");
  rig.before(/^rename/, () => rig.disk.truncate(ino, 0));
  assert.match(`${await rig.import()}`, /^in\/d\/large: it has changed both in the source and/);
  assert.equal(rig.ino("in/d/large"), ino);
  await rig.once();
  assert.equal((await rig.status()).needs, "problems");
});

Deno.test("no link, other file or FIFO in the place of a source's file is read", async () => {
  const swaps = [
    "mv src/d/large real; ln -s $PWD/real src/d/large",
    "mv src/d real; ln -s $PWD/real src/d",
    "cp -p src/d/large other; mv other src/d/large",
    "rm src/d/large; mkfifo src/d/large",
    "rm src/d/large",
  ];
  for (const swap of swaps) {
    using rig = await imported();
    rig.sh(swap);
    assert.match(await rig.stage(), /large failed: its source/, swap);
    assert.match(await rig.copy(), /large failed: its source/, swap);
    assert.equal(onlineBlocks(rig.disk.get(rig.ino("in/d/large"))), 0);
  }
});

Deno.test("a link or a user's directory in the volume does not lead an import astray", async () => {
  using rig = await ImportRig.begin();
  rig.sh("mkdir -p src/d src/private; echo x | tee src/d/f >src/private/f; chmod 700 src/private");
  rig.disk.create(rig.disk.at("in/d"), { mode: S_IFLNK | 0o777, target: "/elsewhere" });
  rig.disk.edit(rig.disk.at("in/private/x").parent).uid = 4321;
  assert.deepEqual(await rig.import(), [
    "in/d: it is not a directory, so nothing below it was imported",
    "in/private: it lets in more people than could reach these files before " +
    "(owner 0:0, mode 700), so nothing below it was imported: close it as far, or import into a " +
    "new directory",
  ]);
  assert.equal(rig.counts.imported, 0);
  rig.sh("mkdir -p top/.archive; echo x >top/.archive/state");
  assert.equal((await rig.import("top", { to: "" })).length, 2);
  await assert.rejects(rig.import("src", { to: ".archive/x" }), /nothing can be imported there/);
});

Deno.test("a source that is away gives one alert, and readers and copying wait for it", async () => {
  for (const leave of ["mv src away", "mv src away; mkdir src", "mv src away; ln -s away src"]) {
    using rig = await imported();
    const a = rig.known("a");
    rig.sh(leave);
    assert.match(rig.short(await rig.once()), /^imported files wait: source src: .*mounted\?$/);
    assert.equal(rig.log.filter((line) => line.startsWith("error")).length, 1);
    assert.deepEqual((await rig.status()).failures, []);
    await rig.whileServing(async ({ alerts }) => {
      const reading = readAt(rig, a, 0);
      while (!alerts.has("staging")) await rig.sleep(5);
      rig.sh("rm -rf src; mv away src");
      assert.equal(await reading, 0);
    });
    assert.equal(await rig.once(), "");
    assert.equal((await rig.status()).needs, "repeat");
  }
});

Deno.test("a source that has moved takes over the files that waited for its old place", async () => {
  using rig = await imported();
  const large = rig.known("d/large").data;
  rig.sh("mv src moved");
  assert.deepEqual([await rig.import("moved"), rig.counts.replaced], [[], 5]);
  assert.equal(await rig.once(), "");
  assert.equal((await rig.status()).needs, "repeat, repeat");
  assert.equal(await rig.needsAfterRepeat("moved"), "can go, repeat");
  rig.sh("rm -r moved");
  await rig.stage();
  assert.deepEqual(
    [rig.disk.read(rig.ino("in/d/large")), rig.ino("in/a")],
    [large, rig.ino("in/d/a2")],
  );
});

Deno.test("a second source cannot go while the files that it found wait for the first", async () => {
  using rig = await ImportRig.begin();
  rig.sh("mkdir src; echo x >src/f; cp -a src copy");
  await rig.import();
  assert.deepEqual([await rig.import("copy"), rig.counts.replaced], [[], 0]);
  rig.sh("rm -r src");
  await rig.once();
  assert.equal((await rig.status()).needs, "other_import, uncopied");
  assert.match((await rig.import("copy")).join(), /^in\/f: exists, but .*source src.*remove it/);
  rig.disk.remove(rig.disk.at("in/f"));
  await rig.once();
  assert.equal((await rig.status()).needs, "problems, repeat");
});

Deno.test("renamed, rewritten and removed files, and those that no rule copies", async () => {
  using rig = await imported(["a"], { rules: [rule("in/d/e", []), rule("", ["a"])] });
  const { disk } = rig, large = rig.known("d/large"), a = rig.ino("in/a"), data = rig.bytes(4);
  disk.rename(disk.at("in/d/large"), disk.at("moved"));
  disk.truncate(a, 0);
  disk.write(a, 0, data);
  disk.remove(disk.at("in/\udcff\n"));
  await rig.once();
  assert.deepEqual(originsOn(rig), ["in/d/e/holes"]);
  assert.equal((await rig.status()).imports[0].uncopied.files, 1);
  await assert.rejects(forgetImports(await rig.archive(), `${rig.place.dir}/src`, false), /need/);
  await rig.release();
  await rig.stage();
  assert.deepEqual([disk.read(a), disk.read(large.ino)], [data, large.data]);
  await rig.once();
  assert.equal((await rig.status()).needs, "repeat");
  await forgetImports(await rig.archive(), `${rig.place.dir}/src`, false);
  assert.deepEqual((await rig.status()).imports, []);
});

Deno.test("a source is needed until all copies and a restore point are there", async () => {
  using rig = await imported(["a", "b"]);
  await rig.copy();
  assert.equal(await rig.needsAfterRepeat(), "restore_point");
  await rig.once();
  assert.equal((await rig.status()).needs, "can go");
  for (const _ of [1, 2]) await rig.import("src/d", { to: "again" });
  assert.equal((await rig.status()).needs, "other_import, uncopied");
  rig.places.b.fault = "away";
  await rig.once();
  rig.places.b.fault = null;
  assert.equal((await rig.status()).needs, "too_few_copies, too_few_copies");
  await rig.once();
  assert.equal((await rig.status()).needs, "can go, can go");
});

Deno.test("restoring, verifying and reclaiming while files have no copy", async () => {
  using rig = await imported(["a"], { rules: [rule("in", []), rule("", ["a"])] });
  const wanted = rig.place.listing("src"), early = (await rig.once(), rig.now += 1000);
  const restored = async (disk: typeof rig.disk, request: object) => {
    const kinds: string[] = [];
    await restore(rig.env({ disk }), { paths: [], ...request }, ({ kind }) => kinds.push(kind));
    return kinds.filter((kind) => kind !== "restored" && kind !== "note");
  };
  assert.deepEqual(await restored(rig.disk, { paths: ["in"] }), []);
  assert.deepEqual(await restored(rig.newDisk(), { paths: ["in"] }), Array(5).fill("no-copy"));
  const all = await restore(rig.env({ disk: rig.newDisk() }), { all: true }, () => {});
  assert.deepEqual([all.excluded, all.problems], [5, 0]);
  rig.step = (what) => assert.doesNotMatch(what, /read packs/);
  assert.ok(await reclaim(await rig.archive(), {}) !== null);
  rig.step = () => {};
  assert.equal(await rig.verify(), "");
  assert.deepEqual((await rig.status()).reasons, ["no_agent"]);
  rig.set({ rules: [rule("", ["a"])] });
  rig.now += 1000;
  await rig.copy();
  await rig.once();
  rig.sh("rm -r src");
  assert.deepEqual(await restored(rig.disk = rig.newDisk(), { all: true, at: early }), []);
  await rig.stage();
  assert.deepEqual(rig.listing(), wanted);
});

Deno.test("an import that is killed at any step is completed by the next", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`${TREE}; truncate -s 9 d/large d/e/holes`);
  const wanted = rig.place.listing("src");
  for (const lacksMake of [false, true]) {
    for (let last = 1, isKilled = true; isKilled; last += lacksMake ? 11 : 2) {
      Object.assign(rig, { disk: rig.newDisk(), places: new Site().places });
      await initArchive(rig.env());
      const mount = { waiting: rig.disk.waiting, failed: rig.disk.failed, lacksMake };
      let steps = 0;
      rig.step = () => ++steps >= last ? Promise.reject(KILLED) : undefined;
      isKilled = await rig.import("src", { mount }).then(
        () => false,
        (e) => e === KILLED || Promise.reject(e),
      );
      rig.step = () => {};
      if (last % 3 === 0) rig.disk.crash();
      assert.notEqual((await rig.status()).needs, "can go");
      assert.deepEqual(await rig.import("src", { mount }), []);
      await rig.stage();
      assert.deepEqual(rig.listing(), wanted, `step ${last}`);
    }
  }
});

Deno.test("a dry run changes nothing, and format 1 takes no import", async () => {
  using rig = await ImportRig.begin();
  rig.sh(TREE);
  assert.deepEqual(await rig.import("src", { dryRun: true }), []);
  assert.deepEqual([rig.counts.imported, rig.disk.tree().size], [12, 0]);
  assert.deepEqual((await rig.status()).imports, []);
  await (await rig.archive()).home.set("format", 1);
  await assert.rejects(rig.import(), /needs format 2/);
});

Deno.test("listed checksums are checked before a byte is staged or stamped", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`${TREE}; cp d/large d/rotten; echo small >rotten; echo x >unlisted; echo x >gone
    find . -type f ! -name unlisted -exec sha256sum {} + >../sha; rm gone
    (cd d; md5sum --tag large e/holes | sed 's/$/\\r/' >MD5); sha1sum -b $PWD/a >../sha1
    echo x | dd of=d/rotten seek=4800 conv=notrunc 2>&1; echo smell >rotten`);
  assert.deepEqual(await rig.import("src", { lists: ["sha", "src/d/MD5", "sha1"] }), [
    "in/gone: it has a listed checksum, but the source has no such file",
  ]);
  const failed = (text: string) =>
    linesWith(text, "failed").map((line) => line.slice(0, 60).split(" c")[0]);
  const rotten = ["in/d/rotten", "in/rotten"].map((p) => `${p} failed: its source has the sha256`);
  assert.deepEqual(failed(await rig.copy()), rotten);
  const packs = rig.places.a.packs().length, large = rig.known("d/rotten");
  assert.deepEqual(failed(await rig.copy()), rotten);
  assert.equal(rig.places.a.packs().length, packs, "a retry stores nothing");
  await rig.whileServing(async () => assert.equal(await readAt(rig, large, 0), EIO));
  assert.deepEqual(failed(await rig.stage()), rotten);
  assert.equal(onlineBlocks(rig.disk.get(large.ino)), 0);
  await rig.import("src", { to: "again", lists: ["sha"] });
  assert.equal(linesWith(await rig.stage(), "again/d/e/holes done").length, 1);
});

Deno.test("a list that is none is refused before anything is made", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`mkdir src; echo x >src/f; cd src; (md5sum f; echo what) >../bad; : >../none
    (md5sum f; echo y >f; md5sum f) >../twice`);
  await assert.rejects(rig.import("src", { lists: ["bad"] }), /bad:2: expected a checksum and/);
  await assert.rejects(rig.import("src", { lists: ["none"] }), /none: it has no checksum/);
  await assert.rejects(rig.import("src", { lists: ["twice"] }), /twice:2: f was listed before/);
  assert.equal(rig.disk.tree().size, 0);
});

Deno.test("a bag is checked by its manifests, as a directory and in a tar file", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`mkdir -p bag/data; cd bag; echo 'BagIt-Version: 1.0' >bagit.txt
    echo good >'data/100%'; echo good >data/bad; sha512sum data/* | sed 's/%/%25/' >manifest-sha512.txt
    md5sum *.txt >../tags; mv ../tags tagmanifest-md5.txt; echo evil >data/bad; echo x >data/extra
    cd ..; tar cf bag.tar bag`);
  for (const [source, to] of [["bag", "1/bag"], ["bag.tar", "2"]]) {
    const [problem, ...more] = await rig.import(source, { to });
    assert.deepEqual(
      [problem.slice(1), more],
      ["/bag/data/extra: no manifest of its bag lists it", []],
    );
  }
  const failed = linesWith(await rig.copy(), "failed").map((line) => line.split(" ")[0]);
  assert.deepEqual(failed, ["1/bag/data/bad", "2/bag/data/bad"]);
});

Deno.test("a list may name itself, and a manifest may leave % as it is", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`mkdir -p src bag/data; cd src; echo x >f; : >SUMS; md5sum SUMS f >SUMS; cd ../bag
    echo 'BagIt-Version: 0.97' >bagit.txt; echo x >data/a%2520b; md5sum data/* >manifest-md5.txt`);
  assert.deepEqual(await rig.import("src", { lists: ["src/SUMS"] }), []);
  assert.deepEqual(await rig.import("bag", { to: "bag" }), []);
  assert.equal(await rig.once(), "");
});

Deno.test("a bag below the source's root is said to be unchecked, unless it is", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`mkdir -p src/a/data; cd src/a; echo 'BagIt-Version: 1.0' >bagit.txt; echo x >data/f
    md5sum data/f >manifest-md5.txt; cp -r . ../b`);
  await rig.import("src", { lists: ["src/a/manifest-md5.txt"] });
  assert.match(rig.notes.join("\n"), /^in\/b: this bag is not checked: .*--checksums$/);
});

Deno.test("forgetting one of several tar files says what to give instead", async () => {
  using rig = await ImportRig.begin();
  rig.sh("mkdir tars; : >a; : >b; tar cf tars/a.tar a; tar cf tars/b.tar b");
  await rig.import("tars/a.tar tars/b.tar");
  const archive = await rig.archive(), tars = `${rig.place.dir}/tars`;
  await assert.rejects(forgetImports(archive, `${tars}/a.tar`, false), /1 more, give .*\/tars$/);
  await forgetImports(archive, tars, false);
  assert.equal((await rig.status()).needs, "");
});

Deno.test("a source that hangs is given up in time, and asked again when it has answered", async () => {
  using rig = await imported();
  const origin = originOf({ ...rig.disk.get(rig.ino("in/a")), offlineBlocks: 1, onlineBlocks: 0 })!;
  const directory = `${rig.place.dir}/src`,
    address = { directory, ino: Deno.statSync(directory).ino! };
  const answer = Promise.withResolvers<void>();
  let calls = 0;
  const hanging: SystemCalls = async (name, args) => {
    if (name === "pread" && ++calls > 0) await answer.promise;
    return await callHere(name, args);
  };
  const sourceCalls = new SourceCalls({ calls: hanging, deadlineMs: 20 });
  const into = new Uint8Array(4),
    read = async () => {
      await using reader = new DirectoryReader(address, sourceCalls);
      await using file = await reader.open(origin);
      await file.read(into, 0);
    };
  for (let i = 0; i < 3; i++) await assert.rejects(read(), SourceAwayError);
  answer.resolve();
  await setImmediate();
  assert.deepEqual([calls, into], [1, new Uint8Array(4)]);
  await read();
  assert.deepEqual(into, rig.known("a").data);
});
