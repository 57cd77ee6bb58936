/** The real bucket, directory, drive, library and name service, each beside a server that has hung. */

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import * as v from "valibot";
import { Monitor } from "../../../archive/base/monitor.ts";
import { S3 } from "../../../archive/base/policy/schema.ts";
import { filledFrom, sourceOf } from "../../../archive/base/target.ts";
import { placeOf } from "../../../archive/host/places.ts";
import { BucketReader } from "../../../archive/stored/sources/bucket.ts";
import { currentStamp } from "../../../archive/stored/state/stamp.ts";
import { DirectoryTarget } from "../../../archive/stored/targets/directory.ts";
import { S3Target } from "../../../archive/stored/targets/s3/bucket.ts";
import { adminTest } from "../../helpers/admin.ts";
import { type Call, FaultyS3, refusal as s3Refusal } from "../../helpers/faulty_s3.ts";
import { testUnless } from "../../helpers/needs.ts";
import { whyNoMounts } from "../../helpers/volume.ts";
import { rule } from "../model/site.ts";
import { SILENCE } from "../stored/targets/tape/drive.ts";
import { HOUR, MINUTE, TapeSite } from "../stored/targets/tape/site.ts";

const WORDS = new URL("../../cli/archive.sh", import.meta.url).pathname;
const ENV = {
  clock: { now: Date.now, monotonic: Date.now, sleep: () => Promise.resolve() },
  monitor: new Monitor(() => {}),
};
const LIMITS = { deadlineMs: 1000, pausesMs: [0, 0, 0] };

async function until(isSo: () => unknown): Promise<void> {
  while (!await isSo()) await setTimeout(20);
}

function temporary() {
  const path = Deno.makeTempDirSync({ prefix: "scoutfs-silence-" });
  return { path, [Symbol.dispose]: () => Deno.removeSync(path, { recursive: true }) };
}

const bucketAt = ({ endpoint }: FaultyS3, command = "echo ID:SECRET") =>
  new S3Target(
    "t",
    v.parse(S3, { s3: `${endpoint}/b`, credentials_command: command }),
    ENV,
    LIMITS,
  );

const FAULTS: Record<string, [RegExp, (back: Promise<Response>) => Response | Promise<Response>]> =
  {
    "drops its requests": [/no reply for 1 s/, (back) => back],
    "is gone behind its gateway": [/HTTP 502/, () => new Response(null, { status: 502 })],
  };

Deno.test("a balancer's own 503 does not end a bucket's silence", async () => {
  await using server = new FaultyS3();
  using target = bucketAt(server);
  const { liveness } = target.connection, arrived = Promise.withResolvers<void>();
  const sent = Promise.withResolvers<void>();
  await target.store("a", sourceOf(new Uint8Array(9)));
  server.fault = async ({ key }) => {
    if (key !== "probe-alive") await (arrived.resolve(), sent.promise);
    return new Response("no healthy upstream", { status: 503 });
  };
  let puts = 0;
  const { fault } = server;
  server.fault = (call, serve) => (puts += Number(call.op === "PUT"), fault(call, serve));
  // A transfer of this size outlasts the finding that the server is silent.
  const store = assert.rejects(target.store("b", sourceOf(new Uint8Array(1 << 20))));
  await arrived.promise;
  await until(() => liveness.refusal());
  sent.resolve();
  await store;
  assert.ok(puts <= 1 && liveness.refusal() !== null);
});

