/** The S3 target, against a real server and against one that fails and lies. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { setTimeout } from "node:timers/promises";
import * as v from "valibot";
import { Monitor } from "../../../../archive/base/monitor.ts";
import { packOfKey } from "../../../../archive/stored/pack/manifest.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import { bucketAddress, S3 } from "../../../../archive/base/policy/schema.ts";
import { openTarget } from "../../../../archive/stored/targets/open.ts";
import { S3Target } from "../../../../archive/stored/targets/s3/bucket.ts";
import { regionOf } from "../../../../archive/stored/targets/s3/connection.ts";
import { parseKeys } from "../../../../archive/stored/targets/s3/credentials.ts";
import { sourceOf } from "../../../../archive/base/target.ts";
import { BOTH } from "./encoding/fixtures.ts";
import { Site } from "../../model/site.ts";
import { textsOf, Yard } from "../../upkeep/reclaim/yard.ts";
import { type Call, FaultyS3, refusal } from "../../../helpers/faulty_s3.ts";
import { testUnless } from "../../../helpers/needs.ts";
import { type S3Server, startRadosgw, whyNoRadosgw } from "../../../helpers/radosgw.ts";
import { startS3, whyNoServer } from "../../../helpers/s3_servers.ts";
import { run } from "../../../helpers/volume.ts";
import { LockedYard, lockTrial } from "./lock_trial.ts";
import { assertReads, keysOf, LARGE, SMALL, targetSuite } from "./suite.ts";

const TRANSPORT = import.meta.resolve("../../../../archive/stored/targets/s3/transport.ts");
const small = sourceOf(SMALL), large = sourceOf(LARGE);
const unavailable = (message: RegExp) => ({ kind: "unavailable", message });

/** Its time passes only in pauses. */
const clock = {
  ms: 0,
  now: () => clock.ms,
  monotonic: () => clock.ms,
  sleep: (ms: number) => Promise.resolve(void (clock.ms += ms)),
};

const notes: string[] = [], monitor = new Monitor((line) => void notes.push(line));

function targetAt(
  { endpoint }: { endpoint: string },
  more = {},
  deadlineMs = 60_000,
  name = "t",
): S3Target {
  const given = { s3: `${endpoint}/vault`, credentials_command: "echo KEYID:SECRET", ...more };
  return new S3Target(
    name,
    v.parse(S3, given),
    { clock, monitor },
    { deadlineMs, pausesMs: [0, 0] },
  );
}

function faultTest(
  name: string,
  settings: object,
  fn: (server: FaultyS3, target: S3Target, t: Deno.TestContext) => Promise<void>,
): void {
  Deno.test(name, async (t) => {
    await using server = new FaultyS3();
    using target = targetAt(server, settings);
    await fn(server, target, t);
  });
}

/** From a model volume: one pack is dead and one mostly. */
async function reclaimOn(target: S3Target): Promise<void> {
  const y = new Yard(["a"]), { catalog, reclaim } = y.policy, modelEnv = y.env.bind(y);
  y.set({ catalog: { ...catalog, keepMs: DAY_MS }, reclaim: { ...reclaim, graceMs: DAY_MS } });
  y.env = (options) => ({ ...modelEnv(options), targets: new Map([["a", target]]) });
  await initArchive(y.env());
  const old = [await y.pack("v"), await y.pack("w", "x", "y")];
  y.remove("v", "w", "x");
  await y.run();
  await y.days(3);
  const keys = await keysOf(target), packs = keys.map(packOfKey).filter((id) => id !== null);
  assert.deepEqual([packs, old.includes(packs[0]), y.alerts], [[y.packOf("y")], false, ""]);
  assert.ok(!keys.includes("catalog/points/0000000001"));
  assert.deepEqual(await y.textsAt(), textsOf("y"));
}

/** The bucket `vault` is there, without Object Lock. */
async function tryLocks({ endpoint, credentials }: S3Server): Promise<void> {
  using y = new LockedYard({ s3: `${endpoint}/vault/locked`, credentials, lock_for: "1h" });
  y.now = Date.now();
  await assert.rejects(initArchive(y.env()), /bucket vault has no Object Lock/);
  y.settings.s3 = `${endpoint}/locked/a`;
  await lockTrial(y);
  using encrypted = new LockedYard({ ...y.settings, s3: `${endpoint}/locked/b`, ...BOTH });
  encrypted.now = Date.now();
  await lockTrial(encrypted);
}

