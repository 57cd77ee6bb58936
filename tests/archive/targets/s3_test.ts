/** The S3 target, against a real server and against one that fails and lies. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import * as v from "valibot";
import { packOfKey } from "../../../archive/pack/manifest.ts";
import { DAY_MS } from "../../../archive/policy/units.ts";
import { initArchive } from "../../../archive/state/ownership.ts";
import { S3 } from "../../../archive/policy/schema.ts";
import { openTarget } from "../../../archive/targets/open.ts";
import { S3Target } from "../../../archive/targets/s3/bucket.ts";
import { parseKeys } from "../../../archive/targets/s3/credentials.ts";
import { sourceOf } from "../../../archive/base/target.ts";
import { Site } from "../model/site.ts";
import { textsOf, Yard } from "../reclaim/yard.ts";
import { FaultyS3, refusal } from "../../helpers/faulty_s3.ts";
import { testUnless } from "../../helpers/needs.ts";
import { startRadosgw, whyNoRadosgw } from "../../helpers/radosgw.ts";
import { assertReads, keysOf, LARGE, SMALL, targetSuite } from "./suite.ts";

const small = sourceOf(SMALL), large = sourceOf(LARGE);
const unavailable = (message: RegExp) => ({ kind: "unavailable", message });

/** Its time passes only in pauses. */
const clock = {
  ms: 0,
  now: () => clock.ms,
  sleep: (ms: number) => Promise.resolve(void (clock.ms += ms)),
};

function targetAt(
  { endpoint }: { endpoint: string },
  more = {},
  deadlineMs = 60_000,
  name = "t",
): S3Target {
  const given = { s3: `${endpoint}/vault`, credentials_command: "echo KEYID:SECRET", ...more };
  return new S3Target(name, v.parse(S3, given), clock, { deadlineMs, pausesMs: [0, 0] });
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
  using cold = targetAt(server, { ...settings, cold: true });
  await cold.prepare();
  using classless = targetAt(server, { ...settings, class: "NONE" });
  await assert.rejects(classless.prepare(), unavailable(/HTTP 400/));
  using stranger = targetAt(server);
  await assert.rejects(stranger.prepare(), unavailable(/HTTP 403: InvalidAccessKeyId/));
});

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

faultTest("old uploads of packs are aborted, and no others", {}, async (server, target) => {
  for (const [key, at] of Object.entries({ "packs/old": 0, "packs/new": Date.now(), other: 0 })) {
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