for (const [what, [reason, fault]] of Object.entries(FAULTS)) {
  Deno.test(`a bucket that ${what} gets only probes, until it answers one`, async () => {
    await using server = new FaultyS3();
    using target = bucketAt(server);
    const back = Promise.withResolvers<Response>(), source = sourceOf(new Uint8Array(9));
    await target.store("a", source);
    let requests = 0;
    server.fault = ({ key }) => (requests += Number(key !== "probe-alive"), fault(back.promise));
    await assert.rejects(target.sizeOf("a"), reason);
    await until(() => target.connection.liveness.refusal());
    const before = requests, refusal = { kind: "unavailable", message: reason };
    await assert.rejects(target.sizeOf("absent"), refusal);
    await assert.rejects(target.store("b", source), refusal);
    await assert.rejects(Array.fromAsync(target.read("a")), refusal);
    await assert.rejects(Array.fromAsync(target.list("")), refusal);
    await assert.rejects(target.remove("a"), refusal);
    assert.equal(requests, before);
    server.fault = () => {};
    back.resolve(new Response());
    await until(() => !target.connection.liveness.refusal());
    assert.equal(await target.sizeOf("a"), 9);
  });
}

Deno.test("a bucket whose uploads hang gets only probes for them, and is still read", async () => {
  await using server = new FaultyS3();
  using target = bucketAt(server);
  const back = Promise.withResolvers<Response>(), source = sourceOf(new Uint8Array(9000));
  const refusal = { kind: "unavailable", message: /answers small requests, but uploads hang/ };
  await target.store("a", source);
  const hung: string[] = [];
  server.fault = ({ key, body }) => body.length > 1400 ? (hung.push(key), back.promise) : undefined;
  await assert.rejects(target.store("b", source), refusal);
  await assert.rejects(target.store("c", source), refusal);
  assert.equal(await target.sizeOf("a"), 9000);
  assert.deepEqual(hung.filter((key) => key !== "packs/probe-upload"), ["b"]);
  server.fault = () => {};
  back.resolve(new Response());
  await until(() => !target.connection.uploads.refusal());
  await target.store("c", source);
  await until(() => server.uploads.size === 0);
  assert.deepEqual([...server.objects.keys()], ["a", "c"]);
});

Deno.test("a probe's upload that cannot be aborted is logged, and swept after a small store", async () => {
  await using server = new FaultyS3();
  const log: string[] = [], env = { ...ENV, monitor: new Monitor((line) => log.push(line)) };
  const settings = v.parse(S3, { s3: `${server.endpoint}/b`, credentials_command: "echo ID:KEY" });
  using target = new S3Target("t", settings, env, LIMITS);
  const probed = Promise.withResolvers<void>(), source = sourceOf(new Uint8Array(9000));
  server.fault = ({ op }, serve) => {
    if (op === "PUT") return probed.promise.then(serve);
    if (op !== "abort") return undefined;
    // The sweep aborts only uploads that are a day old.
    for (const { at } of server.uploads.values()) at.setTime(0);
    server.fault = () => {};
    probed.resolve();
    return s3Refusal(403, "AccessDenied");
  };
  await target.store("a", source);
  assert.equal(log.length, 1);
  assert.match(log[0], /an unfinished upload is left: .*cannot abort .*packs\/probe-upload: /);
  assert.deepEqual([...server.uploads.keys()], []);
});

const HANGING: Record<string, (call: Call) => boolean> = {
  "only large bodies do": ({ body }) => body.length > 256 << 10,
  "no multipart upload can begin": ({ op }) => op === "begin",
};

for (const [what, hangs] of Object.entries(HANGING)) {
  Deno.test(`uploads also hang if ${what}`, async () => {
    await using server = new FaultyS3();
    using target = bucketAt(server);
    const back = Promise.withResolvers<void>();
    server.fault = (call, serve) => hangs(call) ? back.promise.then(serve) : undefined;
    const stored = target.store("b", sourceOf(new Uint8Array(9 << 20))).catch(() => {});
    await until(() => target.connection.uploads.refusal());
    server.fault = () => {};
    back.resolve();
    await stored;
  });
}

Deno.test("uploads also hang if the server reports each body as overdue", async () => {
  await using server = new FaultyS3();
  using target = bucketAt(server);
  server.fault = ({ body }) =>
    body.length > 1400 ? setTimeout(1000).then(() => s3Refusal(400, "RequestTimeout")) : undefined;
  await assert.rejects(target.store("b", sourceOf(new Uint8Array(9000))));
  await until(() => target.connection.uploads.refusal());
});