testUnless(whyNoRadosgw(), "radosgw", async (t) => {
  await using server = await startRadosgw();
  const settings = { s3: `${server.endpoint}/vault/a/b`, credentials: server.credentials };
  using target = openTarget("t", v.parse(S3, settings), {
    ...new Site().env(),
    runtimeDir: "/nonexistent",
  });
  await assert.rejects(target.sizeOf("a"), unavailable(/NoSuchBucket/));
  await targetSuite(t, target);
  using vault = targetAt(
    server,
    { ...settings, s3: `${server.endpoint}/vault/reclaimed` },
    60_000,
    "a",
  );
  await t.step("reclaiming", () => reclaimOn(vault));
  await t.step("Object Lock", () => tryLocks(server));
  using cold = targetAt(server, { ...settings, cold: true });
  await cold.prepare();
  using classless = targetAt(server, { ...settings, class: "NONE" });
  await assert.rejects(classless.prepare(), unavailable(/HTTP 400/));
  using stranger = targetAt(server);
  await assert.rejects(stranger.prepare(), unavailable(/HTTP 403: InvalidAccessKeyId/));
});

/** Whether each honours If-None-Match. */
const FURTHER_SERVERS = { rclone: false, "rclone-sftp": false, minio: true, garage: false };
const chosen = Deno.env.get("SCOUTFS_S3_SERVERS") === "all"
  ? Object.keys(FURTHER_SERVERS)
  : ["rclone"];

for (const name of chosen as (keyof typeof FURTHER_SERVERS)[]) {
  testUnless(whyNoServer(name), `the server ${name}`, async (t) => {
    await using server = await startS3(name);
    const at = (prefix: string, conditional_writes = FURTHER_SERVERS[name]) => {
      const s3 = `${server.endpoint}/vault/${prefix}`;
      return targetAt(
        server,
        { s3, credentials: server.credentials, conditional_writes },
        60_000,
        "a",
      );
    };
    using target = at("a/b"), vault = at("reclaimed"), strict = at("strict", true);
    await targetSuite(t, target);
    await t.step("reclaiming", () => reclaimOn(vault));
    if (name === "minio") await t.step("Object Lock", () => tryLocks(server));
    if (FURTHER_SERVERS[name]) return;
    await assert.rejects(strict.prepare(), unavailable(/conditional_writes = false/));
  });
}

faultTest("the small server", {}, async (server, target, t) => {
  await targetSuite(t, target);
  assert.equal(server.uploads.size, 0);
});

faultTest("the first reply to every request is lost", {}, async (server, target) => {
  const seen = new Set<string>();
  server.fault = ({ op, key, query }, serve) => {
    const reply = serve();
    return seen.size < seen.add(op + key + query).size ? refusal(503, "SlowDown") : reply;
  };
  for (const bytes of [SMALL, LARGE]) {
    await target.store(`${bytes.length}`, sourceOf(bytes));
    await assertReads(target, `${bytes.length}`, bytes);
  }
});

faultTest("a 200 alone is no success", {}, async (server, target) => {
  for (const reply of [() => refusal(200, "InternalError"), () => new Response("<Result/>")]) {
    server.fault = ({ op }) => op === "complete" || op === "list" ? reply() : undefined;
    await assert.rejects(target.store("a", large), unavailable(/cannot write/));
    await assert.rejects(keysOf(target), unavailable(/cannot list/));
    assert.equal(server.uploads.size, 0);
  }
  server.fault = ({ op }) => op === "PUT" ? new Response() : undefined;
  await assert.rejects(target.store("a", small), unavailable(/not there/));
  server.fault = (call) => {
    delete call.headers["x-amz-content-sha256"];
    call.body = call.body.subarray(1);
  };
  await assert.rejects(target.store("a", small), unavailable(/4999 bytes/));
});

