/** Stage requests on the model: their holds, limits and rights, and agents that die. */

import assert from "node:assert/strict";
import { ElsewhereTarget } from "../../../../archive/base/elsewhere.ts";
import { spaceStatus } from "../../../../archive/service/status/space_status.ts";
import { pin } from "../../../../archive/service/requests/pins.ts";
import { agentOf } from "../../../../archive/agent.ts";
import { MOST_FILES, MOST_REQUESTS } from "../../../../archive/service/requests/limits.ts";
import { RequestService } from "../../../../archive/service/requests/service.ts";
import { VolumeRequests } from "../../../../archive/service/requests/volume_requests.ts";
import { releasePass } from "../../../../archive/transfer/space/release_pass.ts";
import { StageQueue } from "../../../../archive/transfer/stage/queue.ts";
import { Stager } from "../../../../archive/transfer/stage/stager.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import { SAM_FLAGS } from "../../../../archive/stored/state/sam_flags.ts";
import { stageFiles } from "../../../../archive/agent/commands.ts";
import { E2BIG, EDQUOT, EINVAL, ENOENT, ENOSPC } from "../../../../format/errno.ts";
import { S_IFLNK } from "../../../../format/linux.ts";
import { readAll } from "../../agent/readers.ts";
import { Rig } from "../../agent/rig.ts";
import { BLOCK } from "../../model/disk.ts";
import { KILLED, rule } from "../../model/site.ts";
import { Cluster } from "../../transfer/nodes/cluster.ts";
import { DAY, HOUR, traces, userOf } from "./asking.ts";

const SIZE = 10 * BLOCK;

/** `apart`: deleted files lie between them in their pack, so that each takes a read of its own. */
async function released(paths: string[], more = {}, size = SIZE, { apart = false } = {}) {
  const rig = await Rig.make(["a"], { rules: [{ ...rule("", ["a"]), ...more }] });
  const files = paths.map((path) => {
    if (apart) rig.file(`${path}.gap`, 3 * BLOCK);
    return rig.file(path, size);
  });
  await rig.release({ wait: true });
  if (apart) { for (const path of paths) rig.disk.remove(rig.disk.at(`${path}.gap`)); }
  const online = () => paths.filter((_, i) => !files[i].isOffline());
  return { rig, files, online, user: await userOf(rig) };
}
const names = (dir: string, count: number) =>
  Array.from({ length: count }, (_, i) => `${dir}/${i}`);

Deno.test("a request holds its files until its time is over, and then leaves nothing", async () => {
  const { rig, files, online, user } = await released(["d/a", "d/e/b", "other"], {
    stage: "explicit",
  });
  const id = await user.ask(["d"], { keepMs: 3 * DAY });
  assert.deepEqual([(await user.status(id)).state, online()], ["queued", []]);
  rig.disk.crash();
  const again = await userOf(rig);
  assert.equal(await rig.once(), "");
  const status = await again.status(id);
  assert.deepEqual([status.state, status.online], ["done", { files: 2, bytes: 2 * SIZE }]);
  assert.equal(status.heldUntil, status.completedAt! + 3 * DAY);
  files.slice(0, 2).forEach((file) => file.reads());
  assert.match(await rig.release(), new RegExp(`^d/a excluded: request ${id} holds it`));
  rig.set({ release: { above: 0, downTo: 0 } });
  rig.now += 2 * DAY;
  await rig.once();
  assert.deepEqual(online(), ["d/a", "d/e/b"]);
  rig.now += DAY;
  await rig.once();
  assert.deepEqual([online(), (await again.status(id)).state], [[], "expired"]);
  assert.deepEqual([await again.states(id), traces(rig)], [["d/a online", "d/e/b online"], [id]]);
  rig.now += DAY;
  await rig.once();
  assert.deepEqual([await again.list(), traces(rig)], [[], []]);
});

Deno.test("a hold ends without any agent, and a cancelled one frees its space at once", async () => {
  const { rig, online, user } = await released(["a", "b"]);
  const [first, second] = [await user.ask(["a"], { keepMs: HOUR }), await user.ask(["b"])];
  rig.set({ release: { above: 0, downTo: 0 } });
  await rig.once();
  rig.now += HOUR / 2;
  await rig.once();
  assert.deepEqual(online(), ["a", "b"]);
  rig.now += HOUR;
  assert.match(await rig.release(), /^a done\nb excluded/);
  await user.cancel(second);
  await rig.whileRunning(() => rig.sleep(5000));
  assert.deepEqual([online(), traces(rig)], [[], [first, second]]);
});

