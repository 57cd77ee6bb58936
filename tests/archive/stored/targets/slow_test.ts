/**
 * Slow and odd servers: deadlines, proxies, clocks and keys. `SCOUTFS_LONG=1` also sends a pack through
 * a real `rclone serve s3` whose completion takes two minutes.
 */

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import * as v from "valibot";
import { runOnce } from "../../../../archive/agent/run.ts";
import { Dispatcher } from "../../../../archive/transfer/nodes/dispatcher.ts";
import { jobsFolder } from "../../../../archive/transfer/nodes/jobs.ts";
import type { Member } from "../../../../archive/transfer/nodes/member.ts";
import { Rig } from "../../agent/rig.ts";
import { Monitor } from "../../../../archive/base/monitor.ts";
import { sourceOf } from "../../../../archive/base/target.ts";
import { S3 } from "../../../../archive/base/policy/schema.ts";
import { DirectoryTarget } from "../../../../archive/stored/targets/directory.ts";
import { DiskFile } from "../../../../archive/stored/targets/disk_file.ts";
import { S3Target } from "../../../../archive/stored/targets/s3/bucket.ts";
import { parseKeys } from "../../../../archive/stored/targets/s3/credentials.ts";
import { proxyVariableFor } from "../../../../archive/stored/targets/s3/proxy.ts";
import { type Call, FaultyS3, refusal } from "../../../helpers/faulty_s3.ts";
import { Installation, system } from "../../../helpers/installation.ts";
import { testUnless } from "../../../helpers/needs.ts";
import { startS3, whyNoServer } from "../../../helpers/s3_servers.ts";
import { until, whyNoMounts } from "../../../helpers/volume.ts";
import { assertReads, keysOf, LARGE, SMALL } from "./suite.ts";

const MINUTE_MS = 60_000;
const TWO_PARTS = LARGE.subarray(0, (8 << 20) + 9);

/** A server and a target on it. The target's time passes only in pauses. */
class Bench implements AsyncDisposable {
  readonly server = new FaultyS3();
  /** In memory, since a sync on a disk that other tests fill can outlast `SHORT_MS`. */
  readonly dir = Deno.makeTempDirSync({ dir: "/dev/shm", prefix: "scoutfs-target-" });
  readonly notes: string[] = [];
  now = Date.now();
  onPause = () => {};
  readonly #opened = new DisposableStack();

  target(more = {}, deadlineMs = MINUTE_MS): S3Target {
    const s3 = `${this.server.endpoint}/vault`;
    const settings = v.parse(S3, { s3, credentials_command: "echo ID:SECRET", ...more });
    const sleep = (ms: number) => (this.now += ms, Promise.resolve(this.onPause()));
    const monitor = new Monitor((line) => void this.notes.push(line));
    const env = { clock: { now: () => this.now, monotonic: () => this.now, sleep }, monitor };
    return this.#opened.use(new S3Target("t", settings, env, { deadlineMs, pausesMs: [0, 0] }));
  }

  count(op: string): number {
    return this.server.ops.filter((one) => one === op).length;
  }

  /** Answers the call only when the target has asked so often whether the server lives. */
  answerAfterLooks(
    op: string,
    looks: number,
    answer = (_: Promise<void>, serve: () => Response) => _.then(serve),
  ): void {
    let left = 0, done = Promise.withResolvers<void>();
    this.server.fault = (call, serve) => {
      if (call.key === "probe-alive" && --left === 0) done.resolve();
      if (call.op !== op) return;
      [left, done] = [looks, Promise.withResolvers<void>()];
      return answer(done.promise, serve);
    };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#opened.dispose();
    await this.server[Symbol.asyncDispose]();
    await Deno.remove(this.dir, { recursive: true });
  }
}

function benchTest(name: string, fn: (bench: Bench) => Promise<void>): void {
  Deno.test(name, async () => {
    await using bench = new Bench();
    await fn(bench);
  });
}

/** Short, and still enough for a look at the server on a busy machine. */
const SHORT_MS = 500;