faultTest("a read goes on where it broke off", {}, async (server, target) => {
  await target.store("a", large);
  server.fault = async (_, serve) => {
    const reply = serve();
    return new Response((await reply.bytes()).subarray(0, 5_000_001), reply);
  };
  await assertReads(target, "a", LARGE.subarray(3), { range: { offset: 3, length: LARGE.length } });
});

/** Answers no request that matches until so many have come: a client with fewer in flight fails. */
function requireAtOnce(server: FaultyS3, atOnce: number, matches: (call: Call) => boolean): void {
  const all = Promise.withResolvers<void>(), seen = new Set<string>();
  server.fault = (call, serve) => {
    if (!matches(call)) return;
    if (seen.add(`${call.query} ${call.headers.range}`).size === atOnce) all.resolve();
    return all.promise.then(serve);
  };
}

faultTest("transfers keep parts in flight, within their memory", {}, async (server, target) => {
  const PART = 8 << 20, bytes = new Uint8Array(13 * PART + 7);
  for (let at = 0; at < bytes.length; at += 1 << 20) bytes[at] = at >> 20;
  const fromPart = (first: number) => ({ headers: { range } }: Call) =>
    parseInt(range.slice("bytes=".length)) >= first * PART;
  requireAtOnce(server, 8, ({ query }) => Number(query.get("partNumber")) > 6);
  await target.store("packs/a", sourceOf(bytes));
  requireAtOnce(server, 8, fromPart(2));
  await assertReads(target, "packs/a", bytes);
  assert.equal(count(server, "GET"), 14);
  // Readers that pause have a request each, and 16 parts ahead between them. Others go on without.
  server.fault = () => {};
  server.ops.length = 0;
  const paused = Array.from({ length: 7 }, () => target.read("packs/a")[Symbol.asyncIterator]());
  for (const reader of paused) await reader.next();
  const range = { offset: 5, length: PART + 1 }, part = bytes.subarray(5, PART + 6);
  await assertReads(target, "packs/a", part, { range });
  await target.store("b", twoParts);
  while (count(server, "GET") < 7 + 16 + 2) await setTimeout(10);
  assert.equal(count(server, "GET"), 7 + 16 + 2);
  for (const reader of paused) await reader.return!();
});

faultTest(
  "a part that cannot be read fails the download in its turn",
  {},
  async (server, target) => {
    await target.store("packs/a", large);
    server.fault = ({ headers }) =>
      headers.range?.startsWith(`bytes=${16 << 20}-`) ? refusal(403, "AccessDenied") : undefined;
    let bytes = 0;
    await assert.rejects(async () => {
      for await (const chunk of target.read("packs/a")) bytes += chunk.length;
    }, unavailable(/AccessDenied/));
    assert.equal(bytes, 16 << 20);
  },
);

faultTest("a range may come as 200, and a listing in any order", {}, async (server, target) => {
  await target.store("a", small);
  const pages = [["c", "a"], ["c", "b"]];
  server.fault = ({ op }, serve) => {
    if (op === "GET") return new Response(serve().body, { headers: serve().headers });
    const keys = pages.shift()!.map((key) => `<Contents><Key>${key}</Key></Contents>`).join("");
    const more = `<IsTruncated>${
      pages.length > 0
    }</IsTruncated><NextContinuationToken>t</NextContinuationToken>`;
    return new Response(`<Result>${keys}${more}</Result>`);
  };
  await assertReads(target, "a", SMALL.subarray(7, 16), { range: { offset: 7, length: 9 } });
  assert.deepEqual(await keysOf(target), ["a", "b", "c"]);
});

faultTest("a silent server is given up", {}, async (server) => {
  using target = targetAt(server, {}, 50);
  const end = Promise.withResolvers<void>();
  const stalled = () =>
    new ReadableStream({
      start: (to) => to.enqueue(SMALL),
      pull: (to) => end.promise.then(() => to.close()),
    });
  for (
    const reply of [() => end.promise.then(() => new Response()), () => new Response(stalled())]
  ) {
    server.fault = reply;
    await assert.rejects(keysOf(target), unavailable(/no reply/));
  }
  end.resolve();
});

