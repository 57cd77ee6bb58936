/** `lock_for` on a small server whose time is the model's, so that months pass. */

import assert from "node:assert/strict";
import { ANY_OBJECT } from "../../../../archive/base/json.ts";
import { type RemovableTarget, sourceOf } from "../../../../archive/base/target.ts";
import { encodeDocument, readDocument } from "../../../../archive/stored/catalog/objects.ts";
import { packKey } from "../../../../archive/stored/pack/manifest.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { drain } from "../../../../archive/upkeep/reclaim/drain.ts";
import { extendLocksIfDue } from "../../../../archive/upkeep/reclaim/locks.ts";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import { LockingS3 } from "../../../helpers/locking_s3.ts";
import { BOTH } from "./encoding/fixtures.ts";
import { textsOf } from "../../upkeep/reclaim/yard.ts";
import { LockedYard, lockTrial } from "./lock_trial.ts";
import { assertReads, SMALL } from "./suite.ts";

const LOCK_MS = 9 * DAY_MS;

function lockTest(
  name: string,
  fn: (y: LockedYard, s3: LockingS3) => Promise<void>,
  names = ["a"],
) {
  Deno.test(`locks: ${name}`, async () => {
    using y = new LockedYard({}, names);
    await using s3 = new LockingS3(() => y.now);
    y.settings = {
      s3: `${s3.endpoint}/vault`,
      credentials_command: "echo ID:SECRET",
      lock_for: "9d",
    };
    const { catalog, reclaim } = y.policy;
    y.set({ catalog: { ...catalog, keepMs: DAY_MS }, reclaim: { ...reclaim, graceMs: DAY_MS } });
    await fn(y, s3);
  });
}

const keysOn = (s3: LockingS3, prefix = "") =>
  [...s3.versions.keys()].filter((key) => key.startsWith(prefix) && !key.includes("probe")).sort();

/** The agent's work of three days. */
async function threeDays(y: LockedYard): Promise<void> {
  y.now += 3 * DAY_MS;
  y.put("log", `${y.now}`);
  await y.run();
  await y.reclaim();
  assert.equal(y.alerts, "");
}

lockTest("every key is deleted and overwritten, and a restore gives every file", (y, s3) => {
  s3.pageVersions = 5;
  return lockTrial(y);
});

lockTest("the same on a bucket that is encrypted and compressed", (y) => {
  y.settings = { ...y.settings, ...BOTH };
  return lockTrial(y);
});

lockTest("a bucket that does not lock is refused", async (y, s3) => {
  s3.hasObjectLock = false;
  await assert.rejects(
    initArchive(y.env()),
    /bucket vault has no Object Lock; .*leave lock_for out/,
  );
  assert.equal(s3.versions.size, 0);
  [s3.hasObjectLock, s3.honoursLocks] = [true, false];
  await assert.rejects(initArchive(y.env()), /has deleted a locked object/);
  s3.honoursLocks = true;
  s3.refuses = ({ query }) => query.has("retention");
  await assert.rejects(initArchive(y.env()), /the keys need s3:PutObjectRetention/);
});

lockTest("what is needed stays locked, and the rest goes with all its versions", async (y, s3) => {
  await initArchive(y.env());
  const [dead, live] = [await y.pack("x"), await y.pack("y")].map((pack) => packKey(pack));
  await y.deleteAndOverwriteAll();
  y.remove("x");
  let waitedForLock = false;
  for (let i = 0; i < 7; i++) {
    await threeDays(y);
    for (const key of [live, "labels/0000000001", keysOn(s3, "catalog/points/").at(-1)!]) {
      assert.ok(s3.lockOf(key) > y.now + LOCK_MS * 2 / 3, key);
    }
    if (waitedForLock || !s3.versions.has(dead)) continue;
    waitedForLock = (await y.plan()).wait.some(({ pack, until }) =>
      packKey(pack) === dead && until === s3.lockOf(dead)
    );
  }
  assert.ok(waitedForLock);
  for (const key of [dead, "catalog/points/0000000001"]) assert.ok(!s3.versions.has(key), key);
  assert.ok(keysOn(s3, "catalog/bases/").length <= 5);
  // All that is not locked now is lost.
  for (const key of keysOn(s3)) if (s3.lockOf(key) < y.now + LOCK_MS / 2) s3.versions.delete(key);
  assert.deepEqual((await y.textsAt()).y, textsOf("y").y);
});

