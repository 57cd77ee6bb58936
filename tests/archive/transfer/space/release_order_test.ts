/** Releasing weighs the size of a file as well as its last use. */

import assert from "node:assert/strict";
import { agentOf } from "../../../../archive/agent.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { FOREVER, RELEASABLE } from "../../../../archive/stored/state/queues.ts";
import { releaseOldest, releaseSoon } from "../../../../archive/transfer/space/release_queue.ts";
import { FsError } from "../../../../fs/io/errors.ts";
import { Rig } from "../../agent/rig.ts";

const MIB = 1 << 20;

/** Copies files that have these sizes and were last used so many days ago. */
async function aged(all: Record<string, readonly [size: number, days: number]>) {
  const rig = await Rig.make(["a"], { packBytes: 16 * MIB });
  const files = new Map(
    Object.entries(all).map(([name, [size, days]]) => {
      const file = rig.file(name, size);
      rig.disk.edit(file.ino).atime = {
        sec: Math.floor((rig.now - days * DAY_MS) / 1000),
        nsec: 0,
      };
      return [name, file];
    }),
  );
  await rig.copy();
  /** Frees `bytes`, and returns the files that have gone offline for it. */
  const free = async (bytes: number) => {
    const online = [...files].filter(([, file]) => !file.isOffline());
    await releaseOldest(agentOf(await rig.archive()), bytes, FOREVER);
    return online.filter(([, file]) => file.isOffline()).map(([name]) => name).join();
  };
  return { rig, files, free };
}

Deno.test("small files go when they are much older, or when the large ones do not free enough", async () => {
  const { free } = await aged({
    ancient: [18, 55],
    older: [18, 45],
    newest: [18, 0],
    run1: [MIB, 10],
    run2: [2 * MIB, 9],
    run3: [MIB, 8],
  });
  assert.equal(await free(1), "ancient");
  assert.equal(await free(1), "run1");
  assert.equal(await free(3 * MIB + 1), "older,run2,run3");
  assert.equal(await free(1), "newest");
});

Deno.test("small files that were staged, or queued by version 0.5, wait for the large ones", async () => {
  const { rig, files, free } = await aged({ staged: [18, 2], queued: [18, 2], run: [MIB, 1] });
  const [staged, queued] = [files.get("staged")!.ino, files.get("queued")!.ino];
  await rig.release({}, [staged]);
  await rig.stage();
  await (await rig.archive()).volume.change([{
    ino: queued,
    set: [RELEASABLE.entry(rig.now - 2 * DAY_MS)],
    remove: RELEASABLE.entriesOf(rig.disk.get(queued)),
  }]);
  rig.now += DAY_MS / 2;
  rig.disk.edit(files.get("run")!.ino).atime = rig.disk.time;
  assert.equal(await free(1), "run");
  assert.equal(await free(1), "queued");
  assert.equal(await free(1), "staged");
});

Deno.test("a small file that has grown counts as large", async () => {
  const { rig, files, free } = await aged({ note: [18, 5], log: [18, 4], run: [MIB, 3] });
  const { ino } = files.get("log")!;
  rig.disk.write(ino, 18, rig.bytes(MIB));
  await rig.copy();
  assert.equal(RELEASABLE.entriesOf(rig.disk.get(ino)).length, 1);
  assert.equal(await free(1), "log");
});

Deno.test("releasing a large file reads none of the small files that it passes over", async () => {
  const small = Array.from({ length: 300 }, (_, i) => [`${i}`, [18, 5]] as const);
  const { rig, free } = await aged({ ...Object.fromEntries(small), run: [MIB, 1] });
  const archive = await rig.archive(), { describe } = archive.volume, seen = new Set<number>();
  archive.volume.describe = (inos) => (inos.forEach((ino) => seen.add(ino)), describe(inos));
  assert.equal(await releaseOldest(agentOf(archive), 1, FOREVER), MIB);
  assert.ok(seen.size < 10, `${seen.size} inodes`);
  assert.equal(await free(1), "0");
});

/** Makes room for a reader, with the files `huge…` passing for 4 GiB each. Returns the inodes read. */
async function makeRoom({ rig, files }: Awaited<ReturnType<typeof aged>>): Promise<number> {
  const archive = await rig.archive(), { describe } = archive.volume, seen = new Set<number>();
  const huge = new Set([...files].flatMap(([name, { ino }]) => name.startsWith("huge") ? ino : []));
  archive.volume.describe = async (inos) =>
    (await describe(inos)).map((info) => {
      if (info instanceof FsError || !huge.has(info.ino)) return info;
      seen.add(info.ino);
      return { ...info, onlineBlocks: info.onlineBlocks && 1 << 20 };
    });
  await releaseSoon(agentOf(archive), 1);
  return seen.size;
}

Deno.test("a reader waits for no huge file to be read again, but evicts no other reader's file", async () => {
  const scene = await aged({ huge: [18, 9], run: [MIB, 5], staged: [MIB, 1] });
  const { rig, files } = scene;
  const offline = () => [...files].flatMap(([name, file]) => file.isOffline() ? name : []).join();
  rig.now += 2 * DAY_MS;
  await rig.release({}, [files.get("staged")!.ino]);
  await rig.stage();
  await makeRoom(scene);
  assert.equal(offline(), "run");
  await makeRoom(scene);
  assert.equal(offline(), "huge,run");
});

Deno.test("a reader's search for a file that is quick to release ends early", async () => {
  const scene = await aged(
    Object.fromEntries(Array.from({ length: 500 }, (_, i) => [`huge${i}`, [18, 5] as const])),
  );
  scene.rig.now += 2 * DAY_MS;
  scene.rig.batch = 64;
  assert.ok(await makeRoom(scene) <= 200);
  assert.ok(scene.files.get("huge0")!.isOffline());
});