faultTest("an error never means gone, and shows no key", {}, async (server, target) => {
  server.fault = () => new Response("not found", { status: 404 });
  await assert.rejects(assertReads(target, "a", SMALL), unavailable(/404/));
  await assert.rejects(target.sizeOf("a"), unavailable(/404/));
  server.fault = () => Response.redirect(`${server.endpoint}/elsewhere`, 307);
  await assert.rejects(keysOf(target), unavailable(/307/));
  server.fault = () => refusal(403, "AccessDenied", "KEYID with SECRET");
  await assert.rejects(keysOf(target), unavailable(/\[key\] with \[key\]/));
  using keyless = targetAt(server, { credentials_command: "echo SECRET; exit 3" });
  await assert.rejects(keysOf(keyless), {
    message: "target t: credentials_command: exit status 3",
  });
});

const STRICT = { class: "GLACIER", encryption: "aws:kms", kms_key: "k" };
faultTest("preparing finds what a server ignores", STRICT, async (server, target) => {
  const ignored = {
    "if-none-match": /overwrites/,
    "range": /ignored the range/,
    "x-amz-server-side-encryption": /did not encrypt/,
    "x-amz-content-sha256": /accepts a wrong checksum/,
  };
  await target.prepare();
  for (const [header, line] of Object.entries(ignored)) {
    server.fault = ({ headers }) => void delete headers[header];
    await assert.rejects(target.prepare(), unavailable(line));
  }
  using md5 = targetAt(server, { ...STRICT, checksum: "md5" });
  await md5.prepare();
  await md5.store("a", small);
  assert.equal(
    server.objects.get("a")!.headers["x-amz-server-side-encryption-aws-kms-key-id"],
    "k",
  );
});

faultTest("cold packs are thawed once", { class: "GLACIER" }, async (server, cold) => {
  for (const key of ["packs/a", "packs/b", "label"]) await cold.store(key, small);
  using target = targetAt(server, { thaw_per_day: "4K" });
  assert.ok(cold.isCold && !target.isCold);
  await assertReads(target, "label", SMALL);
  await assert.rejects(assertReads(target, "packs/a", SMALL), { kind: "cold" });
  assert.ok(!server.ops.includes("restore"));
  for (const reader of [target, target, cold]) {
    await reader.thaw("packs/a");
    await assert.rejects(assertReads(reader, "packs/a", SMALL), { kind: "thawing" });
  }
  await assert.rejects(target.thaw("packs/b"), unavailable(/thaw_per_day/));
  assert.equal(server.ops.filter((op) => op === "restore").length, 1);
  server.thaw();
  await clock.sleep(1000);
  await assertReads(target, "packs/a", SMALL);
});

faultTest("polls go by pack, not by file", { class: "GLACIER" }, async (server, target) => {
  await target.store("packs/a", small);
  const readers = (kind: string) =>
    Promise.all(Array.from({ length: 50 }, async () => {
      await assert.rejects(assertReads(target, "packs/a", SMALL), { kind });
    }));
  await assert.rejects(assertReads(target, "packs/a", SMALL), { kind: "cold" });
  server.ops.length = 0;
  await readers("cold");
  await Promise.all([1, 2, 3].map(() => target.thaw("packs/a")));
  assert.deepEqual(server.ops.splice(0), ["restore"]);
  await clock.sleep(3600_000);
  for (let seconds = 0; seconds < 600; seconds += 30) {
    await readers("thawing");
    await clock.sleep(30_000);
  }
  assert.deepEqual(server.ops, ["HEAD", "HEAD"]);
});

/** Answers SlowDown to the first request that matches and to its repetitions, for so long. */
function throttle(server: FaultyS3, matches: (call: Call) => boolean, ms: number): void {
  let until: number | undefined;
  server.fault = (call) =>
    matches(call) && clock.ms < (until ??= clock.ms + ms) ? refusal(503, "SlowDown") : undefined;
}

const TWO_PARTS = LARGE.subarray(0, (8 << 20) + 9), twoParts = sourceOf(TWO_PARTS);
const count = ({ ops }: FaultyS3, wanted: string) => ops.filter((op) => op === wanted).length;
const isLastPart = ({ query }: Call) => query.get("partNumber") === "2";