lockTest(
  "a round asks once for each object, and nothing is asked between rounds",
  async (y, s3) => {
    await initArchive(y.env());
    for (const name of ["x", "y"]) await y.pack(name);
    s3.extended.length = 0;
    y.now += 2 * DAY_MS;
    await y.run();
    assert.deepEqual(s3.extended, []);
    y.now += DAY_MS;
    await y.run();
    assert.deepEqual(s3.extended.sort(), keysOn(s3));

    // Locks cannot be shortened, which is no failure.
    y.settings.lock_for = "3d";
    await y.run();
    assert.deepEqual(await y.reasons(), []);
  },
);

for (const what of ["pack", "restore point", "merged point"]) {
  lockTest(
    `a ${what} that a node stores without lock_for is reported, and locked`,
    async (y, s3) => {
      await initArchive(y.env());
      await y.pack("x");
      if (what === "merged point") {
        await y.pack("y");
        y.now += 2 * DAY_MS;
        await y.run();
      }
      const { lock_for, ...without } = y.settings;
      y.settings = without;
      if (what === "pack") await y.pack("y");
      else if (what === "merged point") await y.reclaim();
      else {
        y.remove("x");
        await y.run();
      }
      y.settings = { ...without, lock_for };
      const unlocked = () => keysOn(s3).filter((key) => !(s3.lockOf(key) > y.now));
      assert.notDeepEqual(unlocked(), []);
      // The keeper puts the next round off, unless the last one is a while ago.
      if (what !== "merged point") await y.run();
      assert.deepEqual(await y.reasons(), ["locks_lapsing"]);
      if (what === "pack") {
        const archive = await y.open();
        await extendLocksIfDue(archive, archive.targets.get("a")!, { isUrgent: true });
      } else {
        y.now += LOCK_MS / 90;
        await y.run();
      }
      // Without `lock_for`, the merge has put delete markers on the points that it replaces.
      const reasons = what === "merged point" ? ["target_tampered"] : [];
      assert.deepEqual([unlocked(), await y.reasons()], [[], reasons]);
    },
  );
}

lockTest("status warns before locks lapse, also if only one cannot be extended", async (y, s3) => {
  await initArchive(y.env());
  const [stuck, other] = [await y.pack("x"), await y.pack("y")].map((pack) => packKey(pack));
  s3.refuses = ({ key, query }) => key === stuck && query.has("retention");
  y.now += 4 * DAY_MS;
  await y.run();
  assert.match(y.log.join("\n"), /extending the locks on a: .*cannot lock/);
  assert.ok(s3.lockOf(other) > y.now + 8 * DAY_MS);
  assert.deepEqual(await y.reasons(), []);
  y.now += DAY_MS;
  assert.deepEqual(await y.reasons(), ["locks_lapsing"]);
  s3.refuses = () => false;
  s3.extended.length = 0;
  await y.run();
  assert.deepEqual([s3.extended, await y.reasons()], [[stuck], []]);
});

lockTest("a lock that fails for good keeps no other from its second try", async (y, s3) => {
  await initArchive(y.env());
  const keys = [await y.pack("x"), await y.pack("y")].map((pack) => packKey(pack));
  s3.refuses = ({ key, query }) => keys.includes(key) && query.has("retention");
  y.now += 4 * DAY_MS;
  await y.run();
  const [stuck] = keys.filter((key) => y.log.at(-1)!.includes(key));
  s3.refuses = ({ key, query }) => key === stuck && query.has("retention");
  await y.run();
  assert.deepEqual(keys.filter((key) => s3.lockOf(key) < y.now + 8 * DAY_MS), [stuck]);
});

lockTest("a lock is extended in the mode that it has", async (y, s3) => {
  y.settings.lock_mode = "governance";
  await initArchive(y.env());
  const older = packKey(await y.pack("x"));
  y.settings.lock_mode = "compliance";
  y.now += 4 * DAY_MS;
  const newer = packKey(await y.pack("y"));
  const modes = [older, newer].map((key) => s3.versions.get(key)![0].mode);
  assert.deepEqual(modes, ["GOVERNANCE", "COMPLIANCE"]);
  assert.ok(s3.lockOf(older) > y.now + 8 * DAY_MS);
  assert.match(y.log.join("\n"), /older objects stay locked in governance mode, since lock_mode/);
});