Deno.test("a hold is for the contents that were asked for, however much is written later", async () => {
  const { rig, files, online, user } = await released(["before", "after", "same"]);
  await rig.stage();
  await user.ask([""]);
  const grow = (i: number) => rig.disk.write(files[i].ino, SIZE, rig.bytes(SIZE));
  grow(0);
  await rig.once();
  grow(1);
  await rig.release({ wait: true });
  assert.deepEqual(online(), ["same"]);
  const { kinds } = await spaceStatus(await rig.archive());
  assert.deepEqual(kinds.map(({ kind, bytes }) => [kind, bytes]), [["pinned", SIZE]]);
});

for (const way of ["a command", "the watermarks"]) {
  Deno.test(`a request that is served at any step of a release by ${way} keeps its files`, async () => {
    for (let nth = 1, hasRun = true; hasRun; nth++) {
      const { rig, online, user } = await released(["asked", "other"]);
      await rig.stage();
      rig.now += HOUR;
      rig.set({ release: { above: 0, downTo: 0 } });
      hasRun = false;
      rig.before(/./, async () => {
        const id = await user.ask(["asked"]), agent = agentOf(await openArchive(rig.env()));
        await new RequestService(agent, new Stager(agent)).serveOnce();
        hasRun = true;
        assert.equal((await user.status(id)).state, "done");
      }, nth);
      await (way === "a command" ? rig.release() : releasePass(agentOf(await rig.archive())));
      assert.deepEqual(online(), hasRun ? ["asked"] : [], `step ${nth}`);
    }
  });
}

Deno.test("a request that is done names the files that are not online any more", async () => {
  const { rig, files, user } = await released(["written", "let go", "removed", "same"]);
  const id = await user.ask([""]);
  const missing = async () =>
    (await Array.fromAsync(user.files(id))).flatMap(({ path, missing }) => missing ? path : []);
  await rig.once();
  rig.disk.write(files[0].ino, 0, rig.bytes(1));
  await user.cancel(id, ["let go"]);
  assert.deepEqual(await missing(), []);
  rig.disk.remove(rig.disk.at("removed"));
  await rig.release({ wait: true });
  assert.deepEqual(await missing(), ["written", "let go", "removed"]);
});

Deno.test("one bad path fails alone, and tells no more than the kernel would", async () => {
  const { rig, user } = await released(["d/ok", "d/secret", "d/shut/f", "blind/f", "lost"]);
  const { disk } = rig, inoOf = (path: string) => disk.lookup(disk.at(path))!;
  const chmod = (path: string, mode: number) => {
    const node = disk.edit(inoOf(path));
    node.mode = node.mode & ~0o777 | mode;
  };
  for (const [path, mode] of [["d/secret", 0o600], ["d/shut", 0o700], ["blind", 0o711]] as const) {
    chmod(path, mode);
  }
  const links = { in: "d/../d/ok", abs: "/mnt/d/ok", out: "/etc/passwd", up: "../x", loop: "loop" };
  for (const [name, target] of Object.entries(links)) {
    disk.create(disk.at(name), { mode: S_IFLNK | 0o777, target });
  }
  const none = "failed: No such file or directory", denied = "failed: Permission denied";
  const expected = {
    "d/shut/f": denied,
    "d/shut/none": denied,
    "d/shut/../ok": denied,
    "blind": denied,
    "blind/f": "online",
    "in": "online",
    "abs": "online",
    "out": none,
    "up": none,
    "../d/ok": none,
    ".archive/state": none,
    "loop": "failed: Too many levels of symbolic links",
    "d/ok/x": "failed: Not a directory",
    ["x".repeat(256)]: "failed: File name too long",
    "a\0b": none,
    "lost": "failed: it was removed",
  };
  const id = await user.ask(Object.keys(expected)), tree = await user.ask(["d"]);
  const flat = await user.ask(["d"], { recursive: false });
  disk.remove(disk.at("lost"));
  await rig.once();
  assert.deepEqual(await user.states(id), Object.entries(expected).map((pair) => pair.join(" ")));
  assert.deepEqual(await user.states(tree), [
    "d/ok online",
    `d/secret ${denied}`,
    `d/shut ${denied}`,
  ]);
  assert.deepEqual(await user.states(flat), ["d failed: Is a directory"]);
  const { online: arrived, failed, failures } = await user.status(id);
  assert.deepEqual([arrived.files, failed.files, failures.length], [3, 13, 10]);
  assert.ok(disk.get(inoOf("d/secret")).blocks.values().every((block) => block === null));

  const other = await userOf(rig, 1001),
    unknown = { errno: ENOENT, message: `there is no request ${id}` };
  for (const call of ["status", "cancel", "forget", "states"] as const) {
    await assert.rejects(other[call](id), unknown);
  }
  assert.deepEqual([await other.list(), (await (await userOf(rig, 0)).list()).length], [[], 3]);
});