faultTest("an upload outlasts minutes of throttling at each step", {}, async (server, target) => {
  for (const step of ["HEAD", "begin", "part", "complete", "GET"]) {
    throttle(server, (call) => call.op === step && (step !== "part" || isLastPart(call)), 300_000);
    notes.length = 0;
    await target.store(`packs/${step}`, twoParts);
    await assertReads(target, `packs/${step}`, TWO_PARTS, { uncached: true });
    assert.match(notes.join(), /^target t: the server is throttling[^,]*$/);
    assert.ok(count(server, step) < 40, "the pauses grow");
    if (step !== "part") assert.equal(count(server, "part"), 2);
    if (step !== "begin") assert.equal(count(server, "begin"), 1);
    server.ops.length = 0;
  }
  throttle(server, () => true, 300_000);
  await assert.rejects(assertReads(target, "packs/GET", SMALL), unavailable(/SlowDown/));
  throttle(server, isLastPart, Infinity);
  await assert.rejects(target.store("a", twoParts), unavailable(/SlowDown/));
  assert.equal(server.uploads.size, 0);
});

faultTest("a bucket that refuses writes costs minutes only once", {}, async (server, target) => {
  const msOfFailure = async () => {
    const began = clock.ms;
    await assert.rejects(target.store("packs/a", twoParts), unavailable(/SlowDown/));
    return clock.ms - began;
  };
  throttle(server, isLastPart, Infinity);
  assert.ok(await msOfFailure() >= 600_000);
  assert.ok(await msOfFailure() < 10_000);
  await target.store("packs/small", sourceOf(SMALL));
  assert.ok(await msOfFailure() >= 600_000);
});

faultTest("after a conflict an upload begins anew", {}, async (server, target) => {
  let conflicts = 0, rival = () => {};
  server.fault = ({ op }) => {
    if (op !== "complete" && op !== "PUT" || conflicts-- <= 0) return;
    server.uploads.clear();
    rival();
    return refusal(409, "ConditionalRequestConflict");
  };
  for (const bytes of [SMALL, TWO_PARTS]) {
    conflicts = 2;
    await target.store(`${bytes.length}`, sourceOf(bytes));
    await assertReads(target, `${bytes.length}`, bytes);
  }
  assert.deepEqual([count(server, "begin"), count(server, "complete")], [3, 3]);
  conflicts = Infinity;
  await assert.rejects(target.store("a", small), unavailable(/409/));
  rival = () => server.objects.set("a", { bytes: Uint8Array.from(SMALL), headers: {} });
  await assert.rejects(target.store("a", twoParts), { kind: "exists" });
});

faultTest("preparing tries a thaw, or says that it did not", {}, async (server, warm) => {
  const said = async (target: S3Target) => {
    notes.length = 0;
    await target.prepare();
    return notes.join("\n");
  };
  using cold = targetAt(server, { class: "GLACIER", thaw_tier: "Bulk", thaw_per_day: "1" });
  using lukewarm = targetAt(server, { cold: true });
  using mistaken = targetAt(server, { class: "GLACIER", cold: false });
  assert.match(await said(warm), /thawing was not tried/);
  assert.match(await said(lukewarm), /thawing could not be tried/);
  await assert.rejects(mistaken.prepare(), unavailable(/set cold = true/));
  assert.equal(count(server, "restore"), 0);
  const orders: string[] = [];
  server.fault = ({ op, body }) =>
    void (op === "restore" && orders.push(new TextDecoder().decode(body)));
  assert.match(await said(cold), /took an order to thaw/);
  assert.match(orders.join(), /<Tier>Bulk</);
  const refusals = [
    [403, "AccessDenied", /s3:RestoreObject/],
    [400, "InvalidArgument", /set thaw_tier/],
  ] as const;
  for (const [status, code, advice] of refusals) {
    server.fault = ({ op }) => op === "restore" ? refusal(status, code) : undefined;
    await assert.rejects(cold.prepare(), unavailable(advice));
  }
  assert.equal(server.objects.size, 0);
});

faultTest("an archive begins with keys that may not delete", {}, async (server, target) => {
  server.fault = ({ op }) => op === "DELETE" ? refusal(403, "AccessDenied") : undefined;
  await initArchive({ ...new Site(["t"]).env(), targets: new Map([["t", target]]) });
  assert.match(notes.at(-1)!, /may not delete/);
});

