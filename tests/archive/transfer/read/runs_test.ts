/** The files of a run share requests and calls, and no failures. */

import assert from "node:assert/strict";
import { TargetError } from "../../../../archive/base/errors.ts";
import { stageFiles } from "../../../../archive/agent/commands.ts";
import { RELEASABLE } from "../../../../archive/stored/state/queues.ts";
import { stagingHere } from "../../../../archive/service/requests/here.ts";
import { agentOf } from "../../../../archive/agent.ts";
import { EIO } from "../../../../format/errno.ts";
import { errnoError } from "../../../../fs/io/errors.ts";
import { isMountLost } from "../../../../fs/live/volume.ts";
import { readAll } from "../../agent/readers.ts";
import { Rig } from "../../agent/rig.ts";

async function released(targets = ["a"], packBytes = 4 << 20, length = 100) {
  const rig = await Rig.make(targets, { packBytes }), reads: string[] = [];
  const files = Array.from({ length }, (_, i) => rig.file(`f${i}`, 3000));
  await rig.copy();
  await rig.release();
  assert.ok(files.every((file) => file.isOffline()));
  rig.step = (what) => void (/read packs/.test(what) && reads.push(what[0]));
  return { rig, files, reads };
}

Deno.test("neighbours take one request, and files that lie apart one each", async () => {
  const { rig, files, reads } = await released();
  await rig.stage({}, [files[0].ino, files[99].ino]);
  assert.deepEqual(reads.splice(0), ["a", "a"]);
  await rig.stage();
  assert.deepEqual(reads, ["a"]);
  for (const file of files) file.reads();
});

Deno.test("only the file that has rotted in a shared request comes from the other copy", async () => {
  const { rig, files, reads } = await released(["a", "b"]), { a } = rig.places;
  a.spoil(a.packs()[0], files[50].stamp()!.pieces[0].at);
  await rig.stage();
  for (const file of files) file.reads();
  assert.ok(reads.length <= 3, `${reads}`);
});

Deno.test("a pack that is cut off still gives the files before its end", async () => {
  const { rig, files } = await released(), { a } = rig.places, [key] = a.packs();
  const placeOf = (file: typeof files[0]) => file.stamp()!.pieces[0].at, end = placeOf(files[50]);
  a.objects.set(key, a.objects.get(key)!.subarray(0, end + 1));
  await rig.stage();
  for (const file of files) {
    if (placeOf(file) < end) file.reads();
    else assert.ok(file.isOffline());
  }
});

Deno.test("a shared request that fails costs no file", async () => {
  const { rig, files } = await released();
  rig.before(/read packs/, () => Promise.reject(new TargetError("a", "unavailable", "bad sector")));
  assert.doesNotMatch(await rig.stage(), /failed|later/);
  for (const file of files) file.reads();
});

Deno.test("a silent target delays one file, not each, and is read again later", async () => {
  const { rig, files, reads } = await released(["a", "b"]), archive = await rig.archive();
  const { step } = rig, { a } = rig.places;
  rig.step = (what) => {
    if (a.fault === "away" && what.startsWith("a: ")) rig.now += 80_000;
    return step(what);
  };
  const targetsRead = async (nr: number) => {
    await stageFiles(archive, [files[nr].ino], { wait: false, dryRun: false }, () => {});
    files[nr].reads();
    return reads.splice(0).join();
  };
  a.fault = "away";
  assert.deepEqual([await targetsRead(0), await targetsRead(1)], ["a,b", "b"]);
  [a.fault, rig.places.b.fault] = [null, "away"];
  assert.equal(await targetsRead(2), "b,a");
  rig.places.b.fault = null;
  rig.now += 15 * 60_000;
  assert.equal(await targetsRead(3), "a");
});

Deno.test("a shuffled list takes one request for each of its packs", async () => {
  const { rig, files, reads } = await released(["a"], 16 << 10);
  await rig.stage({}, files.map((_, i) => files[i * 37 % 100].ino));
  assert.ok(rig.places.a.packs().length > 16);
  assert.equal(reads.length, rig.places.a.packs().length);
  for (const file of files) file.reads();
});