benchTest("long work of a server that answers other requests is waited for", async (b) => {
  const target = b.target({}, SHORT_MS), bytes = sourceOf(TWO_PARTS);
  b.answerAfterLooks("complete", 2);
  await target.store("a", bytes);
  // As AWS does, but without its blanks.
  b.answerAfterLooks("complete", 2, (looked, serve) => {
    const pull = async (to: ReadableStreamDefaultController) => {
      await looked;
      to.enqueue(await serve().bytes());
      to.close();
    };
    return Promise.resolve(
      new Response(new ReadableStream({ start: (to) => to.enqueue(Uint8Array.of(32)), pull })),
    );
  });
  await target.store("b", bytes);
  // A probe of the uploads begins one too, and aborts it.
  await until(() => b.server.uploads.size === 0, "the probes' end");
  assert.deepEqual([b.count("begin") - b.count("abort"), b.count("complete")], [2, 2]);
  b.answerAfterLooks("PUT", 2);
  await target.store("c", sourceOf(SMALL));
  b.server.pageKeys = 10;
  b.answerAfterLooks("list", 2);
  assert.deepEqual(await keysOf(target), ["a", "b", "c"]);
  assert.deepEqual([b.count("PUT"), b.count("list")], [1, 1]);
});

benchTest("a server that dies in a completion is given up", async (b) => {
  const target = b.target({}, SHORT_MS), end = Promise.withResolvers<Response>();
  let looks = 0;
  b.server.fault = ({ op, key }) => {
    if (op === "complete") return end.promise;
    if (key !== "probe-alive" || b.count("complete") === 0) return;
    return looks++, new Response(null, { status: 502 });
  };
  await assert.rejects(target.store("a", sourceOf(TWO_PARTS)), /HTTP 502/);
  // Two probes find the server silent, and the completion outlasts several more.
  assert.deepEqual([looks > 5, b.count("complete")], [true, 1]);
  end.resolve(new Response());
});

benchTest("a completion that outlasts a proxy's patience is not sent again", async (b) => {
  for (const conditional_writes of [true, false]) {
    const key = `${conditional_writes}`, { objects } = b.server;
    b.server.fault = ({ op }, serve) => {
      if (op !== "complete" || !serve().ok) return;
      const object = objects.get(key)!, end = b.now + 3 * MINUTE_MS;
      // Meanwhile rclone shows what has arrived.
      objects.set(key, { bytes: object.bytes.subarray(0, 100), headers: {} });
      b.onPause = () => void (b.now >= end && objects.set(key, object));
      return new Response("<html>", { status: 504 });
    };
    await b.target({ conditional_writes }).store(key, sourceOf(TWO_PARTS));
  }
  assert.equal(b.count("part"), 4);
});

benchTest("a read over a line that breaks again and again comes to its end", async (b) => {
  const target = b.target(), bytes = LARGE.subarray(0, 1 << 20);
  await target.store("a", sourceOf(bytes));
  b.server.fault = async (_, serve) => {
    const reply = serve();
    return new Response((await reply.bytes()).subarray(0, 100_000), reply);
  };
  await assertReads(target, "a", bytes, { range: { offset: 0, length: bytes.length } });
});

benchTest("a directory may take the time of a file's bytes to sync it", async (b) => {
  const target = new DirectoryTarget("t", b.dir, { deadlineMs: SHORT_MS }),
    { sync } = DiskFile.prototype;
  await new DirectoryTarget("t", b.dir).prepare();
  const bytes = LARGE.subarray(0, 1 << 20), draft = (await target.beginDraft(0))!;
  await draft.write(bytes, 0);
  const slowly = async (store: () => Promise<void>) => {
    DiskFile.prototype.sync = function () {
      DiskFile.prototype.sync = sync;
      return setTimeout(2.5 * SHORT_MS).then(() => this.sync());
    };
    await store();
  };
  await slowly(() => target.store("a", sourceOf(bytes)));
  await slowly(() => draft.commit("b", bytes.length));
  await assert.rejects(slowly(() => target.store("c", sourceOf(SMALL))), /no reply for 0.5 s/);
  while (await target.store("c", sourceOf(SMALL)).then(() => false, () => true)) {
    await setTimeout(50);
  }
});

benchTest("a directory without hard links says so, also with EIO", async (b) => {
  const { dlopen, link } = Deno;
  const dlopenNothing = () => ({ symbols: { renameat2: () => -1 } });
  Object.assign(Deno, {
    dlopen: dlopenNothing,
    link: () => Promise.reject({ code: "EIO", message: "" }),
  });
  try {
    const fresh = `${new URL(
      "../../../../archive/stored/targets/directory.ts?fresh",
      import.meta.url,
    )}`;
    const target: DirectoryTarget = new (await import(fresh)).DirectoryTarget("t", b.dir);
    await assert.rejects(
      target.prepare(),
      /neither a hard link nor .*; unless it is failing, set directory/,
    );
  } finally {
    Object.assign(Deno, { dlopen, link });
  }
});