lockTest("a marked pack that a restore takes back is locked again at once", async (y, s3) => {
  await initArchive(y.env());
  y.set({ reclaim: { ...y.policy.reclaim, graceMs: 30 * DAY_MS } });
  const key = packKey(await y.pack("x"));
  y.remove("x");
  for (let i = 0; s3.lockOf(key) > y.now; i++) {
    assert.ok(i < 8, "its lock is still extended");
    await threeDays(y);
  }
  assert.deepEqual(await y.restore({ paths: ["x"] }), []);
  await y.run();
  assert.ok(s3.lockOf(key) > y.now + 8 * DAY_MS);
});

lockTest(
  "ignore_writes hides what an intruder has added, and the archive goes on",
  async (y, s3) => {
    await initArchive(y.env());
    await y.pack("x");
    const from = new Date(y.now += 1000), target = y.env().targets.get("a")!;
    const last = await readDocument<object>(target, "catalog/points/0000000001", ANY_OBJECT);
    await y.deleteAndOverwriteAll();
    for (const key of ["labels/0000000002", "catalog/points/0000000002"]) {
      await target.store(key, sourceOf(encodeDocument({ ...last, format: 99 })));
    }
    await assert.rejects(y.textsAt(), /needs a newer scoutfs/);
    y.settings.ignore_writes = { from, until: new Date(y.now).toJSON() };
    y.now += 1000;
    y.lose();
    assert.deepEqual(await y.restore(), []);
    assert.deepEqual((await adopt(y.env())).targets.map(({ outcome }) => outcome), ["adopted"]);
    await y.pack("y");
    assert.equal(s3.versions.get("labels/0000000002")!.length, 3);
    assert.deepEqual([await y.textsAt(), await y.reasons()], [textsOf("x", "y"), ["no_agent"]]);
  },
);

lockTest("what the agent has stored in an ignored time is stored again", async (y) => {
  await initArchive(y.env());
  await y.pack("x");
  const from = new Date(y.now);
  await y.pack("y");
  await y.release();
  await y.pack("online");
  y.settings.ignore_writes = { from, until: new Date(y.now++) };
  await y.verify();
  await y.run();
  const texts = textsOf("x", "y", "online");
  assert.deepEqual([await y.textsAt(), await y.reasons()], [texts, ["no_agent"]]);
});

lockTest("a later version with a longer lock does not take the original's place", async (y, s3) => {
  const [target, other] = [0, 1].map(() => y.env().targets.get("a") as RemovableTarget),
    key = packKey("0".repeat(16));
  await target.store(key, sourceOf(SMALL));
  await y.deleteAndOverwriteAll();
  const [original] = s3.versions.get(key)!.slice(-1), until = y.now + 2 * LOCK_MS;
  const object = { bytes: new Uint8Array(1), headers: {} };
  s3.versions.get(key)!.unshift({ id: "v999", time: y.now, object, until });
  y.now = original.until + 1;
  assert.equal(await target.locks!.lockedUntil(key), until);
  await assert.rejects(other.remove(key), { kind: "locked" });
  await assertReads(target, key, SMALL);

  // What one process remembers of a pack does not outlast it.
  y.now = until;
  await other.remove(key);
  await other.store(key, sourceOf(SMALL.subarray(1)));
  await assertReads(target, key, SMALL.subarray(1));
});

lockTest("a drain moves all at once, and removes when the locks have ended", async (y, s3) => {
  y.use("a");
  await initArchive(y.env());
  await y.pack("x");
  y.use("b");
  const left = async () => (await drain(await y.open(), { target: "a" }))!.left;
  assert.deepEqual(
    (await left()).map(({ reason, isWaiting }) => [/locked until/.test(reason), isWaiting]),
    [[true, true]],
  );
  for (let i = 0; i < 4; i++) {
    y.now += 3 * DAY_MS;
    await y.run();
  }
  assert.deepEqual([await left(), keysOn(s3, "packs/")], [[], []]);
}, ["a", "b"]);
