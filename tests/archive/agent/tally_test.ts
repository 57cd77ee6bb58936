/** `status` and verifying go by the tallies of records: at a cost that does not grow, and never wrongly. */

import assert from "node:assert/strict";
import { archiveStatus } from "../../../archive/service/status/status.ts";
import { verdictOf } from "../../../archive/service/status/verdict.ts";
import { Monitor } from "../../../archive/base/monitor.ts";
import { agentOf } from "../../../archive/agent.ts";
import { DAY_MS } from "../../../archive/base/policy/units.ts";
import { followChanges } from "../../../archive/upkeep/verify/following.ts";
import { verifyDue } from "../../../archive/upkeep/verify/scrub.ts";
import { type Archive, PREFIX } from "../../../archive/stored/state/home.ts";
import { PackRecords } from "../../../archive/stored/state/pack_records.ts";
import { isArchiveXattr } from "../../../archive/stored/state/stamp.ts";
import { metricsText } from "../../../archive/host/daemons/metrics.ts";
import { SeededRandom } from "../../helpers/sim_reactor.ts";
import type { ModelDisk } from "../model/disk.ts";
import { PackInventory } from "../../../archive/stored/copies/inventory.ts";
import { Rig } from "./rig.ts";

const statusOf = async (rig: Rig) => archiveStatus(await rig.archive());
const follow = async (rig: Rig) => {
  rig.disk.commit();
  await followChanges(await rig.archive());
};
const recordsOf = async (rig: Rig) => new PackRecords(await rig.archive());
const nodeOf = (disk: ModelDisk, path: string) => disk.lookup(disk.at(path))!;

async function stepsOf(rig: Rig, work: () => Promise<unknown>): Promise<number> {
  let count = 0;
  rig.step = () => void count++;
  await work();
  rig.step = () => {};
  return count;
}

/** Records of packs that no file names and no target has, read a second after each other. */
async function addRecords(rig: Rig, count: number): Promise<void> {
  const archive = await rig.archive(), records = new PackRecords(archive);
  const targets = [...archive.targets.keys()];
  for (let i = 0; i < count; i++) {
    const id = rig.random.u64().toString(16).padStart(16, "0");
    const record = await records.add({ id, size: 1000, seal: "", targets });
    for (const name of targets) {
      const copy = { key: id, state: "verified", at: rig.now += 1000 } as const;
      await records.setCopy(record, (await archive.home.get(`target.${name}`))!, copy);
    }
    await records.setComplete(record);
  }
}

/** As an agent of an older version leaves it, which has moved it past all changes. */
async function moveCursorAsOlderAgent(rig: Rig): Promise<void> {
  rig.disk.commit();
  const next = { seq: rig.disk.seq, ino: 0 };
  await (await rig.archive()).home.set("offline.cursor", { next, hasOffline: true });
}

/** A site with one offline file `f`. */
async function released(names = ["a"]) {
  const rig = await Rig.make(names), file = rig.file("f");
  await rig.release({ wait: true });
  await rig.once();
  const { pack } = file.stamp()!.pieces[0];
  return { rig, pack, path: `.archive/packs/${pack.slice(0, 2)}/${pack}` };
}

Deno.test("status, verifying and following take as many steps among many packs as among few", async () => {
  const steps = [];
  for (const packs of [3, 300]) {
    const { rig } = await released(["a", "b"]);
    const scrub = async () => {
      const archive = await rig.archive();
      await verifyDue(agentOf(archive));
      return archive.monitor.done.verified.files;
    };
    await scrub();
    rig.now += 50 * DAY_MS;
    await addRecords(rig, packs);
    await rig.once();
    const status = await stepsOf(rig, async () => {
      assert.deepEqual((await statusOf(rig)).media.map((m) => m.packs), [packs + 1, packs + 1]);
    });
    // The audits are not what is counted.
    rig.now += 40 * DAY_MS;
    const { home } = await rig.archive();
    await home.set("verify.catalog", rig.now);
    await home.set("tally.audit", { next: 0, at: rig.now, tookMs: 0 });
    const due = await stepsOf(rig, async () => assert.equal(await scrub(), 2));
    const nothingDue = await stepsOf(rig, async () => assert.equal(await scrub(), 0));
    const records = await recordsOf(rig);
    await records.remove((await Array.fromAsync(records.all())).find(({ seal }) => seal === "")!);
    steps.push({ status, due, nothingDue, removal: await stepsOf(rig, () => follow(rig)) });
  }
  assert.deepEqual(steps[1], steps[0]);
});

