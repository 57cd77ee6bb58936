/** "The source can go", of real sources on a model site. */

import assert from "node:assert/strict";
import { setTimeout as delay } from "node:timers/promises";
import type { SourceListing } from "../../../archive/base/import_source.ts";
import { parseConfig } from "../../../archive/base/policy/config.ts";
import { sourceOf } from "../../../archive/base/target.ts";
import { asSeenFromHere } from "../../../archive/host/env.ts";
import { archiveStatus } from "../../../archive/service/status/status.ts";
import { checkPresence } from "../../../archive/stored/copies/presence.ts";
import { listLocal } from "../../../archive/stored/sources/open.ts";
import { type ImportRecord, Imports } from "../../../archive/stored/state/imports.ts";
import { changeOne, describeOne } from "../../../archive/stored/state/inodes.ts";
import { pinning, pinsOn } from "../../../archive/stored/state/pins.ts";
import { FOREVER } from "../../../archive/stored/state/queues.ts";
import { openTarget } from "../../../archive/stored/targets/open.ts";
import { importEvidence, importStatuses } from "../../../archive/transfer/import/status.ts";
import { FaultyS3, refusal } from "../../helpers/faulty_s3.ts";
import { KILLED, rule } from "../model/site.ts";
import { bucketAt, serve } from "../transfer/import/bucket.ts";
import { ImportRig } from "../transfer/import/rig.ts";
import { allClear } from "./table.ts";

/** `pack` makes each kind of file from `src`. All times are equal, and gzip only stores. */
const PACK = `pack() (cd src; touch -d @1000000000 * .; rm -f ../x.*; tar cf ../x.tar *
  pigz -0 <../x.tar >../x.tgz; zip -q0 ../x.zip *)`;
const FILES = ["x.tar", "x.tgz", "x.zip"], ROT = "sed -i s/'of a'/'of A'/";

const LABEL = "labels/0000000001";

type Case = (rig: ImportRig) => Promise<void>;

const test = (title: string, body: Case) =>
  Deno.test(title, async () => {
    using rig = await ImportRig.begin(["a", "b"]);
    repack(rig, 'mkdir src; for f in a b c; do echo "text of $f" >src/$f; done');
    await body(rig);
  });

const repack = (rig: ImportRig, change: string) => rig.sh(`${PACK}; ${change}; pack`);

const each = (
  sources: string[],
  title: string,
  body: (rig: ImportRig, source: string) => Promise<void>,
) =>
  Object.fromEntries(
    sources.map((one): [string, Case] => [`${title} (${one})`, (rig) => body(rig, one)]),
  );

async function says(rig: ImportRig, ...needs: string[]): Promise<void> {
  assert.deepEqual((await rig.status()).needs.split(", ").sort(), needs);
}

/** After the agent has done all that it can. */
const endsWith = (rig: ImportRig, ...needs: string[]) => rig.once().then(() => says(rig, ...needs));

async function canGoWithout(rig: ImportRig, ...notChecked: string[]): Promise<void> {
  await rig.once();
  assert.deepEqual((await rig.status()).imports[0].proof?.notChecked, notChecked);
}

const listingOf = (rig: ImportRig, name: string): Promise<SourceListing> =>
  listLocal(rig.env(), [`${rig.place.dir}/${name}`], { volumeDevice: -1, idOf: () => null });

async function rewrite(rig: ImportRig, change: (record: ImportRecord) => Partial<ImportRecord>) {
  const imports = new Imports(await rig.archive()), [record] = await imports.all();
  await imports.put({ ...record, ...change(record) });
}