/** Sets these variables of the environment, and takes out all others that name proxies. */
function proxyEnvironment(values: Record<string, string>): Disposable {
  const undo = new DisposableStack(),
    names = ["HTTP", "HTTPS", "ALL", "NO"].map((n) => `${n}_PROXY`);
  const set = (name: string, value?: string) =>
    value === undefined ? Deno.env.delete(name) : Deno.env.set(name, value);
  for (const name of names.flatMap((name) => [name, name.toLowerCase()])) {
    undo.adopt(Deno.env.get(name), (before) => set(name, before));
    set(name, values[name]);
  }
  return undo;
}

const webPage = (status: number) => () =>
  new Response("<html><hr>", { status, headers: { "content-type": "text/html" } });

benchTest("a proxy of the environment is named, and not the keys", async (b) => {
  const proxy = new FaultyS3();
  using _ = proxyEnvironment({ http_proxy: proxy.endpoint.replace("//", "//me:hush@") });
  const isNamed = ({ message }: Error) =>
    /proxy in http_proxy: .* NO_PROXY$/.test(message) && !/hush|credentials/.test(message);
  for (const status of [403, 407, 502]) {
    proxy.fault = webPage(status);
    await assert.rejects(keysOf(b.target()), isNamed);
    await assert.rejects(b.target().sizeOf("a"), isNamed);
  }
  proxy.fault = () => refusal(403, "AccessDenied");
  await assert.rejects(keysOf(b.target()), /; check credentials/);
  await proxy[Symbol.asyncDispose]();
  await assert.rejects(keysOf(b.target()), isNamed);
  // The runtime must agree on what is exempt.
  const lists = ["127.0.0.1", "a.example, 127.0.0.0/8", "*", "localhost", "127.0.0.2,10.0.0.0/8"];
  for (const list of lists) {
    Deno.env.set("NO_PROXY", list);
    for (const host of ["127.0.0.1", "localhost"]) {
      const endpoint = b.server.endpoint.replace("127.0.0.1", host);
      const isExempt = await keysOf(b.target({ s3: `${endpoint}/vault` })).then(
        () => true,
        () => false,
      );
      assert.equal(proxyVariableFor(endpoint), isExempt ? null : "http_proxy", `${host} ${list}`);
    }
  }
  Deno.env.set("NO_PROXY", ".example.org");
  assert.equal(proxyVariableFor("http://s3.example.org"), null);
  assert.equal(proxyVariableFor("http://badexample.org"), "http_proxy");
});

benchTest("a proxy before the server is named, and not the keys", async (b) => {
  using _ = proxyEnvironment({});
  const advice = {
    403: /HTTP 403; this is no reply of S3: check the proxy/,
    413: /client_max_body_size/,
  };
  for (const [status, line] of Object.entries(advice)) {
    b.server.fault = webPage(+status);
    await assert.rejects(b.target().store("a", sourceOf(SMALL)), line);
  }
});

/** When the request was signed. */
const timeOf = ({ headers }: Call): number =>
  Date.parse(headers["x-amz-date"].replace(/^(....)(..)(..)T(..)(..)/, "$1-$2-$3T$4:$5:"));

benchTest("a wrong clock is allowed for and named, whatever the server's code", async (b) => {
  const { server } = b, serverTime = () => Date.now() + 120 * MINUTE_MS;
  await b.target().store("a", sourceOf(SMALL));
  const dated = (
    reply: Response,
  ) => (reply.headers.set("date", new Date(serverTime()).toUTCString()), reply);
  server.fault = (call, serve) =>
    dated(
      Math.abs(timeOf(call) - serverTime()) > 15 * MINUTE_MS
        ? refusal(403, "AccessDenied")
        : serve(),
    );
  assert.equal(await b.target().sizeOf("a"), SMALL.length);
  assert.match(b.notes.join(), /^target t: this host's clock is 120 minutes behind the server's/);
  server.fault = () => dated(refusal(403, "AccessDenied"));
  await assert.rejects(
    keysOf(b.target()),
    /AccessDenied: refused; this host's clock is 120 minutes/,
  );
});

benchTest("a clock that is days ahead aborts no upload of another host", async (b) => {
  const at = new Date(Date.now() - 3 * 1440 * MINUTE_MS);
  b.server.uploads.set("live", { key: "packs/live", at, headers: {}, parts: [] });
  b.server.fault = (_, serve) => {
    const reply = serve();
    reply.headers.set("date", at.toUTCString());
    return reply;
  };
  await b.target().store("a", sourceOf(TWO_PARTS));
  // One listing each for the packs, the catalog and the manifests.
  assert.deepEqual([b.count("uploads"), [...b.server.uploads.keys()]], [3, ["live"]]);
});