Deno.test("an idle pass changes no record, and the tally is the archive's own", async () => {
  const { rig, path } = await released(), ino = nodeOf(rig.disk, path);
  const { metaSeq, xattrs } = rig.disk.get(ino), objects = rig.places.a.objects.size;
  await rig.once();
  assert.deepEqual([rig.disk.get(ino).metaSeq, rig.places.a.objects.size], [metaSeq, objects]);
  assert.ok([...xattrs.keys()].some((name) => name.includes(".totl.")));
  assert.deepEqual([...xattrs.keys()].filter((name) => !isArchiveXattr(name)), []);
});

Deno.test("status gives what all records give, whatever was changed and tallied", async () => {
  for (let seed = 1; seed <= 2; seed++) {
    const { rig } = await released(["a", "b"]), random = new SeededRandom(seed);
    const pick = <T>(all: readonly T[]): T => all[random.u32() % all.length];
    const someRecord = async () => pick(await Array.fromAsync((await recordsOf(rig)).all()));
    const acts = [
      () => follow(rig),
      () => follow(rig),
      () => addRecords(rig, 2),
      async () => {
        rig.file(`f${rig.now += 1000}`, 10);
        await rig.release({ wait: true });
        rig.now += 1000;
      },
      async () => (await recordsOf(rig)).remove(await someRecord()),
      ...(["bad", "bad", "verified"] as const).map((state) => async () => {
        const record = await someRecord(), [id, copy] = pick([...record.copies]);
        await (await recordsOf(rig)).setCopy(record, id, { ...copy, state, at: rig.now += 1000 });
      }),
      async () => {
        // A keeper that is killed at some step.
        const killed = new Error("killed");
        rig.before(/^(set|remove) /, () => Promise.reject(killed), 1 + random.u32() % 8);
        await follow(rig).catch((e) => assert.equal(e, killed));
        rig.step = () => {};
      },
      () => moveCursorAsOlderAgent(rig),
    ];
    await addRecords(rig, 12);
    for (let i = 0; i < 40; i++) {
      await pick(acts)();
      const summary = async () => {
        const { media, endangered, offline } = await statusOf(rig);
        return [media, endangered.files, offline.withoutCopy];
      };
      const told = await summary(), { disk } = rig;
      rig.disk = disk.snapshot();
      rig.disk.edit(nodeOf(disk, ".archive/state")).xattrs.delete(`${PREFIX}offline.cursor`);
      assert.deepEqual(told, await summary(), `seed ${seed}, step ${i}`);
      rig.disk = disk;
    }
  }
});

const LOSSES: Record<string, (disk: ModelDisk, path: string) => void> = {
  "it is unlinked": (disk, path) => {
    disk.edit(nodeOf(disk, path)).retention = false;
    disk.remove(disk.at(path));
  },
  "its facts are removed": (disk, path) => {
    disk.edit(nodeOf(disk, path)).xattrs.delete(`${PREFIX}pack`);
  },
  "it is moved": (disk, path) => {
    disk.edit(nodeOf(disk, path)).retention = false;
    disk.rename(disk.at(path), disk.at("lost+found/record"));
  },
  "its folder is renamed": (disk) => disk.rename(disk.at(".archive/packs"), disk.at(".archive/p")),
};

for (const [how, lose] of Object.entries(LOSSES)) {
  Deno.test(`a lost record shows before and after the keeper has looked: ${how}`, async () => {
    const { rig, path } = await released();
    lose(rig.disk, path);
    for (let looks = 0; looks < 3; looks++) {
      assert.deepEqual((await statusOf(rig)).offline.named, ["f"], `after ${looks} looks`);
      await follow(rig);
    }
    await rig.verify();
    await rig.once();
    assert.deepEqual((await statusOf(rig)).offline.named, []);
    assert.ok(
      !Object.values((await (await rig.archive()).home.get("tally.folders"))!).includes(null),
    );
  });
}

Deno.test("the audit finds damage that has changed no inode, within audit.every", async () => {
  const { rig, path, pack } = await released(), { everyMs } = rig.policy.audit;
  await addRecords(rig, 1);
  await follow(rig);
  rig.disk.damage(nodeOf(rig.disk, path)).xattrs.delete(`${PREFIX}pack`);
  for (let folder = 0; folder <= parseInt(pack.slice(0, 2), 16); folder++) {
    rig.now += everyMs / 256;
    await follow(rig);
  }
  assert.deepEqual((await statusOf(rig)).offline.named, ["f"]);
});

Deno.test("a target that is taken out of the configuration takes its copies along", async () => {
  const { rig } = await released();
  const archive = await rig.archive();
  const { offline } = await archiveStatus({ ...archive, targets: new Map() });
  assert.deepEqual(offline.named, ["f"]);
});