const UNCONDITIONAL = { conditional_writes: false };
faultTest("a server without If-None-Match", UNCONDITIONAL, async (server, target) => {
  using strict = targetAt(server);
  server.fault = ({ headers }) => void delete headers["if-none-match"];
  await assert.rejects(strict.prepare(), unavailable(/overwrites.*conditional_writes = false/));
  server.fault = ({ headers }) =>
    headers["if-none-match"] ? refusal(501, "NotImplemented") : undefined;
  await assert.rejects(strict.prepare(), unavailable(/501.*conditional_writes = false/));
  await target.prepare();
  // Another host stores the key while this one is throttled, sends its parts, or has just ended.
  const theirs = { bytes: Uint8Array.from(SMALL), headers: { "x-amz-meta-upload": "theirs" } };
  for (
    const [step, source] of [["throttled", small], ["part", twoParts], ["PUT", small]] as const
  ) {
    server.fault = ({ op, key }, serve) => {
      if (op !== (step === "part" ? "part" : "PUT")) return;
      const reply = step === "throttled" && !server.objects.has(key)
        ? refusal(503, "SlowDown")
        : serve();
      if (step !== "throttled" || !reply.ok) server.objects.set(key, theirs);
      return reply;
    };
    await assert.rejects(target.store(step, source), { kind: "exists" });
    assert.equal(server.objects.get(step), theirs);
  }
});

Deno.test("the bucket is found in the path, or in the host's name", async () => {
  const found = (s3: string, more = {}) => {
    const { isVirtualHosted, bucket, prefix } = bucketAddress(v.parse(S3, { s3, ...more }));
    return `${isVirtualHosted ? "host" : "path"} ${bucket} ${prefix}`;
  };
  assert.equal(found("https://b.s3.amazonaws.com"), "host b ");
  assert.equal(found("https://b.s3.eu-west-1.amazonaws.com/p/q"), "host b p/q/");
  assert.equal(found("https://s3.eu-west-1.amazonaws.com/b/p"), "path b p/");
  assert.equal(found("https://bucket.vpce-1.s3.eu-west-1.vpce.amazonaws.com/b"), "path b ");
  assert.equal(found("https://b.s3.eusc-de-east-1.amazonaws.eu"), "host b ");
  assert.equal(found("https://b.s3.us-iso-east-1.c2s.ic.gov"), "host b ");
  assert.equal(found("https://eu.s3.example.org/b"), "path b ");
  assert.equal(found("https://b.example.org/p", { virtual_hosted: true }), "host b p/");
  await using server = new FaultyS3();
  server.isVirtualHosted = true;
  using target = targetAt(server, { s3: `${server.endpoint}/p`, virtual_hosted: true });
  await target.prepare();
  await target.store("a/b", small);
  assert.deepEqual([[...server.objects.keys()], await keysOf(target)], [["p/a/b"], ["a/b"]]);
  using mistaken = targetAt(server, { s3: `${server.endpoint}/p` });
  await assert.rejects(mistaken.prepare(), unavailable(/virtual_hosted/));
});

faultTest("a refusal names the key that helps", {}, async (server, target) => {
  const refusals = [
    [403, "InvalidAccessKeyId", /credentials or credentials_command/],
    [403, "AccessDenied", /s3:PutObject/],
    [403, "RequestTimeTooSkewed", /clock/],
    [400, "AuthorizationHeaderMalformed", /set region/],
    [301, "PermanentRedirect", /endpoint into s3/],
    [400, "InvalidStorageClass", /set class/],
    [400, "KMS.NotFoundException", /kms_key/],
    [403, "SecondLevelDomainForbidden", /virtual_hosted/],
  ] as const;
  for (const [status, code, advice] of refusals) {
    server.fault = () => refusal(status, code);
    await assert.rejects(
      target.store("a", small),
      unavailable(RegExp(`${code}.*; .*${advice.source}`)),
    );
  }
  using secure = targetAt({ endpoint: server.endpoint.replace("http", "https") });
  await assert.rejects(keysOf(secure), unavailable(/begin s3 with http:/));
});