Deno.test("what cannot fit, or is past a limit, is refused and leaves nothing", async () => {
  const { rig, user } = await released([...names("a", 4), ...names("b", 3), ...names("c", 4)]);
  rig.disk.capacity = 10 * SIZE;
  const root = await userOf(rig, 0);
  await assert.rejects(root.ask(["a", "c"]), { errno: ENOSPC, message: /all requests together/ });
  await assert.rejects(user.ask(["a", "b"]), {
    errno: EDQUOT,
    message: /your requests may hold only/,
  });
  await assert.rejects(rig.stage(), { errno: ENOSPC, message: /the files do not fit/ });
  await assert.rejects(user.ask(["a"], { keepMs: 31 * DAY }), { errno: EINVAL });
  assert.deepEqual([traces(rig), rig.disk.usedBytes], [[], 0]);
});

Deno.test("asking twice keeps nobody out, and requests without a share give none", async () => {
  const { rig, user } = await released([...names("a", 4), ...names("b", 2), ...names("c", 6)]);
  rig.disk.capacity = 10 * SIZE;
  const [other, third] = [await userOf(rig, 1001), await userOf(rig, 1002)], ids = [];
  for (let i = 0; i < 3; i++) ids.push(await user.ask(["a"]).finally(() => rig.once()));
  ids.push(await other.ask(["b"]).finally(() => rig.once()));
  assert.equal((await other.status(ids[3])).state, "done");
  for (const id of ids) await (await userOf(rig, 0)).cancel(id);
  await rig.release();
  rig.places.a.fault = "away";
  for (const path of names("c", 6)) await third.ask([path], { keepMs: 0 });
  await rig.once();
  await assert.rejects(third.ask(["c"]), { errno: EDQUOT });
  rig.places.a.fault = null;
  await rig.once();
  await third.ask(["c"], { keepMs: 0 });
});

Deno.test("a request with a hold follows the links of a list", async () => {
  const { rig, user } = await released(["f"]), listed = [{ path: "link", isListed: true }];
  rig.disk.create(rig.disk.at("link"), { mode: S_IFLNK | 0o777, target: "f" });
  const asked = async (keepMs: number) => (await user.submit(listed, { keepMs })).asked.files;
  assert.deepEqual([await asked(0), await asked(HOUR)], [0, 1]);
});

Deno.test("ended requests give way to new ones, and open ones are bounded", async () => {
  const { user } = await released(names("d", 4)),
    before = [{ ...MOST_REQUESTS }, { ...MOST_FILES }];
  try {
    MOST_REQUESTS.ofUser = 2;
    MOST_FILES.ofUser = 3;
    await assert.rejects(user.ask(["d"]), { errno: E2BIG });
    const first = await user.ask(["d/0", "d/1"]);
    await assert.rejects(user.ask(["d/2", "d/3"]), { errno: EDQUOT, message: /3 files/ });
    const second = await user.ask(["d/2"]);
    await assert.rejects(user.ask([]), { errno: EDQUOT, message: /2 requests/ });
    await user.cancel(first);
    const third = await user.ask(["d/0", "d/3"]);
    assert.deepEqual((await user.list()).map(({ id }) => id).sort(), [second, third].sort());
  } finally {
    Object.assign(MOST_REQUESTS, before[0]);
    Object.assign(MOST_FILES, before[1]);
  }
});