Deno.test("`stage` describes and changes each file twice, in a few calls and commits", async () => {
  const { rig, files, reads } = await released(["a"], 8 << 20, 600), archive = await rig.archive();
  // A file that is online already must not cause a further look at the others.
  rig.file("online", 3000);
  rig.disk.commit();
  const inos = new Set(files.map(({ ino }) => ino)), { volume } = archive, seq = rig.disk.seq;
  const counts = { described: 0, changed: 0, calls: 0 };
  const count = (key: "described" | "changed", all: readonly number[]) => {
    const { length } = all.filter((ino) => inos.has(ino));
    counts[key] += length;
    counts.calls += Math.sign(length);
  };
  const counting: typeof volume = {
    ...volume,
    describe: (all) => (count("described", all), volume.describe(all)),
    change: (all) => (count("changed", all.map(({ ino }) => ino)), volume.change(all)),
  };
  await stageFiles({ ...archive, volume: counting }, [1], { wait: false, dryRun: false }, () => {});
  for (const file of files) file.reads();
  // Once to see that all files fit, and once in its run. The second change takes its hold off.
  assert.deepEqual([counts.described, counts.changed], [1200, 1200]);
  assert.ok(counts.calls <= 7 && reads.length <= 3 && rig.disk.seq - seq <= 2);
});

Deno.test("`stage` fetches a file that is released just before it gets its hold", async () => {
  const { rig, files: [file] } = await released(["a"], 8 << 20, 1);
  await rig.stage();
  const archive = await rig.archive(), { volume } = archive;
  let releases = 0;
  const change: typeof volume.change = async (all) => {
    if (releases === 0 && all.some(({ ino }) => ino === file.ino)) {
      await rig.release();
      releases += Number(file.isOffline());
    }
    return await volume.change(all);
  };
  const racing = { ...archive, volume: { ...volume, change } };
  await stageFiles(racing, [1], { wait: false, dryRun: false }, () => {});
  assert.deepEqual([releases, file.isOffline()], [1, false]);
  file.reads();
});

Deno.test("sixteen long runs of a list wait for a slow target at once", async () => {
  const rig = await Rig.make(["a"], { packBytes: 16 << 20 });
  const files = Array.from({ length: 60 }, (_, i) => rig.file(`f${i}`, 512 << 10));
  await rig.release({ wait: true });
  let reading = 0, most = 0;
  rig.step = async (what) => {
    if (!/read packs/.test(what)) return;
    most = Math.max(most, ++reading);
    await rig.sleep(100);
    reading--;
  };
  await rig.stage();
  for (const file of files) file.reads();
  assert.equal(most, 16);
});

Deno.test("the files of a run are held until `stage` has ended", async () => {
  const { rig, files } = await released(["a"], 4 << 20, 5);
  let refused = "";
  rig.before(/^stage$/, async () => refused = await rig.release(), 5);
  await rig.stage();
  assert.equal(refused.match(/holds it/g)?.length, 4);
  for (const file of files) file.reads();
  assert.equal((await rig.release()).match(/done/g)?.length, 5);
});

for (const fault of ["rotten", "removed", "rewritten"]) {
  Deno.test(`a file that is ${fault}, at each place of a run, costs no other`, async () => {
    for (let place = 0; place < 5; place++) {
      const { rig, files } = await released(["a"], 4 << 20, 5), { disk, places: { a } } = rig;
      const [bad] = files.splice(place, 1), name = `f${place}`, contents = rig.bytes(3000);
      rig.before(/read packs/, () => {
        if (fault === "rotten") a.spoil(a.packs()[0], bad.stamp()!.pieces[0].at);
        else if (fault === "removed") disk.remove(disk.at(name));
        else {
          disk.truncate(bad.ino, 0);
          disk.write(bad.ino, 0, contents);
        }
      });
      const lines = await rig.stage();
      assert.equal(lines.match(new RegExp(`f[^${place}] done`, "g"))?.length, 4, lines);
      for (const file of files) file.reads();
      if (fault === "rewritten") bad.reads(contents);
      if (fault === "rotten") assert.ok(bad.isOffline() && lines.includes(`${name} failed`));
    }
  });
}