Deno.test("a bucket whose downloads hang refuses reads at once, but not for one stuck pack", async () => {
  await using server = new FaultyS3();
  using target = bucketAt(server);
  const back = Promise.withResolvers<Response>(), bytes = new Uint8Array(200_000);
  const refusal = { kind: "unavailable", message: /answers small requests, but downloads hang/ };
  const read = (key: string) => filledFrom(target.read(key), new Uint8Array(bytes.length));
  for (const key of ["packs/a", "packs/b", "packs/c", "label"]) {
    await target.store(key, sourceOf(bytes));
  }
  let stuck = /^packs\/a/, reads = 0;
  server.fault = ({ op, key, headers }) => {
    if (op !== "GET" || !stuck.test(key)) return;
    reads += Number(headers.range !== "bytes=0-65535");
    return back.promise;
  };
  await assert.rejects(read("packs/a"), refusal);
  assert.equal((await read("packs/b")).length, bytes.length);
  await until(() => !target.connection.downloads.admit("packs/a"));
  stuck = /^packs/;
  await assert.rejects(read("packs/b"), refusal);
  const before = reads;
  for (const key of ["packs/a", "packs/c"]) await assert.rejects(read(key), refusal);
  assert.deepEqual([reads, (await read("label")).length], [before, bytes.length]);
  stuck = /^$/;
  back.resolve(new Response());
  await until(() => !target.connection.downloads.refusal());
  assert.equal((await read("packs/c")).length, bytes.length);
});

Deno.test("a slow upload goes on while the bucket takes others", async () => {
  await using server = new FaultyS3();
  using target = bucketAt(server);
  const isProbedOften = () => server.ops.filter((op) => op === "abort").length > 4;
  server.fault = ({ op }, serve) => op === "PUT" ? until(isProbedOften).then(serve) : undefined;
  await target.store("a", sourceOf(new Uint8Array(90_000)));
  assert.equal(server.ops.filter((op) => op === "PUT").length, 1);
});

Deno.test("a bucket whose credentials_command hangs fails at once, and names the command", async () => {
  await using server = new FaultyS3();
  using dir = temporary();
  const command = `until [ -e ${dir.path}/go ]; do sleep .05; done; echo ID:SECRET`;
  using target = bucketAt(server, command);
  const first = Array.fromAsync(target.list(""));
  await until(() => target.connection.liveness.refusal());
  await assert.rejects(target.sizeOf("a"), /credentials_command: no reply/);
  Deno.writeTextFileSync(`${dir.path}/go`, "");
  assert.deepEqual(await first, []);
});

for (const status of [504, 503]) {
  Deno.test(`a source's bucket behind a gateway that says ${status} is not asked for each file`, async () => {
    await using server = new FaultyS3();
    using dir = temporary();
    const credentials = `${dir.path}/keys`;
    Deno.writeTextFileSync(credentials, "ID:SECRET");
    using source = new BucketReader({ s3: `${server.endpoint}/old`, credentials }, ENV);
    server.fault = () => new Response("no healthy upstream", { status });
    const read = (path: string) =>
      assert.rejects(source.open({ path, identity: "1", size: 9 }).read(new Uint8Array(9), 0), {
        name: "SourceAwayError",
      });
    const gets = () => server.ops.filter((op) => op === "GET").length;
    await until(async () => gets() === (await read("a"), gets()));
    const before = gets();
    for (const path of "bcd") await read(path);
    assert.equal(gets(), before);
  });
}

/** Mounts a FUSE filesystem that nobody serves. Its calls hang until the result is disposed of. */
async function hanging(path: string): Promise<AsyncDisposable> {
  const script =
    `exec 9<>/dev/fuse; mount -ict fuse -o fd=9,rootmode=40000,user_id=0,group_id=0 hung $0
    echo; read; exec 9>&-; umount -lc $0`;
  const child = new Deno.Command("bash", {
    args: ["-c", script, path],
    stdin: "piped",
    stdout: "piped",
  }).spawn();
  for await (const _ of child.stdout) break;
  return {
    [Symbol.asyncDispose]: () => child.stdin.close().then(() => child.status).then(() => {}),
  };
}