Deno.test("a server that has stopped is not only blamed on its address", async () => {
  const server = new FaultyS3();
  using target = targetAt(server);
  await server[Symbol.asyncDispose]();
  await assert.rejects(keysOf(target), unavailable(/refused.*; start the server, or correct/));
});

Deno.test("the region is found in the names of all of AWS's partitions", () => {
  const regions = ["eu-west-1", "us-gov-east-1", "cn-north-1", "us-isob-east-1", "eusc-de-east-1"];
  for (const region of regions) {
    const s3 = `https://my-data-1.s3.${region}.example.org`;
    assert.equal(regionOf(v.parse(S3, { s3, virtual_hosted: true })), region);
  }
});

faultTest("in a reply of status 200, the error's code decides", {}, async (server, target) => {
  const completeWith = (code: string, times: number) => {
    server.ops.length = 0;
    server.fault = ({ op }) => op === "complete" && times-- > 0 ? refusal(200, code) : undefined;
    return target.store(`packs/${code}`, twoParts);
  };
  await assert.rejects(
    completeWith("QuotaExceeded", Infinity),
    unavailable(/HTTP 200: QuotaExceeded.*the bucket is full/),
  );
  assert.equal(count(server, "complete"), 3);
  await completeWith("SlowDown", 5);
  assert.deepEqual([count(server, "begin"), count(server, "complete")], [1, 6]);
  await completeWith("ConditionalRequestConflict", 1);
  assert.equal(count(server, "begin"), 2);
});

faultTest("keys that may not list uploads are named by init", {}, async (server, target) => {
  await target.prepare();
  assert.equal(target.takeSweepRefusal(), false);
  server.fault = ({ op }) => op === "uploads" ? refusal(403, "AccessDenied") : undefined;
  await target.prepare();
  assert.match(notes.at(-1)!, /unfinished uploads .* s3:ListBucketMultipartUploads/);
  assert.deepEqual([target.takeSweepRefusal(), target.takeSweepRefusal()], [true, undefined]);
});

faultTest("init accepts a server that cannot list uploads", {}, async (server, target) => {
  server.fault = ({ op }) => op === "uploads" ? refusal(501, "NotImplemented") : undefined;
  await target.prepare();
  assert.deepEqual([count(server, "uploads") > 0, target.takeSweepRefusal()], [true, undefined]);
});

faultTest("our old uploads are aborted, and no others", {}, async (server, target) => {
  const old = { "packs/old": 0, "catalog/points/1": 0, "manifests/old": 0 };
  for (const [key, at] of Object.entries({ ...old, "packs/new": Date.now(), other: 0 })) {
    server.uploads.set(key, { key, at: new Date(at), headers: {}, parts: [] });
  }
  await target.store("a", large);
  assert.deepEqual([...server.uploads.keys()], ["packs/new", "other"]);
});

Deno.test("TLS with a site's own CA", async () => {
  using stack = new DisposableStack();
  const cwd = stack.adopt(
    Deno.makeTempDirSync(),
    (dir) => Deno.removeSync(dir, { recursive: true }),
  );
  const issue = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256";
  const script = `${issue} -subj /CN=site -keyout ca.key -out ca
    ${issue} -subj /CN=s3 -keyout key -out cert -CA ca -CAkey ca.key \
      -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE`;
  execFileSync("sh", ["-ec", script], { cwd, stdio: "pipe" });
  const [cert, key] = ["cert", "key"].map((name) => Deno.readTextFileSync(`${cwd}/${name}`));
  await using server = new FaultyS3({ cert, key });
  using trusting = targetAt(server, { ca: `${cwd}/ca` }), wary = targetAt(server);
  await trusting.prepare();
  await assert.rejects(wary.prepare(), unavailable(/certificate/));
  // Large bodies take another way, which must check the certificate too.
  const megabytes = sourceOf(new Uint8Array(2 << 20)), before = server.ops.length;
  await assert.rejects(wary.store("b", megabytes), unavailable(/certificate/));
  assert.equal(server.ops.length, before);
  await trusting.store("b", megabytes);
  const upload = `import { Transport } from "${TRANSPORT}";
    const transport = new Transport("${server.endpoint}", [], 60_000, { call: (send) => send() });
    const body = new Uint8Array(2 << 20);
    await transport.handle({ method: "PUT", path: "/c", query: {}, headers: {}, body });
    Deno.exit(0);`;
  const env = { DENO_CERT: `${cwd}/ca` };
  const { code, err } = await run(Deno.execPath(), ["eval", upload], { env });
  assert.equal(code, 0, err);
});