allClear<Case>("the source can go", test, {
  nothing: {
    ...each(
      ["disk", "none.tar", "none.tar.gz", "none.zip"],
      "it has no file",
      async (rig, source) => {
        rig.sh(
          `mkdir -p disk/lost+found; tar cf none.tar -T /dev/null; gzip -k none.tar; zip -q none.zip disk`,
        );
        for (const _ of [1, 2]) await rig.import(source);
        await endsWith(rig, "empty");
      },
    ),
    ...each(["src", "x.tgz"], "a rule asks for no copy", async (rig, source) => {
      rig.set({ rules: [rule("in/b", []), rule("", ["a"])] });
      for (const _ of [1, 2]) await rig.import(source);
      await endsWith(rig, source === "src" ? "uncopied" : "no_rule");
      assert.equal((await rig.status()).imports[0].withoutRule, 1);
      await rig.stage();
      await endsWith(rig, "no_rule");
      rig.set({ rules: [rule("", ["a"])] });
      await rig.once();
      await canGoWithout(rig);
    }),
    async "a pattern excludes everything"(rig) {
      await rig.import("x.zip", { excludes: ["?"] });
      await endsWith(rig, "empty");
    },
    ...each(FILES, "the reader drops a member without a word", async (rig, source) => {
      const listing = await listingOf(rig, source), all = listing.entries();
      listing.entries = async function* () {
        for await (const one of all) if (!("path" in one && one.path === "b")) yield one;
      };
      assert.match(`${await rig.import(listing)}`, /it has 3 files, but 2 were imported/);
      await rewrite(rig, () => ({ problems: 0 }));
      await endsWith(rig, "repeat");
    }),
    async "a bucket lists no bytes for an object that has some"(rig) {
      await using s3 = new FaultyS3();
      serve(s3, new Map([["f", new TextEncoder().encode("film")]]), () => 0);
      for (const _ of [1, 2]) await rig.import(await bucketAt(rig, s3));
      await endsWith(rig, "can go");
      await rig.stage();
      assert.equal(rig.text("in/f"), "film");
    },
  },
  names: {
    async "the source contains a target or its key"(rig) {
      rig.sh("mkdir src/archive src2; touch src/archive/key; ln -s src/archive link");
      for (const _ of [1, 2]) await rig.import("src", { excludes: ["/archive"] });
      await endsWith(rig, "can go");
      const needWith = async (settings: string) => {
        const text = `mount = "/mnt/vol"\nkeeper = "far"\n[target.a]\n` +
          settings.replaceAll("@", rig.place.dir);
        const config = parseConfig("archive.toml", new TextEncoder().encode(text), () => null);
        const archive = await rig.archive(), { targets } = config;
        using real = openTarget("a", targets.get("a")!, { ...archive, runtimeDir: rig.place.dir });
        const { locations } = asSeenFromHere(real, config);
        Object.assign(archive.targets.get("a")!, { locations });
        return (await archiveStatus(archive)).imports[0].neededFor;
      };
      assert.equal(await needWith('directory = "@/src2"'), null);
      assert.equal(await needWith('directory = "@/src/archive"'), "holds_target");
      assert.equal(await needWith('directory = "@/link"'), "holds_target");
      assert.equal(await needWith('directory = "@/src2"\nencrypt = "@/link/key"'), "holds_target");
      const tapes = 'drives = ["@/nst0"]\nchanger = "@/sg0"\nbarcodes = ["A*"]';
      assert.equal(await needWith(`${tapes}\nencrypt = "@/link/key"`), "holds_target");
      await rewrite(rig, () => ({ name: "http://127.0.0.1:9/old" }));
      const bucket = (path: string) => `s3 = "http://127.0.0.1:9/${path}"\ncredentials = "@/keys"`;
      assert.equal(await needWith(bucket("old/archive")), "holds_target");
      assert.equal(await needWith(bucket("older")), null);
    },
    ...each(
      ["", "/old", "0*"],
      "it holds a target under another name, excluding",
      async (rig, pattern) => {
        const label = rig.places.b.objects.get(LABEL)!,
          options = { excludes: pattern ? [pattern] : [] };
        rig.sh(`mkdir -p src/old/labels src/data/labels; echo a cat >src/data/${LABEL}`);
        const needsWith = async (bytes: Uint8Array) => {
          Deno.writeFileSync(`${rig.place.dir}/src/old/${LABEL}`, bytes);
          // The third run skips the directories, which have not changed for a while.
          for (const _ of [1, 2]) await rig.import("src", options).then(() => delay(30));
          await rig.once();
          return await rig.needsAfterRepeat("src", options);
        };
        assert.equal(await needsWith(label), "holds_target");
        assert.equal(await needsWith(Uint8Array.of(...label, 10)), "can go");
      },
    ),
    ...each(
      ["", "/etc", "*.key"],
      "it holds a key under another path, excluding",
      async (rig, pattern) => {
        const { dir } = rig.place, options = { excludes: pattern ? [pattern] : [] };
        rig.sh(
          `mkdir -p share src/etc src/other/a.key; echo secret >share/a.key; ln -s share/a.key link
        echo another >src/a.key; ln -s nowhere src/other/a.key/a.key`,
        );
        const text =
          `mount = "/mnt/vol"\n[target.a]\ndirectory = "${dir}/x"\nencrypt = "${dir}/link"`;
        const { targets } = parseConfig("archive.toml", new TextEncoder().encode(text), () => null);
        using real = openTarget("a", targets.get("a")!, { ...rig.env(), runtimeDir: dir });
        const env = rig.env.bind(rig);
        rig.env = (...given) => {
          const made = env(...given);
          Object.assign(made.targets.get("a")!, { keyFile: real.keyFile });
          return made;
        };
        const needsAfter = async (script: string) => {
          rig.sh(script);
          for (const _ of [1, 2]) await rig.import("src", options).then(() => delay(30));
          await rig.once();
          return await rig.needsAfterRepeat("src", options);
        };
        assert.equal(await needsAfter("cp share/a.key src/etc"), "holds_target");
        assert.equal(await needsAfter("rm src/etc/a.key"), "can go");
      },
    ),
    async "a bucket holds an encrypted target under another name"(rig) {
      await using s3 = new FaultyS3();
      rig.sh("age-keygen -o key 2>/dev/null");
      const text = `mount = "/mnt/vol"\n[target.a]\ndirectory = "@/vault"\nencrypt = "@/key"`;
      const bytes = new TextEncoder().encode(text.replaceAll("@", rig.place.dir));
      const settings = parseConfig("archive.toml", bytes, () => null).targets.get("a")!;
      const archive = await rig.archive();
      using vault = openTarget("a", settings, { ...archive, runtimeDir: rig.place.dir });
      await vault.prepare();
      await vault.store(LABEL, sourceOf(rig.places.a.objects.get(LABEL)!));
      const stored = Deno.readFileSync(`${rig.place.dir}/vault/${LABEL}`);
      serve(s3, new Map([["f", stored], [`x/y/${LABEL}`, stored]]));
      for (const _ of [1, 2]) await rig.import(await bucketAt(rig, s3), { excludes: ["x"] });
      await endsWith(rig, "can go");
      Object.assign(archive.targets.get("a")!, { raw: vault.raw });
      assert.equal((await archiveStatus(archive)).imports[0].neededFor, "holds_target");
      const { fault } = s3;
      s3.fault = (call, rest) =>
        call.key.endsWith(LABEL) ? refusal(403, "AccessDenied") : fault(call, rest);
      assert.match(
        `${await rig.import(await bucketAt(rig, s3), { excludes: ["x"] })}`,
        /cannot tell whether .* is the label/,
      );
    },
    ...each(FILES, "a file and a folder have one name", async (rig, source) => {
      rig.sh(`mkdir a; echo below >a/b; tar rf x.tar a/b; gzip <x.tar >x.tgz; zip -q x.zip a/b`);
      for (const _ of [1, 2]) assert.match(`${await rig.import(source)}`, /^in\/a: /);
      await endsWith(rig, "problems");
    }),
    ...each(FILES, "two files of one import have a member of one name", async (rig, source) => {
      repack(rig, `mv ${source} first; rm src/[bc]; ${ROT} src/a`);
      const lines = [...await rig.import(`first ${source}`), ...rig.notes];
      assert.match(`${lines}`, /^(in\/|x.zip: )a: [^:]* only the later one is kept$/);
      await (source === "x.zip" ? endsWith(rig, "problems") : canGoWithout(rig, "replaced"));
    }),
    ...each(FILES, "another delivery has its name", async (rig, source) => {
      await rig.import(source);
      await rig.once();
      repack(rig, "rm src/[ab]; echo another one >src/c");
      assert.match(`${await rig.import(source)}`, /^in\/c: exists with another size/);
      await endsWith(rig, "other_import", "problems");
    }),
    ...each(["src", ...FILES], "its twin differs only in contents", async (rig, source) => {
      await rig.import(source);
      await rig.once();
      repack(rig, `mv src first; cp -a first src; ${ROT} src/a`);
      for (const _ of [1, 2]) assert.deepEqual(await rig.import(source), []);
      await endsWith(rig, "can go");
      await rig.stage();
      assert.equal(rig.text("in/a"), "text of A\n");
    }),
    async "a similar delivery would replace a file that has no copy"(rig) {
      await rig.import("x.zip");
      repack(rig, "echo another one >src/c");
      assert.match(`${await rig.import("x.zip")}`, /^in\/c: .* has no copy yet/);
      await endsWith(rig, "problems");
      assert.deepEqual([await rig.import("x.zip"), rig.text("in/c")], [[], "another one\n"]);
      await endsWith(rig, "can go");
    },
    ...each(
      ["src", ...FILES],
      "another file has the same name, size and time",
      async (rig, source) => {
        rig.sh(`${ROT} x.tar; gzip <x.tar >other.tgz; ${PACK}; pack`);
        await rig.import("other.tgz");
        for (const _ of [1, 2]) assert.deepEqual(await rig.import(source), []);
        await says(rig, "restore_point", "uncopied");
        await endsWith(rig, "can go", "uncompared");
        assert.match(`${await rig.import(source)}`, /^in\/a: exists with other contents[^:]*$/);
        await endsWith(rig, "can go", "problems");
      },
    ),
  },
  meanwhile: {
    ...each(["src", ...FILES], "a file is overwritten before its copy", async (rig, source) => {
      const { disk } = rig;
      for (const _ of [1, 2]) await rig.import(source);
      disk.truncate(rig.ino("in/b"), 0);
      await endsWith(rig, "overwritten");
      disk.truncate(rig.ino("in/c"), 0);
      for (const _ of [1, 2]) {
        assert.deepEqual(await rig.import(source), []);
        assert.match(`${rig.notes}`, /^in\/b: it was changed [^/]*$/);
        await canGoWithout(rig, "overwritten");
      }
      disk.rename(disk.at("in/b"), disk.at("in/mine"));
      for (const _ of [1, 2]) await rig.import(source);
      await canGoWithout(rig);
    }),
    ...each(FILES, "it is replaced while it is read", async (rig, source) => {
      const listing = await listingOf(rig, source);
      repack(rig, `${ROT} src/a; ln ${source} old`);
      assert.match(`${await rig.import(listing)}`, /it has changed during the import/);
      await endsWith(rig, source === "x.tar" ? "uncopied" : "problems");
    }),
    ...each(["src", "x.tgz"], "a pinned file gets new contents", async (rig, source) => {
      await rig.import(source);
      await rig.once();
      const { volume } = rig.env(), file = () => describeOne(volume, rig.ino("in/c"));
      await changeOne(volume, pinning(await file(), "pin", FOREVER));
      repack(rig, "echo new >src/c");
      assert.deepEqual([await rig.import(source), (await file()).size], [[], 4]);
      assert.deepEqual(pinsOn(await file()).map(({ until }) => until), [FOREVER]);
    }),
    ...each(
      ["src", ...FILES],
      "a list comes late, and a file has rotted before",
      async (rig, source) => {
        repack(rig, `(cd src; md5sum * >../list); ${ROT} src/a`);
        await rig.import(source);
        await rig.once();
        const problems = await rig.import(source, { lists: ["list"] });
        assert.match(problems.join("\n"), /^in\/a: its source has the md5 checksum .*$/);
        for (const _ of [1, 2]) {
          assert.match(
            (await rig.import(source)).join("\n"),
            /^in\/a: an earlier import could not confirm .*$/,
          );
          await endsWith(rig, "problems");
        }
        repack(rig, "echo text of a >src/a");
        rig.disk.remove(rig.disk.at("in/a"));
        assert.deepEqual(await rig.import(source, { lists: ["list"] }), []);
        await rig.once();
        assert.equal(await rig.needsAfterRepeat(source), "can go");
      },
    ),
    async "a directory gets a file behind the import"(rig) {
      await rig.import();
      rig.sh("echo new >src/d");
      await endsWith(rig, "repeat");
    },
  },
  undone: {
    ...each(
      ["src", ...FILES],
      "a file is imported, and removed before its copy",
      async (rig, source) => {
        for (const _ of [1, 2]) await rig.import(source);
        rig.disk.remove(rig.disk.at("in/b"));
        await endsWith(rig, "removed");
        await rig.import(source);
        await rig.once();
        await rig.import(source);
        rig.disk.remove(rig.disk.at("in/b"));
        await endsWith(rig, "can go");
      },
    ),
    ...each(["ln -s a", "touch"], "a file without data is removed too early", async (rig, make) => {
      rig.sh(`${make} src/d`);
      await rig.import();
      await rig.copy();
      await rig.import();
      rig.disk.remove(rig.disk.at("in/d"));
      await endsWith(rig, "removed");
    }),
    async "a damaged copy takes its place for a while"(rig) {
      await rig.import("x.tgz");
      rig.sh(`${ROT} x.tgz`);
      await rig.import("x.tgz");
      await endsWith(rig, "problems");
      assert.equal(rig.text("in/a"), "text of a\n");
    },
  },
  twoAtOnce: {
    async "a second import reads from within it"(rig) {
      rig.sh("cp x.tar src");
      for (const _ of [1, 2]) await rig.import();
      await endsWith(rig, "can go");
      await rig.import("src/x.tar", { to: "other" });
      await says(rig, "other_import", "uncopied");
    },
    async "a stream into another place was cut off"(rig) {
      rig.sh("head -c 1024 x.tar >cut.tar");
      await rig.import(await rig.pipe("x.tar"));
      await rig.import(await rig.pipe("cut.tar", "other"), { to: "other" });
      await endsWith(rig, "can go", "problems");
    },
    async "two zip files were written into one"(rig) {
      rig.sh("zip -q y.zip x.tar; cat y.zip x.zip >both.zip");
      await rig.import("both.zip");
      await endsWith(rig, "problems");
    },
  },
  trickle: {
    async "users' files get copies and restore points, and the source is away"(rig) {
      for (const _ of [1, 2]) await rig.import();
      rig.sh("mv src away");
      rig.file("in/own");
      await endsWith(rig, "uncopied");
      rig.sh("mv away src");
      rig.file("in/more");
      await endsWith(rig, "can go");
    },
  },
  slow: {
    async "one of two targets is late"(rig) {
      await rig.import("x.zip");
      rig.places.b.fault = "away";
      await endsWith(rig, "too_few_copies");
      rig.places.b.fault = null;
      await endsWith(rig, "can go");
    },
    async "a target has lost the restore point"(rig) {
      await rig.import("x.zip");
      await endsWith(rig, "can go");
      const { objects } = rig.places.b;
      for (const key of objects.keys()) if (key.startsWith("catalog/")) objects.delete(key);
      await says(rig, "restore_point");
    },
    async "a file has contents although its size is given as 0"(rig) {
      rig.sh("ln -s /proc/sys/fs/inotify virtual");
      assert.match(`${await rig.import("virtual/")}`, /its size is given as 0/);
      await endsWith(rig, "problems");
    },
    async "a catalog target has no restore point of this era"(rig) {
      await rig.import("x.zip");
      await endsWith(rig, "can go");
      const { home } = await rig.archive(), key = `chain.${await home.get("target.b")}` as const;
      await home.set(key, { ...(await home.get(key))!, era: 0 });
      await says(rig, "restore_point");
    },
    async "a rule asks for a copy that the keeper has not made yet"(rig) {
      rig.set({ rules: [rule("", ["a"])] });
      await rig.import("x.zip");
      await endsWith(rig, "can go");
      rig.set({ rules: [rule("", ["a", "b"])] });
      await says(rig, "too_few_copies");
      await endsWith(rig, "can go");
    },
    async "the restore point is late, or not yet on a cartridge"(rig) {
      await rig.import("x.tgz");
      await rig.copy();
      await says(rig, "restore_point");
      const unsaved = await importEvidence(await rig.archive());
      const safety = {
        hasAllCopies: true,
        hasLostPack: false,
        newestPoint: rig.now,
        targets: [],
      };
      const [{ neededFor }] = importStatuses(unsaved, safety);
      assert.equal(neededFor, "tape_save");
    },
  },
  host: {
    async "a target lists its packs slowly, or hangs on them"(rig) {
      await rig.import("x.zip");
      await endsWith(rig, "can go");
      const archive = await rig.archive(), never = () => new Promise<never>(() => {});
      const [a, b] = archive.targets.values();
      const list = () => ({ [Symbol.asyncIterator]: () => ({ next: never }) });
      Object.assign(a, { list });
      Object.assign(b, { list, sizeOf: never });
      const { problems } = await checkPresence(archive, 1, 500);
      assert.deepEqual([...problems], [["b", "target b: it does not show its packs in time"]]);
    },
    async "a target has deleted its older packs"(rig) {
      rig.set({ packBytes: 4096 });
      rig.sh("for f in a b c; do head -c 4000 /dev/urandom >src/$f; done");
      for (const _ of [1, 2]) await rig.import("src");
      await endsWith(rig, "can go");
      const { objects } = rig.places.b;
      const [oldest, ...others] = objects.keys().filter((key) => key.startsWith("packs/"));
      objects.set(oldest, new Uint8Array(0));
      assert.match(`${(await rig.status()).targets[1].problem}`, /is damaged: it has 0 bytes/);
      assert.ok(others.length > 0 && objects.delete(oldest));
      const { needs, targets, reasons } = await rig.status();
      assert.deepEqual([needs, reasons.includes("target_failing")], ["too_few_copies", true]);
      assert.match(`${targets[1].problem}`, /is missing: run `scoutfs archive verify`/);
      await rig.verify();
      await endsWith(rig, "can go");
    },
    async "a repeat is killed"(rig) {
      await rig.import("x.tgz");
      await endsWith(rig, "can go");
      repack(rig, "echo new >src/d");
      rig.before(/^rename/, () => Promise.reject(KILLED));
      await assert.rejects(rig.import("x.tgz"));
      rig.disk.crash();
      await endsWith(rig, "unfinished");
      assert.deepEqual(await rig.import("x.tgz"), []);
      await endsWith(rig, "can go");
    },
    ...each(["x.tar", "x.zip"], "version 0.3 has made the record", async (rig, source) => {
      await rig.import(source);
      const traits = source === "x.tar" ? "10240 1.000000000" : "";
      await rewrite(
        rig,
        () => ({ account: undefined, holds: { sample: [["a", traits]], leftOut: [] } }),
      );
      await endsWith(rig, source === "x.tar" ? "can go" : "repeat");
      assert.equal(await rig.needsAfterRepeat(source), "can go");
    }),
  },
  advice: {
    async "files that have lost all copies are removed"(rig) {
      await rig.import();
      await rig.once();
      assert.equal(await rig.needsAfterRepeat(), "can go");
      for (const place of Object.values(rig.places)) {
        for (const key of place.packs()) place.objects.delete(key);
      }
      assert.match(await rig.stage(), /failed/);
      await endsWith(rig, "too_few_copies");
      for (const name of "abc") rig.disk.remove(rig.disk.at(`in/${name}`));
      await endsWith(rig, "removed");
      await rig.import();
      await rig.once();
      assert.equal(await rig.needsAfterRepeat(), "can go");
      await rig.stage();
      assert.equal(rig.text("in/a"), "text of a\n");
    },
    ...each(["x.tgz", "x.zip"], "a sound copy replaces a damaged one", async (rig, source) => {
      rig.sh(`cp ${source} sound; ${ROT} ${source}`);
      for (const _ of [1, 2]) assert.match(`${await rig.import(source)}`, /damaged/);
      await endsWith(rig, "problems");
      rig.sh(`mv sound ${source}`);
      assert.deepEqual([await rig.import(source), rig.text("in/a")], [[], "text of a\n"]);
      await endsWith(rig, "can go");
    }),
    async "the import is repeated when the files that it found have copies"(rig) {
      for (const source of ["x.tgz", "x.zip"]) await rig.import(source);
      await endsWith(rig, "can go", "uncompared");
      assert.equal(await rig.needsAfterRepeat("x.zip"), "can go, can go");
    },
  },
});
