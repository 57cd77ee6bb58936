/** Large pieces are packed side by side, and into drafts where targets take them. */

import assert from "node:assert/strict";
import { EIO } from "../../../../format/errno.ts";
import { FsError } from "../../../../fs/io/errors.ts";
import { copyFiles } from "../../../../archive/agent/commands.ts";
import type { ArchiveEnv } from "../../../../archive/base/env.ts";
import { SpoolError } from "../../../../archive/base/errors.ts";
import { packOfKey } from "../../../../archive/stored/pack/manifest.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import { currentStamp, stampedPieces } from "../../../../archive/stored/state/stamp.ts";
import { BLOCK } from "../../model/disk.ts";
import { rule } from "../../model/site.ts";
import type { Step } from "../../model/volume.ts";
import { before, Yard } from "../../upkeep/reclaim/yard.ts";
import { piecesIn } from "../../sim/audit.ts";

const PACK = 16 * BLOCK;
const numbered = (name: string, bytes: number) =>
  Array.from({ length: bytes / 8 }, (_, i) => name + `${i}`.padStart(7)).join("");
const TEXTS = {
  a: numbered("a", 5 * PACK),
  b: "small",
  c: numbered("c", PACK * 3 / 4),
  d: numbered("d", 2 * PACK + 80),
};

async function begin({ atOnce = 3, drafts = ["a"], names = ["a"] } = {}) {
  const y = await Yard.begin(names);
  y.set({ chunkBytes: 2 * BLOCK, packBytes: PACK });
  y.hashers = { ...y.hashers, atOnce };
  for (const name of drafts) y.places[name].takesDrafts = true;
  for (const [name, text] of Object.entries(TEXTS)) y.put(name, text);
  // With a hole at its end it is not read whole, as small files are.
  y.disk.truncate(y.disk.tree().get("c")!.ino, PACK);
  return y;
}
const CONTENTS = { ...TEXTS, c: TEXTS.c.padEnd(PACK, "\0") };

/** Returns the files that got no copy. */
async function copy(env: ArchiveEnv): Promise<string[]> {
  const left = new Set<string>();
  await copyFiles(await openArchive(env), [1], { wait: false, dryRun: false }, (outcome) => {
    if (outcome.reason !== null) left.add(outcome.path);
  });
  return [...left];
}

/** Reads take a random time, so that later pieces overtake earlier ones. */
function slowReads(y: Yard, then: Step = () => {}) {
  const reads = { now: 0, most: 0 };
  const step: Step = async (what) => {
    if (what === "read") {
      reads.most = Math.max(reads.most, ++reads.now);
      await y.sleep(1 + y.random.below(100));
      reads.now--;
    }
    await then(what);
  };
  return { env: y.env({ step }), reads };
}

/** Counts the bytes in the spool. Its write number `failing` fails. */
function watchSpool({ spool }: ArchiveEnv, failing = 0) {
  const { create } = spool, bytes = { now: 0, most: 0 };
  spool.create = () => {
    const file = create();
    let size = 0;
    return {
      ...file,
      write(data, offset) {
        if (--failing === 0) return Promise.reject(new SpoolError(EIO, "the spool fails"));
        const more = Math.max(0, offset + data.length - size);
        size += more;
        bytes.most = Math.max(bytes.most, bytes.now += more);
        return file.write(data, offset);
      },
      [Symbol.dispose]: () => void (bytes.now -= size),
    };
  };
  return bytes;
}

async function assertAllGetCopies(y: Yard): Promise<void> {
  for (const { drafts } of Object.values(y.places)) assert.equal(drafts.size, 0);
  assert.deepEqual(await copy(y.env()), []);
  assert.deepEqual(await y.textsInPacks(), CONTENTS);
}

Deno.test("up to four pieces are read at once, and reach the target in the order of their files", async () => {
  for (const [atOnce, most] of [[1, 1], [3, 3], [8, 4]]) {
    const y = await begin({ atOnce }), { env, reads } = slowReads(y), { a } = y.places;
    assert.deepEqual([await copy(env), reads.most], [[], most]);
    const stored = a.packs().flatMap((key) => piecesIn(a.objects.get(key)!, packOfKey(key)!));
    const order = stored.map(({ path, piece }) => `${path}${piece.offset / PACK}`);
    assert.equal(order.join(" "), "a0 a1 a2 a3 a4 b0 c0 d0 d1 d2");
    await assertAllGetCopies(y);
  }
});

Deno.test("the next file is begun while the last piece of a file is read", async () => {
  const y = await begin(), { env, reads } = slowReads(y);
  y.set({ packBytes: 8 * PACK });
  y.remove("b", "c", "d");
  y.put("e", TEXTS.a);
  assert.deepEqual([await copy({ ...env, policy: y.policy }), reads.most], [[], 2]);
});