Deno.test("TLS with a self-signed certificate that is marked as an authority", async () => {
  using stack = new DisposableStack();
  const cwd = stack.adopt(
    Deno.makeTempDirSync(),
    (dir) => Deno.removeSync(dir, { recursive: true }),
  );
  const script = `issue() {
      openssl req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=s3 -keyout $1.key >request
      printf 'basicConstraints=critical,CA:TRUE\\nsubjectAltName=%s' $2 >extensions
      openssl x509 -req -in request -signkey $1.key -days $3 -extfile extensions -out $1
    }
    issue good IP:127.0.0.1 2; issue other IP:127.0.0.1 2; issue misnamed DNS:s3.example 2
    printf '[ca]\\ndefault_ca=c\\n[c]\\ndatabase=db\\nserial=serial\\npolicy=p\\n[p]\\nCN=supplied' >conf
    issue expired IP:127.0.0.1 2; touch db
    openssl ca -batch -config conf -selfsign -keyfile expired.key -in request -extfile extensions \\
      -md sha256 -create_serial -outdir . -notext -out expired -startdate 200101000000Z -enddate 200102000000Z`;
  execFileSync("sh", ["-ec", script], { cwd, stdio: "pipe" });
  const serverWith = (name: string) => {
    const [cert, key] = [name, `${name}.key`].map((file) =>
      Deno.readTextFileSync(`${cwd}/${file}`)
    );
    return new FaultyS3({ cert, key });
  };
  const refused = [
    ["good", null, /set ca/],
    ["other", "good", /set ca/],
    ["misnamed", "misnamed", /subjectAltName/],
    ["expired", "expired", /renew/],
  ] as const;
  for (const [shown, trusted, advice] of refused) {
    await using server = serverWith(shown);
    using target = targetAt(server, trusted ? { ca: `${cwd}/${trusted}` } : {});
    await assert.rejects(target.store("a", small), unavailable(advice));
    assert.deepEqual(server.ops, []);
  }
  await using server = serverWith("good");
  using target = targetAt(server, { ca: `${cwd}/good` });
  await target.prepare();
  await target.store("a", twoParts);
  await assertReads(target, "a", TWO_PARTS);
  using hasty = targetAt(server, { ca: `${cwd}/good` }, 200);
  const end = Promise.withResolvers<void>();
  const stalled = () =>
    new ReadableStream({ start: (to) => to.enqueue(SMALL), pull: () => end.promise });
  for (
    const reply of [() => end.promise.then(() => new Response()), () => new Response(stalled())]
  ) {
    server.fault = reply;
    await assert.rejects(keysOf(hasty), unavailable(/no reply/));
  }
  end.resolve();
});

Deno.test("keys in the forms that other programs keep them in", () => {
  const forms = [
    "ID:s/+=\n",
    "ID\ns/+=",
    "# keys\n[b]\naws_access_key_id=B\n[default]\naws_secret_access_key = s/+=\naws_access_key_id = ID",
    "export AWS_ACCESS_KEY_ID='ID'\nexport AWS_SECRET_ACCESS_KEY=\"s/+=\"",
    '{"Version":1,"SecretAccessKey":"s/+=","AccessKeyId":"ID","SessionToken":null}',
    "access_key = ID\nsecret_key = s/+=",
  ];
  for (const form of forms) {
    assert.deepEqual(parseKeys(form), { accessKeyId: "ID", secretAccessKey: "s/+=" });
  }
  assert.equal(parseKeys(`${forms[3]}\nAWS_SESSION_TOKEN=t`)?.sessionToken, "t");
  for (const form of ["", "ID", "access_key: ID"]) assert.equal(parseKeys(form), null);
});