Deno.test("staging makes room from other files, never from those that were asked for", async () => {
  const { rig, files, online, user } = await released(names("d", 5));
  await rig.once();
  await readAllWith(rig, files.slice(0, 2));
  rig.now += HOUR;
  const others = names("new", 6).map((path) => rig.file(path, SIZE));
  await rig.once();
  rig.disk.capacity = 10 * SIZE;
  await rig.whileRunning(async () => {
    assert.equal((await user.wait(await user.ask(["d"]))).online.files, 5);
    await rig.sleep(120_000);
  });
  assert.deepEqual([online().length, others.some((file) => file.isOffline())], [5, true]);
});

const readAllWith = (rig: Rig, files: Parameters<typeof readAll>[1][]) =>
  rig.whileServing(async () => {
    for (const file of files) assert.equal(await readAll(rig, file), 0);
  });

Deno.test("a file that cannot fit, or has no good copy, fails alone and is not held", async () => {
  const { rig, files: [good, bad], user } = await released(["good", "bad"]);
  const large = rig.file("large", 10 * SIZE);
  await rig.release({ wait: true });
  const { pack, at } = bad.stamp()!.pieces[0], place = rig.places.a;
  place.spoil(place.packs().find((key) => key.includes(pack))!, at + 1);
  rig.disk.capacity = 5 * SIZE;
  const id = await user.ask([""]);
  await rig.once();
  assert.match(
    (await user.states(id)).join("\n"),
    /^good online\nbad failed: no good copy.*\nlarge failed: it needs 1 MiB/,
  );
  good.reads();
  assert.deepEqual([traces(rig).length, large.isOffline()], [2, true]);
});

Deno.test("a request with a hold waits for room, and one without fails", async () => {
  const { rig, files: [file], user } = await released(["f"]), { disk } = rig;
  rig.set({ rules: [rule("scratch", []), rule("", ["a"])] });
  rig.file("scratch", 9.5 * SIZE);
  disk.capacity = 10 * SIZE;
  const [held, now] = [await user.ask(["f"]), await user.ask(["f"], { keepMs: 0 })];
  await rig.once();
  assert.match((await user.states(now))[0], /^f failed: it needs/);
  assert.match((await user.status(held)).obstacle!, /^it needs/);
  disk.remove(disk.at("scratch"));
  await rig.once();
  assert.deepEqual(await user.states(held), ["f online"]);
  file.reads();
});

Deno.test("a request that waits for room leaves the reserve to readers", async () => {
  const { rig, files, user } = await released(["r", "s", ...names("d", 20)], {}, BLOCK);
  rig.set({ rules: [rule("scratch", []), rule("", ["a"])] });
  rig.file("scratch", 30 * BLOCK);
  rig.disk.capacity = 45 * BLOCK;
  const id = await user.ask(["d"]);
  await rig.whileRunning(async () => {
    for (const file of files.slice(0, 2)) {
      await rig.sleep(35_000);
      assert.equal((await user.status(id)).online.files, 12);
      assert.equal(await readAll(rig, file), 0);
    }
  });
});

Deno.test("all thaws are ordered at once, and charged once however many agents come and go", async () => {
  const rig = await Rig.make(["a"], {
    packBytes: SIZE,
    rules: [{ ...rule("", ["a"]), stagePerDay: 30 * SIZE }],
  });
  const files = names("d", 31).map((path) => rig.file(path, SIZE)), place = rig.places.a;
  await rig.release({ wait: true });
  place.isCold = true;
  const user = await userOf(rig), id = await user.ask(["d"]);
  for (let agents = 0; agents < 3; agents++) await rig.whileRunning(() => rig.sleep(40_000));
  const { state, obstacle, failed } = await user.status(id);
  assert.deepEqual([state, place.thawed.size, failed.files], ["staging", 30, 1]);
  assert.match(obstacle!, /is being thawed/);
  for (const key of place.thawed.keys()) place.thawed.set(key, true);
  await rig.whileRunning(async () => {
    const { online, failures } = await user.wait(id);
    assert.equal(online.files, 30);
    assert.match(failures[0].reason!, /stage_per_day/);
  });
  assert.equal(files.filter((file) => file.isOffline()).length, 1);
});