testUnless(
  whyNoMounts(),
  "hung directories leave threads for a sound one, and for its spool",
  async () => {
    using dir = temporary(), opened = new DisposableStack();
    const options = { directories: 4, deadlineMs: 2000 };
    const [sound, ...hung] = ["a", "b", "c", "d"].map((name) =>
      opened.use(new DirectoryTarget(name, `${dir.path}/${name}`, options))
    );
    for (const target of [sound, ...hung]) await target.prepare();
    {
      await using mounts = new AsyncDisposableStack();
      for (const { name } of hung) mounts.use(await hanging(`${dir.path}/${name}`));
      const calls = hung.flatMap((target) =>
        Array.from({ length: 50 }, (_, i) => assert.rejects(target.sizeOf(`k${i}`), /no reply/))
      );
      // As a reload does that is refused again and again.
      const places = Array.from({ length: 50 }, () => placeOf(`${dir.path}/b`));
      await Promise.all(calls);
      assert.deepEqual(new Set(await Promise.all(places)), new Set([null]));
      for (let reloads = 0; reloads < 20; reloads++) {
        using again = new DirectoryTarget("b", `${dir.path}/b`, options);
        await assert.rejects(again.sizeOf("k"), /no reply/);
      }
      await sound.store("a", sourceOf(new Uint8Array(9)));
      await assert.rejects(hung[0].remove("a"), { kind: "unavailable" });
    }
    await until(() => !hung[0].liveness.refusal());
    await assert.rejects(hung[0].sizeOf("a"), { kind: "missing" });
  },
);

testUnless(whyNoMounts(), "a folder that hangs leaves the rest of its target in use", async () => {
  using dir = temporary(), target = new DirectoryTarget("a", dir.path, { deadlineMs: 2000 });
  const source = sourceOf(new Uint8Array(9)), sound = "packs/cd/cd00000000.tar";
  await target.prepare();
  for (const key of ["packs/ab/a", sound]) await target.store(key, source);
  await using _ = await hanging(`${dir.path}/packs/ab`);
  let givenUp = 0;
  const calls = Array.from({ length: 50 }, (_, i) => [
    target.sizeOf(`packs/ab/${i}`),
    Array.fromAsync(target.list(`packs/ab/ab000000${10 + i}`)),
  ]).flat().map((call) => assert.rejects(call.finally(() => givenUp++), /no reply/));
  const findings = async () => [
    await target.sizeOf(sound),
    await Array.fromAsync(target.list(sound)),
  ];
  assert.deepEqual([await findings(), givenUp], [[9, [sound]], 0]);
  await Promise.all(calls);
  assert.deepEqual(await findings(), [9, [sound]]);
  await target.store("packs/ef/a", source);
  assert.ok(target.liveness.refusal(`${dir.path}/packs/ab/another`));
});

testUnless(whyNoMounts(), "a directory works again once its hung mount is detached", async () => {
  using dir = temporary(), target = new DirectoryTarget("a", dir.path, { deadlineMs: 1000 });
  await target.prepare();
  await using _ = await hanging(dir.path);
  const calls = Array.from({ length: 25 }, (_, i) => target.sizeOf(`k${i}`));
  await Promise.all(calls.map((call) => assert.rejects(call, /no reply/)));
  await setTimeout(1100);
  await assert.rejects(target.sizeOf("k"), /no reply/);
  new Deno.Command("umount", { args: ["-lc", dir.path] }).outputSync();
  await setTimeout(1100);
  await target.store("a", sourceOf(new Uint8Array(9)));
  assert.equal(await target.sizeOf("a"), 9);
});