Deno.test("packs that move to another cartridge are counted there", async () => {
  const rig = await Rig.make(), moved = new Set<string>();
  await addRecords(rig, 5);
  const records = await Array.fromAsync((await recordsOf(rig)).all());
  const keys = records.sort((a, b) => a.ino - b.ino).map(({ id }) => id);
  const media = {
    mediumOf: (key: string) => Promise.resolve(moved.has(key) ? "T2" : "T1"),
    drain: () => assert.fail(),
  };
  const onTape = async (): Promise<Archive> => {
    const archive = await rig.archive();
    return { ...archive, targets: new Map([["a", { ...archive.targets.get("a")!, media }]]) };
  };
  const rows = async (archive: Archive) =>
    (await archiveStatus(archive)).media.map(({ barcode, packs }) => `${barcode} ${packs}`).join();
  // First a host without the tapes is the keeper.
  await follow(rig);
  for (const [count, expected] of [[0, "T1 5"], [2, "T1 3,T2 2"], [5, "T2 5"]] as const) {
    for (const key of keys.slice(0, count)) moved.add(key);
    assert.equal(await rows(await onTape()), expected);
    await followChanges(await onTape(), { isThorough: true });
    await follow(rig);
    assert.equal(await rows(await onTape()), expected);
    assert.equal(await rows(await rig.archive()), "null 5");
    const tallied = [...rig.disk.get(records[0].ino).xattrs.keys()].join();
    assert.match(tallied, count === 0 ? /\.T1\./ : /\.T2\./);
  }
});

Deno.test("status says how long a round of verifying takes, and warns when that is too long", async () => {
  const rig = await Rig.make(["a", "b"]);
  await rig.once();
  await addRecords(rig, 3);
  const roundAt = async (bytesPerSecond: number) => {
    rig.set({ verify: { everyMs: 60_000, bytesPerSecond } });
    const status = await statusOf(rig), { ms, isTooSlow } = status.verifyRound;
    return [ms, isTooSlow, verdictOf(status).level];
  };
  assert.deepEqual(await roundAt(100), [60_000, false, "ok"]);
  assert.deepEqual(await roundAt(50), [120_000, true, "warning"]);
  assert.deepEqual(await roundAt(0), [null, false, "ok"]);
  rig.places.b.isCold = true;
  assert.deepEqual(await roundAt(50), [60_000, false, "ok"]);
  const monitor = Object.assign(new Monitor(() => {}), { verifyRoundMs: 120_000 });
  const state = { monitor, isKeeper: true, verdict: null };
  const metrics = await metricsText({ mount: "/m", policy: rig.policy }, state);
  assert.match(metrics, /^scoutfs_archive_verify_round_seconds\S* 120$/m);
});

Deno.test("the inventory holds a part of the records at a time, and misses none", async () => {
  const rig = await Rig.make(), sizes = new Map<unknown, number>();
  await addRecords(rig, 2100);
  using inventory = new PackInventory(agentOf(await rig.archive()));
  await inventory.take(["a"]);
  for await (const editions of inventory.editions()) {
    sizes.set(inventory.copies, (sizes.get(inventory.copies) ?? 0) + editions.length);
  }
  assert.deepEqual([...sizes.values()], [2048, 52]);
});

Deno.test("by default, verifying keeps up with directories, whatever a bucket holds up", async () => {
  const rig = await Rig.make(["dir", "bucket"]), everyMs = 3_600_000, reads = new Set<string>();
  for (let i = 0; i < 5; i++) await (rig.file(`${i}`, 100_000), rig.once());
  rig.set({ verify: { everyMs, bytesPerSecond: 1, selfPaced: new Set(["dir"]) } });
  rig.now += everyMs;
  await rig.whileRunning(
    () => rig.sleep(0.6 * everyMs),
    (what) => void (/: read packs/.test(what) && reads.add(what)),
  );
  const countOn = (name: string) => [...reads].filter((what) => what.startsWith(name)).length;
  assert.deepEqual([countOn("dir"), countOn("bucket")], [5, 1]);
  const isTooSlow = async () => (await statusOf(rig)).verifyRound.isTooSlow;
  assert.ok(await isTooSlow());
  rig.places.bucket.isCold = true;
  assert.ok(!await isTooSlow());
});

Deno.test("status warns while copies are overdue, however high the rate", async () => {
  const rig = await Rig.make(["a"]), { everyMs } = rig.policy.verify;
  const isBehind = async () =>
    verdictOf(await statusOf(rig)).reasons.some(({ id }) => id === "verifying_behind");
  rig.file("f");
  await rig.once();
  rig.now += 1.9 * everyMs;
  assert.ok(!await isBehind());
  rig.now += 0.2 * everyMs;
  assert.ok(await isBehind());
  await rig.verify();
  assert.ok(!await isBehind());
});
