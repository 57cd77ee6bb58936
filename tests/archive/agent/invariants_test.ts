/** The invariants of the archive's cycle (docs/developers/architecture.md), each against what would break it. */

import assert from "node:assert/strict";
import { contentsOf } from "../../../archive/stored/pack/editions.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { runOnce } from "../../../archive/agent/run.ts";
import { releaseFiles, stageFiles } from "../../../archive/agent/commands.ts";
import { openArchive } from "../../../archive/stored/state/home.ts";
import { initArchive } from "../../../archive/stored/state/ownership.ts";
import { newestStamp } from "../../../archive/stored/state/stamp.ts";
import { onlineBlocks } from "../model/disk.ts";
import { KILLED, rule } from "../model/site.ts";
import { STEP_STRIDE, TRIED_STEPS } from "../../helpers/long.ts";
import { Rig } from "./rig.ts";

const LARGE = 5 << 20, ROOMY = { packBytes: 64 << 20 };

Deno.test("1: contents that are not committed go into no pack", async () => {
  const rig = await Rig.make(), f = rig.file("f");
  rig.before(/^committedSeq/, () => rig.disk.write(f.ino, 0, rig.bytes(9)), 2);
  assert.equal(await rig.copy(), "f later: it is being changed");
  assert.deepEqual(rig.places.a.packs(), []);
});

for (const size of [5000, LARGE]) {
  Deno.test(`1: a file of ${size} bytes that changes while it is read gets no stamp`, async () => {
    const rig = await Rig.make(["a"], ROOMY), f = rig.file("f", size), g = rig.file("g");
    rig.before(/^read/, () => rig.disk.write(f.ino, 0, rig.bytes(9)));
    assert.equal(await rig.copy(), "f later: it is being changed\ng done");
    assert.equal(newestStamp(rig.disk.get(f.ino).xattrs), null);
    await rig.release();
    await rig.stage();
    g.reads();
  });
}

Deno.test("2: no release without a stamp of the present version", async () => {
  const rig = await Rig.make(),
    f = rig.file("f"),
    change = () => rig.disk.write(f.ino, 0, rig.bytes(9));
  assert.equal(await rig.release(), "f later: it has no copy yet");
  await rig.once();
  change();
  assert.equal(await rig.release(), "f later: it has no copy yet");
  await rig.once();
  rig.before(/^release/, change);
  assert.equal(await rig.release(), "f later: it is being changed");
  assert.ok(!f.isOffline());
});

Deno.test("2: no release without every copy that the rule asks for now, and one at least", async () => {
  const rig = await Rig.make(["a", "b"], { rules: [rule("", ["a"])] });
  rig.file("f");
  await rig.once();
  rig.set({ rules: [rule("", [])] });
  assert.equal(await rig.release(), "f excluded: no rule asks for a copy");
  rig.set({ rules: [rule("", ["a", "b"])] });
  assert.equal(await rig.release(), "f later: it has no verified copy on b");
  assert.equal(await rig.release({ wait: true }), "f done");
});

Deno.test("2: no release when a copy has vanished, or its target was replaced", async () => {
  const rig = await Rig.make(["a", "b"]), { b } = rig.places;
  rig.file("f");
  await rig.once();
  b.objects.delete(b.packs()[0]);
  assert.equal(await rig.release(), "f later: its copy on b is bad");
  await rig.once();
  b.objects.clear();
  assert.match(await rig.release(), /later: target b: it has no label/);
  await assert.rejects(initArchive(rig.env()), /is it mounted\? .*--replace b/);
  assert.equal(b.objects.size, 0);
  await initArchive(rig.env(), ["b"]);
  assert.equal(await rig.release(), "f later: it has no verified copy on b");
  assert.equal(await rig.once(), "");
  assert.equal(await rig.release(), "f done");
});

for (
  const [fault, isCold] of [["drops"], ["cuts"], ["spoils"], ["timeout"], ["cuts", true]] as const
) {
  Deno.test(`3: a ${isCold ? "cold " : ""}target that ${fault} has no verified copy`, async () => {
    const rig = await Rig.make(), f = rig.file("f"), { a } = rig.places;
    a.isCold = isCold === true;
    rig.before(/store packs/, () => a.fault = fault);
    assert.match(await rig.once(), /^target a: /);
    assert.equal(f.stamp(), null);
    a.fault = null;
    assert.equal(await rig.once(), "");
    assert.notEqual(f.stamp(), null);
  });
}

Deno.test("3: a file is not stamped when an earlier piece was not stored", async () => {
  const rig = await Rig.make(), f = rig.file("f", LARGE), { a } = rig.places;
  let stores = 0;
  rig.step = (what) =>
    void (a.fault = /store packs/.test(what) && ++stores === 2 ? "full" : null, rig.now += 9000);
  assert.equal(await rig.copy(), "f later: target a: it is full");
  assert.equal(f.stamp(), null);
});