Deno.test("what has not come in a week fails, and says why", async () => {
  const { rig, user } = await released(["f"]), id = await user.ask(["f"]);
  rig.places.a.fault = "away";
  await rig.once();
  rig.now += 7 * DAY;
  await rig.once();
  assert.match((await user.states(id))[0], /^f failed: it has not come in 7 days: .*away/);
});

Deno.test("a cancelled request fetches no more, and single paths can be cancelled", async () => {
  const { rig, online, user } = await released(names("d", 60), {}, SIZE, { apart: true });
  await using cluster = new Cluster(rig);
  const node = await cluster.start("x"), id = await user.ask(["d"]);
  node.step = (what) => /^a: read packs/.test(what) ? rig.sleep(10_000) : undefined;
  await cluster.until(() => online().length > 0);
  await assert.rejects(user.cancel(id, ["d/0", "nowhere"]), { errno: EINVAL });
  await user.cancel(id, ["d/0", "d/59"]);
  assert.match((await user.states(id)).join(), /^d\/0 online,.*waiting,d\/59 cancelled$/);
  assert.match(await rig.release(), /^d\/0 done\nd\/1 excluded/);
  await user.cancel(id);
  await rig.sleep(120_000);
  assert.ok(online().length < 20, `${online().length} files have come`);
  assert.deepEqual([(await user.status(id)).state, traces(rig)], ["cancelled", [id]]);
  assert.equal(node.env.monitor.alerts.size, 0);
});

Deno.test("a submitter or an agent that dies at any step costs nothing", async () => {
  for (const who of ["submitter", "root", "agent"]) {
    for (let nth = 1, hasDied = true; hasDied; nth++) {
      const { rig, files, user } = await released(["d/a", "d/b"], {}, 100);
      const id = who === "agent" ? await user.ask(["d"]) : null;
      let steps = 0;
      const env = rig.env({ step: () => void (++steps === nth && env.kill()) });
      const work = openArchive(env).then(async (archive) => {
        const options = { wait: false, dryRun: false };
        if (who === "root") return await stageFiles(archive, [1], options, () => {});
        const requests = new VolumeRequests(archive, { uid: 1000, gids: [] }, "/mnt");
        if (who === "submitter") return await requests.submit([{ path: "d" }], { recursive: true });
        const agent = agentOf(archive);
        await new RequestService(agent, new Stager(agent)).serveOnce();
      });
      await work.catch((e) => assert.equal(e, KILLED));
      hasDied = steps >= nth;
      assert.equal(await rig.once(), "");
      const all = await user.list();
      assert.ok(all.every(({ state, online }) => state === "done" && online.files === 2));
      if (id !== null || all.length > 0) files.forEach((file) => file.reads());
      for (let days = 0; days < 3; days++) await rig.sleep(DAY).then(() => rig.once());
      assert.deepEqual(traces(rig), [], `${who}, step ${nth}`);
    }
  }
});

Deno.test("root's stage leaves a thaw to the agent, and works on a full metadata device", async () => {
  const { rig, files: [file] } = await released(["f"]), place = rig.places.a;
  place.isCold = true;
  assert.match(await rig.stage(), /^f later: .*being thawed/);
  const root = await userOf(rig, 0), [{ id }] = await root.list();
  for (const key of place.thawed.keys()) place.thawed.set(key, true);
  await rig.once();
  assert.deepEqual([await root.states(id), await rig.release()], [["f online"], "f done"]);
  rig.disk.isMetaFull = true;
  assert.equal(await rig.stage(), "f done");
  file.reads();
  assert.match(rig.log.at(-1)!, /^warning: the files are not held/);
});

Deno.test("the keeper serves requests, and without one that can, any agent does", async () => {
  const { rig, online, user } = await released(["a", "b", "c"]);
  await using cluster = new Cluster(rig);
  const y = await cluster.start("y", { stageOnly: true }),
    staged = () => y.env.monitor.done.staged.files;
  await user.wait(await user.ask(["a"]));
  const x = await cluster.start("x");
  await rig.sleep(2000);
  await user.wait(await user.ask(["b"]));
  assert.deepEqual([online(), staged(), x.env.monitor.done.staged.files], [["a", "b"], 1, 1]);
});