Deno.test("after a crash at each step of a run, its files are whole and can be released", async () => {
  for (let step = 1, hasCrashed = true; hasCrashed; step++) {
    const { rig, files } = await released(["a"], 4 << 20, 3), { disk } = rig;
    hasCrashed = false;
    // Any of the steps may be the last one that a commit has.
    rig.before(/^(stage|set|remove|create|unlink|sync|a: read)/, () => {
      hasCrashed = true;
      disk.commit();
      disk.crash();
    }, step);
    await rig.stage().catch((e) => assert.ok(isMountLost(e), e));
    assert.ok(hasCrashed || step > 20);
    rig.step = () => {};
    for (const file of files) if (!file.isOffline()) file.reads();
    assert.doesNotMatch(await rig.stage(), /failed|later/);
    await rig.once();
    for (const file of files) {
      file.reads();
      assert.ok(RELEASABLE.has(disk.get(file.ino)), `step ${step}`);
    }
    assert.equal((await rig.release()).match(/done/g)?.length, 3);
  }
});

Deno.test("`stage` goes on when the metadata device fills up, and tells of each file once", async () => {
  for (let nth = 1; nth <= 3; nth++) {
    const { rig, files } = await released(["a"], 16 << 10, 12);
    rig.before(/read packs/, () => rig.disk.isMetaFull = true, nth);
    const lines = await rig.stage({ wait: true });
    assert.ok(rig.disk.isMetaFull);
    assert.deepEqual(
      [lines.match(/f\d+/g)?.length, lines.match(/done|already/g)?.length],
      [12, 12],
    );
    for (const file of files) file.reads();
  }
});

Deno.test("files that were put off before the metadata device filled wait for the next round", async () => {
  const { rig, files } = await released(["a"], 4 << 20, 3), results: string[] = [];
  rig.places.a.isCold = true;
  await using staging = await stagingHere(agentOf(await rig.archive()), [1]);
  await staging.round(({ result }) => {
    if (results.push(result) === 3) [rig.disk.isMetaFull, rig.places.a.isCold] = [true, false];
  });
  assert.deepEqual(results.splice(0), ["later", "later", "later"]);
  await staging.round(({ result }) => results.push(result));
  assert.deepEqual(results, ["done", "done", "done"]);
  for (const file of files) file.reads();
});

for (const isAway of [false, true]) {
  const outcome = isAway ? "is reported if its target is away" : "comes back, and counts once";
  Deno.test(`a staged file that is released as the metadata device fills ${outcome}`, async () => {
    const { rig, files } = await released(["a"], 4 << 20, 3), archive = await rig.archive();
    const { volume } = archive, results: string[] = [];
    const change: typeof volume.change = async (changes) => {
      if (results.length === 3 && !rig.disk.isMetaFull) {
        assert.match(await rig.release({ force: true }, [files[0].ino]), /done/);
        rig.disk.isMetaFull = true;
        if (isAway) rig.places.a.fault = "away";
      }
      return await volume.change(changes);
    };
    await using staging = await stagingHere(
      agentOf({ ...archive, volume: { ...volume, change } }),
      [1],
    );
    await staging.round(({ result }) => results.push(result));
    assert.ok(rig.disk.isMetaFull);
    assert.deepEqual(results, ["done", "done", "done", ...isAway ? ["later"] : []]);
    if (!isAway) files.forEach((file) => file.reads());
  });
}

for (const obstacle of ["a thaw", "a full metadata device"]) {
  Deno.test(`an inode that cannot be read in its turn fails, beside ${obstacle}`, async () => {
    const { rig, files: [bad] } = await released(["a"], 4 << 20, 3), archive = await rig.archive();
    const isFull = rig.disk.isMetaFull = obstacle !== "a thaw", { volume } = archive;
    rig.places.a.isCold = !isFull;
    let goodReads = isFull ? 2 : 1;
    const describe: typeof volume.describe = async (inos) =>
      (await volume.describe(inos)).map((info, i) =>
        inos[i] === bad.ino && goodReads-- <= 0 ? errnoError(EIO) : info
      );
    const results: string[] = [], others = isFull ? "done" : "later";
    await stageFiles({ ...archive, volume: { ...volume, describe } }, [1], {
      wait: false,
      dryRun: false,
    }, ({ result }) => results.push(result));
    assert.deepEqual(results, ["failed", others, others]);
  });
}