Deno.test("a piece that cannot be read fails its own file, which keeps only the pieces before it", async () => {
  const failed = new Set<string>();
  for (let nth = 1; nth <= 9; nth++) {
    const y = await begin(), fail = () => Promise.reject(new FsError(EIO, "a bad sector"));
    const left = await copy(slowReads(y, before(/^read$/, fail, nth)).env);
    assert.equal(left.length, 1);
    failed.add(left[0]);
    const node = y.disk.tree().get(left[0])!;
    assert.equal(currentStamp(node), null);
    const kept = stampedPieces(node.xattrs).map(({ piece }) => piece.offset / PACK).sort();
    assert.deepEqual(kept, [...kept.keys()]);
    await assertAllGetCopies(y);
  }
  assert.deepEqual([...failed].sort(), ["a", "c", "d"]);
});

Deno.test("a copy that is stopped at any step leaves no draft and no read under way", async () => {
  for (let nth = 1, wasStopped = true; wasStopped; nth += 13) {
    const y = await begin(), { env, reads } = slowReads(y, before(/./, () => env.kill(), nth));
    await copy(env).catch((e) => assert.equal(e, env.signal.reason));
    wasStopped = env.signal.aborted;
    assert.equal(reads.now, 0);
    await assertAllGetCopies(y);
  }
});

Deno.test("pieces that are read side by side share copy_rate", async () => {
  const y = await begin(), began = y.now;
  y.set({ copyRate: PACK / 10 });
  await copy(y.env());
  assert.equal(Math.floor((y.now - began) / 10_000), 7, "for 7.75 packs, in virtual time");
});

Deno.test("a long copy does not keep the pack of another rule open", async () => {
  const y = await begin({ names: ["a", "b"] });
  y.set({ rules: [rule("0", ["b"]), rule("", ["a"])], copyRate: PACK / 3600 });
  y.put("0", "small");
  let storedBefore = Infinity;
  const step = before(/^b: store packs/, () => storedBefore = y.keys("packs/").length);
  await copy(y.env({ step }));
  assert.ok(storedBefore < 5, `it waited for ${storedBefore} packs`);
});

Deno.test("a draft asks for the room of all packs that can be under way", async () => {
  const y = await begin(), env = y.env(), asked: number[] = [];
  env.targets.get("a")!.beginDraft = (bytes) => (asked.push(bytes), Promise.resolve(null));
  assert.deepEqual([await copy(env), asked[0]], [[], 4 * PACK]);
});

Deno.test("only a target without drafts needs the spool", async () => {
  for (const drafts of [["a", "b"], ["a"]]) {
    const y = await begin({ names: ["a", "b"], drafts }), env = y.env(), bytes = watchSpool(env);
    assert.deepEqual([await copy(env), bytes.most > 0], [[], drafts.length === 1]);
    for (const name of ["a", "b"]) assert.deepEqual(await y.textsInPacks([name]), CONTENTS);
  }
});

Deno.test("fewer pieces are read at once if half of the spool does not hold them", async () => {
  const y = await begin({ drafts: [], atOnce: 4 });
  y.set({ packBytes: 1 << 20, chunkBytes: 1 << 18 });
  y.spoolBytes = 5 << 20;
  y.disk.put("0", y.bytes(6 << 20));
  const { env, reads } = slowReads(y, (what) => /store/.test(what) ? y.sleep(500) : undefined);
  const bytes = watchSpool(env);
  assert.deepEqual([await copy(env), reads.most], [[], 2]);
  assert.ok(bytes.most <= y.spoolBytes / 2, `${bytes.most} bytes`);
});

Deno.test("a spool that fails under a large piece ends the pass, and no target is blamed", async () => {
  for (let failing = 1; failing <= 8; failing++) {
    const y = await begin({ names: ["a", "b"] });
    y.set({ packBytes: 1 << 20, chunkBytes: 1 << 18 });
    y.disk.put("0", y.bytes(3 << 20));
    const { env } = slowReads(y);
    watchSpool(env, failing);
    await assert.rejects(copy(env), /the spool fails/);
    assert.deepEqual([[...env.monitor.alerts], y.places.a.drafts.size], [[], 0]);
  }
});

Deno.test("a target that fills up under a draft does not keep the other from its copies", async () => {
  const y = await begin({ names: ["a", "b"], drafts: ["a", "b"] });
  const { env } = slowReads(y, before(/^read$/, () => y.places.a.fault = "full"));
  await copy(env);
  assert.deepEqual([y.keys("packs/"), y.places.a.drafts.size], [[], 0]);
  assert.ok(env.monitor.alerts.has("target a"));
  assert.deepEqual(await y.textsInPacks(["b"]), CONTENTS);
});
