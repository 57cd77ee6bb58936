/** The members of a stream are made in runs: what that costs, and what a crash or a bad member leaves. */

import assert from "node:assert/strict";
import { listLocal } from "../../../../archive/stored/sources/open.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import { importTree } from "../../../../archive/transfer/import/import.ts";
import { EDQUOT, ENOSPC } from "../../../../format/errno.ts";
import { errnoError, FsError } from "../../../../fs/io/errors.ts";
import type { Link } from "../../../../fs/live/volume.ts";
import { sampleOr } from "../../../helpers/long.ts";
import { KILLED, Site } from "../../model/site.ts";
import { ImportRig } from "./rig.ts";

const NAMES = ["a", "b", "c"];
const TREE = `mkdir src; cd src; for f in a b c; do echo "text of $f" >$f; done
  tar czf ../t.tgz *; zip -q0 ../t.zip *; sha256sum * >../sums`;

/** The files that have a name, each of which must have its data. */
function namesIn(rig: ImportRig, dir: string): string[] {
  const names = NAMES.filter((name) => rig.disk.tree().has(`${dir}/${name}`));
  for (const name of names) assert.equal(rig.text(`${dir}/${name}`), `text of ${name}\n`);
  return names;
}

const mountOf = ({ disk: { waiting, failed } }: ImportRig, lacksMake: boolean) => ({
  waiting,
  failed,
  lacksMake,
});

/** The calls of the volume by their names, and how many inodes were described. */
async function costOf(files: number, pack: string): Promise<Record<string, number>> {
  using rig = await ImportRig.begin();
  rig.sh(`mkdir src; cd src; seq ${files} | split -l 1; ${pack} ../packed.x *`);
  const archive = await rig.archive(), counts: Record<string, number> = { described: 0 };
  for (const [name, call] of Object.entries(archive.volume)) {
    if (typeof call !== "function") continue;
    Reflect.set(archive.volume, name, (...args: unknown[][]) => {
      counts[name] = (counts[name] ?? 0) + 1;
      if (name === "describe") counts.described += args[0].length;
      return call.apply(archive.volume, args);
    });
  }
  const options = { volumeDevice: -1, idOf: () => null };
  await using listing = await listLocal(archive, [`${rig.place.dir}/packed.x`], options);
  const request = { listing, to: "in", lists: [], umask: 0, dryRun: false };
  const { imported } = await importTree(archive, request, ({ message }) => assert.fail(message));
  assert.deepEqual([imported, counts.make], [files + 1, 2]);
  return counts;
}

Deno.test("300 members take the requests, commits and descriptions of one", async () => {
  for (const pack of ["tar czf", "zip -q"]) {
    assert.deepEqual(await costOf(300, pack), await costOf(1, pack));
  }
});

Deno.test("a replaced file that the mount deletes late is not taken for a user's removal", async () => {
  using rig = await ImportRig.begin();
  rig.sh("echo 1 >a; tar cf t.tar a; echo 22 >a; tar rf t.tar a; gzip t.tar");
  const archive = await rig.archive(), { volume } = archive, remove = volume.remove.bind(volume);
  const lingering: Link[] = [];
  volume.remove = (link) => Promise.resolve(void lingering.push(link));
  const options = { volumeDevice: -1, idOf: () => null };
  await using listing = await listLocal(archive, [`${rig.place.dir}/t.tar.gz`], options);
  await importTree(archive, { listing, to: "in", lists: [], umask: 0, dryRun: false }, () => {});
  assert.equal(lingering.length, 1);
  await remove(lingering[0]);
  rig.now += 1000;
  await rig.once();
  assert.equal((await rig.status()).needs, "can go");
});