async function releasedTree(paths: string[]) {
  const rig = await Rig.make(["a"], { packBytes: 8 << 20 });
  const files = paths.map((path) => rig.file(path, 100));
  await rig.release({ wait: true });
  return { rig, files, online: () => paths.filter((_, i) => !files[i].isOffline()) };
}

const tree = (top: string, length: number) =>
  Array.from({ length }, (_, i) => `${top}/${i >> 5}/${i >> 2}/${i}`);

Deno.test("a walk through a tree takes few requests, and fetches nothing beside it", async () => {
  const walked = tree("a", 1000),
    { rig, files, online } = await releasedTree([...walked, "b/1", "c"]);
  const steps: string[] = [], count = (what: RegExp) => steps.filter((s) => what.test(s)).length;
  rig.step = (what) => void steps.push(what);
  await rig.whileServing(async () => {
    for (const file of files.slice(0, 1000)) assert.equal(await readAll(rig, file), 0);
    await rig.sleep(5000);
  });
  assert.deepEqual(online(), walked);
  const counts = [/read packs/, /^describe/, /^stage/, /^sync/].map(count);
  const [requests, descriptions, staged, commits] = counts;
  // There are also 283 directories.
  assert.ok(requests < 40 && descriptions < 1800 && staged === 1000 && commits <= 1, `${counts}`);
});

Deno.test("a walk that is repeated right after a release is fetched ahead again", async () => {
  const { rig, files } = await releasedTree(tree("a", 400));
  await rig.whileServing(async () => {
    for (let walk = 0; walk < 2; walk++) {
      let waits = 0;
      for (const file of files) {
        waits += Number(file.isOffline());
        assert.equal(await readAll(rig, file), 0);
      }
      // At first, the second walk cannot be told from readers who lag behind the first.
      assert.ok(waits < 40 + 32 * walk, `${waits}`);
      assert.equal((await rig.release()).match(/done/g)?.length, 400);
    }
  });
});

Deno.test("a reader of one directory gets nothing from those below it", async () => {
  const { rig, files, online } = await releasedTree(["d/1", "d/2", "d/3/f", "d/4"]);
  await rig.whileServing(async () => {
    for (const file of files.slice(0, 2)) await readAll(rig, file);
    await rig.sleep(5000);
  });
  assert.deepEqual(online(), ["d/1", "d/2", "d/4"]);
});

Deno.test("nothing is fetched ahead from a directory that the user cannot enter", async () => {
  const paths = ["t/a/1", "t/a/2", "t/b/1", "t/closed/below/1", "t/d/1"];
  const { rig, files, online } = await releasedTree(paths), { disk } = rig;
  disk.edit(disk.lookup(disk.at("t/closed"))!).mode &= ~0o077;
  await rig.whileServing(async () => {
    for (const file of files.slice(0, 3)) await readAll(rig, file, { uid: 1000 });
    await rig.sleep(5000);
  });
  assert.deepEqual(online(), paths.toSpliced(3, 1));
});

Deno.test("a walk that takes files before directories, as rsync does, is followed too", async () => {
  const walk = (dir: string, depth: number): string[] => [
    ...["x", "y", "z"].map((name) => `${dir}/${name}`),
    ...depth === 0 ? [] : ["a", "b", "c", "d"].flatMap((name) => walk(`${dir}/${name}`, depth - 1)),
  ];
  const { rig, files } = await releasedTree(walk("t", 4).toReversed());
  let waits = 0;
  await rig.whileServing(async ({ done }) => {
    for (const file of files.toReversed()) {
      waits += Number(file.isOffline());
      assert.equal(await readAll(rig, file), 0);
    }
    assert.equal(done.staged.files, files.length);
  });
  assert.ok(waits < 30, `${waits}`);
});