/** A target whose command prints a file, and the access key that its next request has. */
function keyed(b: Bench) {
  const file = `${b.dir}/keys`, target = b.target({ credentials_command: `cat ${file}` });
  const give = (AccessKeyId: string, lifeMs?: number) => {
    const Expiration = lifeMs === undefined ? undefined : new Date(b.now + lifeMs);
    Deno.writeTextFileSync(
      file,
      JSON.stringify({ AccessKeyId, SecretAccessKey: "SECRET", Expiration }),
    );
  };
  let id = "";
  b.server.fault = ({ headers }) => {
    id = /Credential=(\w+)/.exec(headers.authorization)![1];
    return id === "REVOKED" ? refusal(400, "ExpiredToken") : undefined;
  };
  const usedAfter = (ms: number) => (b.now += ms, keysOf(target).then(() => id));
  return { give, usedAfter, fail: () => Deno.removeSync(file) };
}

benchTest("keys outlast failures of their command while they are valid", async (b) => {
  const { give, usedAfter, fail } = keyed(b);
  for (
    const [lifeMs, stillValidMs] of [[60 * MINUTE_MS, 55 * MINUTE_MS], [undefined, 10 * MINUTE_MS]]
  ) {
    give("FIRST", lifeMs);
    assert.equal(await usedAfter(0), "FIRST");
    fail();
    assert.deepEqual(
      [await usedAfter(stillValidMs!), await usedAfter(2 * MINUTE_MS)],
      ["FIRST", "FIRST"],
    );
    assert.match(
      b.notes.splice(0).join("\n"),
      /^target t: credentials_command: exit status 1; the last keys .*$/,
    );
    await assert.rejects(usedAfter(4 * MINUTE_MS), /credentials_command: exit status 1$/);
  }
});

benchTest(
  "keys are loaded anew each minute, before they expire, and when they are refused",
  async (b) => {
    const { give, usedAfter } = keyed(b);
    give("FIRST");
    assert.equal(await usedAfter(0), "FIRST");
    give("SHORT", 100_000);
    assert.deepEqual([await usedAfter(50_000), await usedAfter(15_000)], ["FIRST", "SHORT"]);
    give("REVOKED", 40_000);
    await assert.rejects(usedAfter(50_000), /the keys expired at /);
    give("REVOKED");
    await assert.rejects(usedAfter(6000), /ExpiredToken.*check the keys/);
    give("LAST");
    assert.equal(await usedAfter(6000), "LAST");
  },
);

benchTest("a command that leaves a daemon is not waited for, and settings are named", async (b) => {
  const stop = `${b.dir}/fifo`, keys = "access_key=ID\\nsecret_key=S\\nregion=eu-west-1\\n";
  await system("mkfifo", stop);
  await keysOf(b.target({ credentials_command: `printf '${keys}'; cat ${stop} &` }));
  await Deno.writeTextFile(stop, "");
  await keysOf(b.target({ credentials_command: `printf '${keys}'`, region: "eu-west-1" }));
  assert.deepEqual(b.notes, [
    "target t: credentials_command: its region is not used: only region in the configuration counts",
  ]);
});

Deno.test("each field of the keys is used or refused", () => {
  const pair = "aws_access_key_id = ID\naws_secret_access_key = S\n";
  const keys = { accessKeyId: "ID", secretAccessKey: "S" };
  for (const name of ["aws_session_token", "aws_security_token", "access_token"]) {
    assert.deepEqual(parseKeys(`${pair}${name} = T`), { ...keys, sessionToken: "T" });
  }
  assert.deepEqual(parseKeys(`${pair}access_token =\nrole_arn =\noutput = json`), keys);
  const json =
    '{"Credentials": {"AccessKeyId": "ID", "SecretAccessKey": "a\\/\\u002B", "Token": "T", ' +
    '"Expiration": "2030-01-01T00:00:00Z"}}';
  assert.deepEqual(parseKeys(json), {
    ...keys,
    secretAccessKey: "a/+",
    sessionToken: "T",
    expiresAt: Date.UTC(2030, 0),
  });
  for (const [given, secret] of [["a'b\"c", "a'b\"c"], ["'a b\"'", 'a b"']]) {
    assert.equal(parseKeys(`access_key = ID\nsecret_key = ${given}`)?.secretAccessKey, secret);
  }
  const refused = {
    "role_arn = arn:aws:iam::1:role/r": /role_arn is not supported: give a credentials_command/,
    "role_arn = r\nsource_profile = default\ntoken = T": /role_arn is not supported/,
    "aws_secret_access_key = OTHER": /several values for secretAccessKey$/,
    "session_token = é": /HTTP cannot send/,
  };
  for (const [line, why] of Object.entries(refused)) {
    assert.throws(() => parseKeys(pair + line), why);
  }
  assert.throws(
    () => parseKeys("credential_process = /bin/keys"),
    /credential_process is not supp/,
  );
});