Deno.test("a keeper of an older version is asked for its tapes through the queue", async () => {
  const { rig, files: [file], user } = await released(["f"]);
  await using cluster = new Cluster(rig);
  const targets = new Map([["a", new ElsewhereTarget("a", "x")]]);
  await cluster.start("y", { stageOnly: true, adapt: (env) => ({ ...env, targets }) });
  const id = await user.ask(["f"]);
  await cluster.until(() => [...rig.disk.get(file.ino).xattrs.keys()].join().includes(".163."));
  // All that such a keeper does for staging.
  const agent = agentOf(await rig.archive());
  await new StageQueue(agent, new Stager(agent)).serve();
  assert.equal((await user.wait(id)).online.files, 1);
});

Deno.test("stage_per_day holds for links into a pinned directory and for the gateway", async () => {
  const paths = ["hot/1", "hot/2", "home/1", "home/2", "s3/1", "s3/2"];
  const { rig, files, online } = await released(paths, { stagePerDay: SIZE }), { disk } = rig;
  files.forEach(({ ino }, i) => disk.edit(ino).uid = 1000 + (i >> 2));
  rig.set({ samFlags: true });
  const options = { until: null, dryRun: false };
  await pin(await rig.archive(), [disk.lookup(disk.at("hot"))!], options, () => {});
  await rig.whileRunning(async () => {
    await rig.sleep(60_000);
    assert.deepEqual(online(), ["hot/1", "hot/2"]);
    for (const i of [2, 3]) disk.link(files[i].ino, disk.at(`hot/link${i}`));
    for (const i of [4, 5]) disk.edit(files[i].ino).xattrs.set(SAM_FLAGS, "1");
    await rig.sleep(60_000);
  });
  assert.deepEqual(online(), ["hot/1", "hot/2", "home/1", "s3/1"]);
  assert.deepEqual([4, 5].map((i) => disk.get(files[i].ino).xattrs.get(SAM_FLAGS)), ["0", "2"]);
});

Deno.test("progress costs the same calls for any number of files, and has an estimate", async () => {
  const costs = [];
  for (const count of [10, 1500]) {
    const { rig, user } = await released(names("d", count), {}, 10, { apart: true });
    await using cluster = new Cluster(rig);
    const node = await cluster.start("x"), id = await user.ask(["d"]);
    node.step = (what) => /^a: read packs/.test(what) ? rig.sleep(100) : undefined;
    await rig.sleep(5000);
    let calls = 0;
    rig.step = () => void calls++;
    const { msLeft, online } = await user.status(id);
    costs.push(calls);
    if (count === 10) continue;
    const began = rig.now,
      { completedAt } = await user.wait(id, 100_000),
      took = completedAt! - began;
    assert.ok(online.files > 0 && Math.abs(msLeft! - took) < took / 3, `${msLeft} of ${took}`);
    assert.deepEqual((await user.states(id)).at(-1), "d/1499 online");
  }
  assert.deepEqual(costs, [3, 3]);
});

Deno.test("what root's `stage` leaves to the agent holds no file while it waits for a target", async () => {
  const rig = await Rig.make(["a", "b"], { rules: [rule("far", ["b"]), rule("", ["a"])] });
  const [near, far] = ["near", "far"].map((path) => rig.file(path, SIZE));
  await rig.release({ wait: true });
  rig.places.b.fault = "away";
  assert.match(await rig.stage(), /far later.*near done/s);
  await rig.once();
  assert.equal(await rig.release({}, [near.ino]), "near done");
  rig.places.b.fault = null;
  await rig.once();
  assert.deepEqual([near.isOffline(), far.isOffline()], [true, false]);
});

Deno.test("a request that cannot fit beside the kept files keeps no small one queued", async () => {
  const { rig, user } = await released(["large"]), small = rig.file("small", BLOCK);
  await rig.release({ wait: true });
  rig.set({ rules: [rule("scratch", []), rule("", ["a"])] });
  rig.file("scratch", 32 * BLOCK);
  rig.disk.capacity = 40 * BLOCK;
  await user.ask(["large"]);
  await rig.once();
  const id = await user.ask(["small"]);
  await rig.once();
  assert.deepEqual([(await user.status(id)).state, small.isOffline()], ["done", false]);
});