Deno.test("a drive that dies in a read costs that command's timeout, and the other drive goes on", async () => {
  await using site = await TapeSite.begin({ drives: 2 });
  site.library.startTimer = site.startTimer;
  const file = site.file("f");
  await site.release({ wait: true });
  await site.endAll();
  const [drive] = site.library.drives, began = site.now;
  let isDead = false;
  drive.fault = (verb) => {
    isDead ||= verb === "read";
    return isDead ? SILENCE : null;
  };
  const scsi = drive.scsi.bind(drive);
  // The kernel gives up each command after an hour.
  drive.scsi = (...args) =>
    scsi(...args).catch((e) => site.sleep(e === SILENCE ? HOUR : 0).then(() => Promise.reject(e)));
  assert.equal(await site.stage(), "f done");
  file.reads();
  assert.ok(
    isDead && site.now - began < HOUR + 10 * MINUTE,
    `${(site.now - began) / MINUTE} minutes`,
  );
});

for (const verb of ["write", "read"]) {
  Deno.test(`a drive that dies in a ${verb} of a batch holds up other copies for minutes`, async () => {
    await using site = await TapeSite.begin({ targets: ["lto", "a"] });
    site.library.startTimer = site.startTimer;
    site.set({ rules: [rule("near/", ["a"]), rule("", ["lto", "a"])] });
    site.pollMs = 250;
    const [drive] = site.library.drives, scsi = drive.scsi.bind(drive);
    const back = Promise.withResolvers<void>(), first = site.file("both");
    let isDead = false;
    drive.scsi = async (...args) => {
      const sense = await scsi(...args);
      if (isDead) await back.promise;
      return sense;
    };
    let hasWritten = false;
    drive.fault = (
      now,
    ) => (hasWritten ||= now === "write", isDead ||= hasWritten && now === verb, null);
    const isStamped = ({ ino }: { ino: number }) => currentStamp(site.disk.get(ino)) !== null;
    await site.withAgent(async (monitor) => {
      await site.until(() => isDead);
      const near = site.file("near/f");
      await site.until(() => isStamped(first) && isStamped(near), 15 * MINUTE);
      assert.match(`${[...monitor.alerts.values()]}`, /has moved no data for 10 minutes/);
      const later = site.file("later");
      await site.until(() => isStamped(later), 2 * MINUTE);
      assert.doesNotMatch(await site.release({}, [first.ino]), /done/);
      back.resolve();
      await site.until(() => !monitor.alerts.has("target lto"));
      await site.sleep(MINUTE);
    });
    await site.endAll();
    assert.equal(await site.release({}, [first.ino]), "both done");
    site.places.a.fault = "away";
    assert.equal(await site.stage({}, [first.ino]), "both done");
    first.reads();
  });
}

Deno.test("a drive may take hours to calibrate a cartridge", async () => {
  await using site = new TapeSite();
  site.library.startTimer = site.startTimer;
  site.pollMs = MINUTE;
  site.library.get("A01").calibrationMs = 2 * HOUR;
  assert.match(await site.admin((admin) => admin.label(["A01"], false)), /^done/);
});

adminTest(
  "a reload that waits for the name service holds up no reader, nor does a library `tape list`",
  String.raw`
  . '${WORDS}'
  configure nas; archive init; cp original $MNT/f; archive release --wait $MNT/f
  printf '#!/bin/sh\ntouch %s/asked.$(basename $0)\nwhile [ -e %s/hangs ]; do sleep .5; done\n' $PWD $PWD >bin/id
  chmod +x bin/id; cp bin/id bin/mtx; touch hangs
  (cat $TOML; echo "target.lto = { changer = '/dev/null', drives = ['/dev/nst0'], barcodes = ['A*'], records = '$PWD/lto.db' }") >tape.toml
  fails 1 'the library has not said where' scoutfs archive tape list -c tape.toml & listing=$!
  start_agent; printf '[[rule]]\nuser = "alice"\n[[rule]]\n' >>$TOML
  eventually '[ -e asked.id ]'
  cmp original $MNT/f; is $(grep -c 'stays in force' agent.log) 0
  eventually "grep -q \"stays in force: .*cannot look up user 'alice'\" agent.log"
  wait $listing; rm hangs; stop_agent; down
`,
);