benchTest(
  "keys that AWS's programs sign with are not refused for a field beside them",
  async (b) => {
    const pair = "access_key=ID\nsecret_key=S\n",
      keys = { accessKeyId: "ID", secretAccessKey: "S" };
    for (const line of ["mfa_serial=m", "source_profile=p", "credential_process=/bin/keys"]) {
      assert.deepEqual(parseKeys(pair + line), keys);
    }
    assert.equal(parseKeys(`${pair}AWS_ROLE_ARN=r\nAWS_SESSION_TOKEN=T`)?.sessionToken, "T");
    // The second is as `aws sso get-role-credentials` prints it.
    for (const expiration of [1893456000, 1893456000000]) {
      const json = JSON.stringify({ roleCredentials: { ...keys, expiration } });
      assert.deepEqual(parseKeys(json), { ...keys, expiresAt: Date.UTC(2030, 0) });
    }
    assert.deepEqual(parseKeys('{"s3.accessKey": "ID", "s3.secretKey": "S"}'), keys);
    await keysOf(b.target({ credentials_command: `echo '${pair}mfa_serial=m\nexpiration=soon'` }));
    assert.match(b.notes.join("\n"), /its mfa_serial is not used.*\n.*its expiration is not used/);
  },
);

Deno.test("a mover keeps its job while it stores a large pack, and loses it when it hangs", async () => {
  const archive = await (await Rig.make()).archive(), folder = jobsFolder(archive);
  const mover = { copied: 1, storing: 4 * 2 ** 30 };
  const member = { id: "keeper", peers: new Map([["mover", mover]]) } as unknown as Member;
  // Half an hour of looks at the real folder would take seconds.
  const jobs = new Map([["job.mover", 1]]), { prototype } = folder.constructor;
  const { list, remove } = prototype;
  using undo = new DisposableStack();
  undo.defer(() => void Object.assign(prototype, { list, remove }));
  Object.assign(prototype, { list: () => jobs, remove: (name: string) => jobs.delete(name) });
  let now = 0;
  const sleep = (ms: number) => {
    if ((now += ms) >= 40 * MINUTE_MS) mover.storing = 0;
    return Promise.resolve();
  };
  const dispatcher = new Dispatcher({
    ...archive,
    clock: { now: () => now, monotonic: () => now, sleep },
  }, member);
  await Array.fromAsync(dispatcher.ahead(ReadableStream.from([]), () => assert.fail()));
  assert.equal(Math.round(now / MINUTE_MS), 70);
});

Deno.test("the size of a pack is told for as long as it is stored", async () => {
  const rig = await Rig.make(), archive = await rig.archive(), { progress } = archive;
  let storing = 0;
  rig.file("f", 5000);
  rig.before(/^a: read packs/, () => storing = progress.storingBytes);
  await runOnce(archive);
  assert.deepEqual([storing > 5000, progress.storingBytes], [true, 0]);
});

if (Deno.env.get("SCOUTFS_LONG") === "1") {
  const name = "a pack goes through rclone, whose completion takes two minutes";
  testUnless(whyNoMounts() ?? whyNoServer("rclone-slow"), name, async () => {
    await using server = await startS3("rclone-slow");
    await using site = new Installation();
    const file = `${site.mnt}/file`, { endpoint, credentials } = server;
    await site.makeVolume("256M");
    await site.mountVolume();
    Deno.writeTextFileSync(
      site.config,
      `mount = "${site.mnt}"\nspool = "${site.dir}/spool"\nsettle = "0s"\n[target.far]\n` +
        `s3 = "${endpoint}/vault"\ncredentials = "${credentials}"\nconditional_writes = false\n`,
    );
    await site.archive("init");
    await Deno.writeFile(file, new Uint8Array(24 << 20).map((_, i) => i >> 12));
    const sum = await system("sha256sum", file), began = performance.now();
    await site.archive("copy", file);
    console.log(`copied in ${Math.round((performance.now() - began) / 1000)} s`);
    for (const command of ["release", "stage"]) await site.archive(command, file);
    assert.equal(await system("sha256sum", file), sum);
    using target = new S3Target("far", v.parse(S3, { s3: `${endpoint}/vault`, credentials }), {
      clock: { now: Date.now, monotonic: Date.now, sleep: setTimeout },
      monitor: new Monitor(() => {}),
    });
    assert.equal((await Array.fromAsync(target.list("packs/"))).length, 1, "it was sent once");
  });
}