for (const lacksMake of [false, true]) {
  const calls = lacksMake ? "the module's calls" : "our calls";

  Deno.test(`${calls}: a killed run leaves whole files, and the next import completes it`, async () => {
    using rig = await ImportRig.begin();
    rig.sh(TREE);
    const seen = new Set<number>(), stride = lacksMake ? sampleOr(5, 1) : 1;
    for (let last = 1, isKilled = true; isKilled; last += stride) {
      Object.assign(rig, { disk: rig.newDisk(), places: new Site().places });
      await initArchive(rig.env());
      const mount = mountOf(rig, lacksMake);
      let steps = 0;
      rig.step = () => ++steps >= last ? Promise.reject(KILLED) : undefined;
      isKilled = await rig.import("t.zip", { mount }).then(
        () => false,
        (e) => e === KILLED || Promise.reject(e),
      );
      rig.step = () => {};
      seen.add(namesIn(rig, "in").length);
      if (last % 2 === 0) rig.disk.crash();
      assert.deepEqual([await rig.import("t.zip", { mount }), namesIn(rig, "in")], [[], NAMES]);
      assert.equal((await rig.status()).needs, "uncopied");
    }
    assert.deepEqual([...seen], [0, 1, 2, 3]);
  });

  Deno.test(`${calls}: a bad member at each place of a run fails alone`, async () => {
    using rig = await ImportRig.begin();
    rig.sh(TREE);
    for (const bad of NAMES) {
      rig.sh(`LC_ALL=C sed 's/text of ${bad}/test of ${bad}/' t.zip >${bad}.zip; cp t.tgz ${bad}.tgz
        sed '/ ${bad}$/s/^..../0000/' sums >wrong`);
      const faults = [
        [`${bad}.zip`, [], "bad CRC"],
        [`${bad}.tgz`, ["wrong"], "checksum"],
      ] as const;
      for (const [to, lists, why] of faults) {
        const problems = await rig.import(to, { to, lists, mount: mountOf(rig, lacksMake) });
        assert.match(problems.join("\n"), new RegExp(`^${to}/${bad}: .*${why}.*$`));
        assert.deepEqual(namesIn(rig, to), NAMES.filter((name) => name !== bad));
      }
    }
    await rig.once();
    assert.doesNotMatch((await rig.status()).needs, /can go/);
  });
}

Deno.test("a device that fills up within a run ends the import, which can be repeated", async () => {
  using rig = await ImportRig.begin();
  rig.sh(TREE);
  rig.step = (what) => {
    if (/make|write/.test(what) && rig.disk.tree().has("in/a")) throw errnoError(ENOSPC);
  };
  await assert.rejects(rig.import("t.tgz"), {
    errno: ENOSPC,
    message: /^cannot import in\/b: No space/,
  });
  assert.deepEqual(namesIn(rig, "in"), ["a"]);
  rig.step = () => {};
  assert.deepEqual([await rig.import("t.tgz"), namesIn(rig, "in")], [[], NAMES]);
  await rig.once();
  assert.equal((await rig.status()).needs, "can go");
});

Deno.test("a member that a quota refuses is reported by its own name", async () => {
  using rig = await ImportRig.begin();
  rig.sh(TREE);
  rig.step = (what) => {
    if (/write/.test(what) && rig.disk.tree().has("in/b")) {
      throw new FsError(EDQUOT, "pwrite failed on '8efd4cb80c44e61b'");
    }
  };
  const problems = await rig.import("t.tgz", { mount: mountOf(rig, true) });
  assert.deepEqual(problems, ["in/c: Disk quota exceeded (122)"]);
  assert.deepEqual(namesIn(rig, "in"), ["a", "b"]);
});

Deno.test("repeated names, links and large members keep their order among small ones", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`echo 1 >a; ln a old; seq 200000 >large; echo f >f; tar cf t a old large f; rm a f
    echo 2 >a; ln a new; tar rf t a new; rm a; echo 3 >a; echo g >g; tar rf t a g; rm g
    mkdir g; echo x >g/x; tar rf t g/x; gzip -1 t`);
  assert.match(`${await rig.import("t.gz")}`, /^in\/g: it is not a directory[^:]*$/);
  const texts = ["old", "new", "a", "f", "g"].map((name) => rig.text(`in/${name}`));
  assert.equal(texts.join(""), "1\n2\n3\nf\ng\n");
  assert.equal(rig.text("in/large"), Deno.readTextFileSync(`${rig.place.dir}/large`));
});

Deno.test("a gzip file that is cut or spoilt between its two readings is called damaged", async () => {
  for (const harm of ["truncate -s -8 t.tgz", "truncate -s -8 t.tgz; printf 12345678 >>t.tgz"]) {
    using rig = await ImportRig.begin();
    rig.sh(TREE);
    const options = { volumeDevice: -1, idOf: () => null };
    const listing = await listLocal(rig.env(), [`${rig.place.dir}/t.tgz`], options);
    rig.sh(harm);
    assert.match(`${await rig.import(listing)}`, /cannot be unpacked .* may be damaged/);
  }
});