/** The last has a good chunk before the wrong one. Format 1 has no chunks. */
const WRONG_ENDS = [[5000, 2, 0], [500_000, 2, 0], [LARGE, 1, 0], [LARGE, 2, 1024]];

for (const [size, format, goodBlocks] of WRONG_ENDS) {
  const name = `4: of ${size} bytes in format ${format}, none beside a wrong last one is staged`;
  Deno.test(name, async () => {
    const rig = await Rig.make(["a"], ROOMY), f = rig.file("f", size), { a } = rig.places;
    await (await rig.archive()).home.set("format", format);
    await rig.release({ wait: true });
    const flip = () => a.spoil(a.packs()[0], f.stamp()!.pieces[0].at + size - 1);
    flip();
    assert.match(await rig.stage(), /^f failed: no good copy in pack/);
    assert.equal(onlineBlocks(rig.disk.get(f.ino)), goodBlocks);
    flip();
    assert.equal(await rig.stage(), "f done");
    f.reads();
  });
}

Deno.test("4: a map of holes that is plausible but wrong is noticed", async () => {
  const rig = await Rig.make(), f = rig.file("f", 0), { a } = rig.places;
  rig.disk.write(f.ino, 4096, rig.bytes(4096));
  rig.disk.truncate(f.ino, 20_000);
  await rig.release({ wait: true });
  a.objects.get(a.packs()[0])!.set(
    new TextEncoder().encode("2\n8192"),
    f.stamp()!.pieces[0].at - 512,
  );
  assert.match(await rig.stage(), /^f failed: .*map of holes/);
});

Deno.test("5: at no step of a new copy is a file without a whole stamp", async () => {
  const rig = await Rig.make(["a"], { packBytes: 16_384 }), f = rig.file("f", 50_000);
  await rig.once();
  rig.step = () => assert.notEqual(newestStamp(rig.disk.get(f.ino).xattrs), null);
  rig.disk.write(f.ino, 0, rig.bytes(9));
  await rig.once();
  assert.ok(!rig.disk.get(f.ino).xattrs.has("scoutfs.hide.archive.1"));
  // The same version once more. It keeps its pieces, whatever the size of packs is now.
  const old = f.stamp()!.pieces;
  for (const key of rig.places.a.packs()) rig.places.a.spoil(key);
  rig.set({ packBytes: 12_288 });
  await rig.verify();
  assert.deepEqual(f.stamp()!.pieces.map(contentsOf), old.map(contentsOf));
  assert.ok(f.stamp()!.pieces.every(({ pack }, i) => pack !== old[i].pack));
});

for (const size of [5000, LARGE + 1]) {
  Deno.test(`5: ${size} bytes that grew while offline are staged and copied again`, async () => {
    const rig = await Rig.make(["a"], ROOMY),
      f = rig.file("f", size),
      grown = new Uint8Array(size + 9000);
    await rig.release({ wait: true });
    await rig.once();
    rig.disk.growSilently(f.ino, 9000);
    assert.equal(await rig.once(), "");
    grown.set(f.data);
    f.reads(grown);
    assert.equal(f.stamp()?.size, grown.length);
  });
}

Deno.test("5: an old copy is not staged into a newer version that its owner released", async () => {
  const rig = await Rig.make(), f = rig.file("f");
  await rig.once();
  rig.disk.write(f.ino, 0, rig.bytes(9));
  await rig.env().volume.change([{ ino: f.ino, release: rig.disk.get(f.ino).dataVersion }]);
  assert.equal(await rig.stage(), "f failed: it is offline, and the archive has no copy of it");
  assert.match(await rig.once(), /files cannot be copied, such as f/);
});

for (const fault of ["away", "unmounted"] as const) {
  Deno.test(`6: a target that is ${fault} has lost nothing: the reader waits`, async () => {
    const rig = await Rig.make(), f = rig.file("f");
    await rig.release({ wait: true });
    rig.places.a.fault = fault;
    await rig.whileRunning(async (monitor) => {
      rig.disk.waiting.add(f.ino);
      await rig.sleep(20_000);
      assert.match(monitor.alerts.get("staging")!, /^f waits: target a/);
      assert.ok(rig.now - monitor.since.oldestWaiter! > 19_000);
      rig.places.a.fault = null;
      await rig.sleep(60_000);
      assert.deepEqual(
        [rig.disk.failed, monitor.failures.badCopy, [...monitor.alerts]],
        [[], 0, []],
      );
    });
    f.reads();
  });
}

Deno.test("6: a target that is unmounted for one request has lost nothing", async () => {
  for (const command of ["release", "verify", "stage"] as const) {
    const rig = await Rig.make(), f = rig.file("f"), { a } = rig.places;
    await (command === "stage" ? rig.release({ wait: true }) : rig.copy());
    let times = 0;
    rig.step = (what) => {
      a.fault = /^a: (read|size) packs/.test(what) && times++ === 0 ? "unmounted" : null;
    };
    await rig[command]();
    assert.ok(times > 0, command);
    assert.deepEqual(rig.log.filter((line) => line.includes("bad copy")), [], command);
    await rig.stage();
    f.reads();
  }
});

Deno.test("6: a bad copy is passed over, reported, and repaired under another key", async () => {
  const rig = await Rig.make(["a", "b"]), f = rig.file("f"), { a, b } = rig.places;
  await rig.release({ wait: true });
  const [key] = a.packs();
  a.spoil(key, f.stamp()!.pieces[0].at);
  assert.equal(await rig.stage(), "f done");
  f.reads();
  assert.match(rig.log.join(), /target a: bad copy packs/);
  assert.equal(await rig.verify(true), "a bad, b good");
  assert.equal(await rig.verify(), "a repaired, b good");
  assert.deepEqual(a.objects.get(key.replace(".tar", ".1.tar")), b.objects.get(key));
});

Deno.test("7: a snapshot of the volume neither stores packs nor releases", async () => {
  const rig = await Rig.make();
  rig.file("f");
  await rig.once();
  const snapshot = rig.disk.snapshot();
  rig.file("g");
  await rig.once();
  const before = rig.places.a.objects.size;
  rig.disk = snapshot;
  rig.file("h");
  assert.match(await rig.once(), /snapshot/);
  assert.doesNotMatch(await rig.release(), /done/);
  assert.equal(rig.places.a.objects.size, before);
});

for (const what of ["agent", "mount"]) {
  Deno.test(`a crash of the ${what} at ${TRIED_STEPS} of the cycle loses nothing`, async () => {
    for (let crashAt = 0, steps = 1; crashAt < steps; crashAt += STEP_STRIDE) {
      const rig = await Rig.make(["a"], { packBytes: 16_384 });
      const files = [rig.file("d/small"), rig.file("large", 20_000)],
        now = { wait: false, dryRun: false };
      rig.disk.commit();
      steps = 0;
      const env = rig.env({
        step: (): void => {
          if (steps++ === crashAt) return what === "agent" ? env.kill() : rig.disk.crash();
          if (rig.random.oneIn(4)) rig.disk.commit();
        },
      });
      try {
        const archive = await openArchive(env);
        await runOnce(archive);
        for (const command of [releaseFiles, stageFiles]) {
          await command(archive, [1], now, () => {});
        }
      } catch (e) {
        if (e !== KILLED && !(e instanceof FsError)) throw e;
        steps = Infinity;
      }
      assert.equal(await rig.once(), "", `step ${crashAt}`);
      assert.doesNotMatch(await rig.release() + await rig.stage(), /:/, `step ${crashAt}`);
      for (const file of files) file.reads();
    }
  });
}

Deno.test("2: no stamp when an earlier pack of the file failed while its last was filled", async () => {
  const rig = await Rig.make(["a"], { packBytes: 16_384 }), f = rig.file("f", 20_000);
  const lastIsRead = Promise.withResolvers<void>();
  let reads = 0, stores = 0;
  rig.step = async (what) => {
    if (what === "read" && ++reads === 2) lastIsRead.resolve();
    // The pause after a failure is over at once.
    rig.now += 60_000;
    if (!/^a: store packs/.test(what)) return;
    await lastIsRead.promise;
    rig.places.a.fault = ++stores === 1 ? "full" : null;
  };
  assert.match(await rig.copy(), /^f later: .*it is full/);
  assert.equal(f.stamp(), null);
});

Deno.test("5: a copier that stood still until its pack may be reclaimed stamps nothing", async () => {
  const rig = await Rig.make(), f = rig.file("f"), day = 86_400_000;
  rig.set({ catalog: { ...rig.policy.catalog, keepMs: 30 * day } });
  rig.before(/^a: store packs/, () => rig.now += 38 * day);
  assert.match(await rig.once(), /begun too long ago/);
  assert.equal(f.stamp(), null);
  rig.before(/^a: store packs/, () => rig.now += 36 * day);
  assert.equal(await rig.once(), "");
  assert.notEqual(f.stamp(), null);
});

Deno.test("5: nor a file whose first piece is in such a pack, and its last in a new one", async () => {
  const rig = await Rig.make(), f = rig.file("f", LARGE), day = 86_400_000;
  rig.set({ catalog: { ...rig.policy.catalog, keepMs: 30 * day } });
  rig.before(/^a: store packs/, () => rig.now += 20 * day);
  const first = rig.step;
  rig.before(/^a: store packs/, () => rig.now += 20 * day, 3);
  const third = rig.step;
  rig.step = async (what) => void await Promise.all([first(what), third(what)]);
  assert.match(await rig.once(), /begun too long ago/);
  assert.equal(f.stamp(), null);
  assert.equal(await rig.once(), "");
  assert.notEqual(f.stamp(), null);
});
