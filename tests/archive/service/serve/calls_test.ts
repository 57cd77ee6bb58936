/** The server's calls, and its answers to bad input, on a model volume. */

import assert from "node:assert/strict";
import { BURST } from "../../../../archive/service/serve/admission.ts";
import { serverOf } from "../../../../archive/service/serve/app.ts";
import { MOST_BODY_BYTES, MOST_PATHS } from "../../../../archive/service/serve/protocol.ts";
import { createToken, listTokens, revokeToken } from "../../../../archive/stored/state/tokens.ts";
import { S_IFLNK } from "../../../../format/linux.ts";
import { Rig } from "../../agent/rig.ts";

const DAY_MS = 86_400_000, ALICE = 7, BOB = 8, LAB = 70;
const filesOf = (...paths: string[]) => ({ files: paths.map((path) => ({ path })) });

async function siteOf(rig: Rig) {
  const archive = await rig.archive(), logged: string[] = [], clock = { ms: 0 };
  let open = 0;
  const server = serverOf({
    name: "site",
    open: () => (open++,
      Promise.resolve({
        archive,
        mount: "/mnt",
        [Symbol.dispose]: () => void open--,
      })),
    viewerOf: ({ uid }) => Promise.resolve({ uid, gids: uid === ALICE ? [LAB] : [] }),
    now: () => clock.ms,
    log: (line) => logged.push(line),
  });
  const send = async (token: string, call: string, body?: BodyInit, more = {}) => {
    const [method, path] = call.split(" "), headers = { authorization: `Bearer ${token}`, ...more };
    return await server(
      new Request(new URL(path, "https://host/api/v1/"), { method, headers, body: body ?? null }),
    );
  };
  const callsWith = (token: string) => async (call: string, body?: unknown) => {
    const response = await send(token, call, JSON.stringify(body)), text = await response.text();
    assert.equal(open, 0, "a call that has ended holds nothing");
    return { status: response.status, body: text && JSON.parse(text) };
  };
  const userOf = async (uid: number) => {
    const { token, record } = await createToken(archive, { uid, user: null }, DAY_MS);
    return Object.assign(callsWith(token), { token, id: record.id });
  };
  return {
    archive,
    logged,
    clock,
    send,
    callsWith,
    alice: await userOf(ALICE),
    bob: await userOf(BOB),
  };
}

type User = Awaited<ReturnType<typeof siteOf>>["alice"];

const complete = (rig: Rig, user: User, id: string) =>
  rig.whileRunning(async () => {
    while ((await user(`GET stage/${id}`)).body.completedAt === undefined) await rig.sleep(1000);
  });

Deno.test("a token works until it expires or is revoked, and only its hash is stored", async () => {
  const rig = await Rig.make(), { archive, alice, bob, callsWith } = await siteOf(rig);
  const statusOf = async (call: ReturnType<typeof callsWith>) =>
    (await call("POST archiveinfo", { paths: [] })).status;
  const wrong = alice.token.replace(/.$/, (last) => last === "0" ? "1" : "0");
  for (
    const token of ["", "x", wrong, alice.token.replace(alice.id, bob.id), "scoutfs_../state_"]
  ) {
    assert.equal(await statusOf(callsWith(token)), 401);
  }
  assert.equal((await callsWith("")("GET /no/such/call")).status, 401);
  const { body } = await callsWith("")("GET /.well-known/wlcg-tape-rest-api");
  assert.equal(body.endpoints[0].uri, "https://host/api/v1");
  const stored = rig.disk.get(rig.disk.lookup(rig.disk.at(`.archive/tokens/${alice.id}`))!);
  assert.doesNotMatch([...stored.xattrs].join(), new RegExp(alice.token.slice(-64)));
  await revokeToken(archive, bob.id);
  assert.deepEqual([await statusOf(alice), await statusOf(bob)], [200, 401]);
  rig.now += DAY_MS;
  assert.equal(await statusOf(alice), 401);
  await createToken(archive, { uid: BOB, user: null }, DAY_MS);
  rig.disk.crash();
  assert.equal((await listTokens(await rig.archive())).length, 1);
});

Deno.test("a bad path fails alone, and nothing is told of what the user cannot reach", async () => {
  const rig = await Rig.make(), { disk } = rig, secret = rig.file("closed/secret");
  const good = ["lab/a b", "lab/100%20", 'lab/<b>\n"', "lab/\udcff"].map((path) => rig.file(path));
  const own = (path: string, fields: object) =>
    Object.assign(disk.edit(disk.lookup(disk.at(path))!), fields);
  own("closed", { mode: 0o40700 });
  own("lab", { mode: 0o40750, gid: LAB });
  for (
    const [name, target] of [
      ["out", "/etc/passwd"],
      ["up", "../../etc/passwd"],
      ["in", "/mnt/closed/secret"],
    ]
  ) {
    disk.create(disk.at(`lab/${name}`), { mode: S_IFLNK | 0o777, target });
  }
  await rig.release({ wait: true });
  const { alice, bob } = await siteOf(rig);
  const sent = ["/lab/a%20b", "/lab/100%20", '/lab/<b>\n"', "/lab/%FF"];
  const bad = {
    "No such file or directory": [
      "/none",
      "/../etc/passwd",
      "/%2e%2e/etc/passwd",
      "/lab/out",
      "/lab/up",
      "/.archive/state",
      "/lab/\0",
    ],
    "Permission denied": ["/closed/secret", "/closed/none", "/closed/../lab/a b", "/lab/in"],
    "Is a directory": ["/lab"],
  };
  const failures = Object.entries(bad).flatMap(([error, paths]) =>
    paths.map((path) => ({ path, error }))
  );
  const paths = [...sent, ...failures.map(({ path }) => path)];
  assert.deepEqual((await alice("POST archiveinfo", { paths })).body, [
    ...sent.map((path) => ({ path, locality: "TAPE" })),
    ...failures,
  ]);
  const { status, body: { requestId } } = await alice("POST stage/", filesOf(...paths));
  assert.equal(status, 201);
  await complete(rig, alice, requestId);
  assert.deepEqual((await alice(`GET stage/${requestId}`)).body.files, [
    ...sent.map((path) => ({ path, state: "COMPLETED" })),
    ...failures.map((one) => ({ ...one, state: "FAILED" })),
  ]);
  for (const file of good) file.reads();
  assert.ok(secret.isOffline());

  const listed = (await bob("POST /scoutfs/v1/status", { paths: [{ path: "/" }] })).body;
  assert.deepEqual(listed.map(({ path }: { path: string }) => path).sort(), ["/closed", "/lab"]);
  assert.deepEqual((await bob("GET /scoutfs/v1/requests")).body, []);
  const calls = [
    "GET stage/ID",
    "DELETE stage/ID",
    "POST stage/ID/cancel",
    "POST release/ID",
    "GET /scoutfs/v1/requests/ID",
    "GET /scoutfs/v1/requests/ID/files",
    "POST /scoutfs/v1/requests/ID/cancel",
  ];
  for (const call of calls) {
    const answerFor = async (id: string) =>
      JSON.stringify(
        await bob(call.replace("ID", id), call.startsWith("POST") ? { paths } : undefined),
      ).replace(id, "ID");
    assert.match(await answerFor(requestId), /^{"status":404/);
    assert.equal(await answerFor(requestId), await answerFor("0123456789abcdef"));
  }
});

Deno.test("holds follow diskLifetime, and end with a release by any spelling of the path", async () => {
  const rig = await Rig.make(), { alice, bob } = await siteOf(rig);
  const files = ["a b", "c", "d"].map((name) => rig.file(name));
  await rig.copy();
  const ask = async (...lifetimes: string[]) =>
    await alice("POST stage", {
      files: lifetimes.map((diskLifetime, i) => ({
        path: ["/a%20b", "/c", "/d"][i],
        diskLifetime,
        targetedMetadata: {},
      })),
    });
  const keepOf = async (id: string) => (await alice(`GET /scoutfs/v1/requests/${id}`)).body.keepMs;
  const held = async () => {
    await rig.release();
    return files.map((file, i) => file.isOffline() ? "" : "acd"[i]).join("");
  };
  for (const lifetime of ["3d", "-PT1H", ""]) assert.equal((await ask(lifetime)).status, 400);
  const long = (await ask("P1Y")).body.requestId;
  assert.equal(await keepOf(long), rig.policy.requests.mostKeepMs);
  assert.equal((await alice(`DELETE stage/${long}`)).status, 200);
  assert.equal((await alice(`GET stage/${long}`)).status, 404);
  const id = (await ask("PT1H", "PT2H", "PT1M")).body.requestId;
  assert.equal(await keepOf(id), 7_200_000);
  await complete(rig, alice, id);
  assert.equal((await alice(`POST stage/${id}/cancel`, { paths: ["/c", "/other"] })).status, 400);
  await bob("POST release/gfal2-placeholder-id", { paths: ["/c"] });
  assert.equal(await held(), "acd");
  await alice(`POST release/${id}`, { paths: ["/c"] });
  assert.equal(await held(), "ad");
  await alice("POST release/gfal2-placeholder-id", { paths: ["a b"] });
  assert.equal(await held(), "d");
});

Deno.test("localities come from the judge", async () => {
  const rig = await Rig.make(["a", "b"]), { alice } = await siteOf(rig);
  const localities = async () =>
    (await alice("POST archiveinfo", { paths: ["f", "empty"] })).body.map((
      { locality }: { locality: string },
    ) => locality).join();
  rig.file("f");
  rig.file("empty", 0);
  assert.equal(await localities(), "DISK,NONE");
  await rig.copy();
  assert.equal(await localities(), "DISK_AND_TAPE,NONE");
  await rig.release();
  assert.equal(await localities(), "TAPE,NONE");
  for (const place of Object.values(rig.places)) place.objects.delete(place.packs()[0]);
  await rig.verify();
  assert.equal(await localities(), "LOST,NONE");
});

Deno.test("past the limits of body, paths, calls under way and rate, calls are refused unread", async () => {
  const rig = await Rig.make(), { alice, bob, send, clock, logged } = await siteOf(rig);
  const statusOf = async (body: BodyInit, headers = {}) =>
    (await send(alice.token, "POST stage", body, headers)).status;
  for (
    const body of [
      "",
      "{",
      "[]",
      "null",
      '{"files":[]}',
      '{"files":[{"path":1}]}',
      "[".repeat(1e5),
      Uint8Array.of(255),
    ]
  ) {
    assert.equal(await statusOf(body), 400);
  }
  assert.equal(
    await statusOf(JSON.stringify({ files: Array(MOST_PATHS + 1).fill({ path: "" }) })),
    413,
  );
  assert.equal(await statusOf(`[${"{},".repeat(1e6)}`), 413);
  assert.equal(await statusOf(JSON.stringify(filesOf('\\"'.concat("{[,".repeat(1e6))))), 201);
  let pulled = 0;
  const endless = () =>
    new ReadableStream(
      { pull: (to) => (pulled += 1 << 16, to.enqueue(new Uint8Array(1 << 16))) },
      { highWaterMark: 0 },
    );
  assert.equal(await statusOf(endless(), { "content-length": `${MOST_BODY_BYTES + 1}` }), 413);
  assert.equal((await send("wrong", "POST stage", endless())).status, 401);
  assert.equal(pulled, 0);
  assert.equal(await statusOf(endless()), 413);
  assert.ok(pulled < 2 * MOST_BODY_BYTES);

  const slow = [new TransformStream(), new TransformStream()],
    ends = slow.map(({ readable }) => statusOf(readable));
  for (const { writable } of slow) {
    const writer = writable.getWriter();
    await writer.write(Uint8Array.of(32));
    assert.equal(await statusOf("{"), 400, "a body weighs what has come of it");
    await writer.write(new Uint8Array(MOST_BODY_BYTES - 2).fill(32));
    await writer.write(Uint8Array.of(32));
    writer.releaseLock();
  }
  assert.equal(await statusOf("{"), 429);
  assert.equal((await send(bob.token, "POST stage", "{")).status, 400);
  for (const { writable } of slow) await writable.close();
  assert.deepEqual(await Promise.all(ends), [400, 400]);

  clock.ms += 60_000;
  const statuses = await Array.fromAsync(
    { length: BURST + 1 },
    async () => (await alice("GET stage/x")).status,
  );
  assert.deepEqual(statuses, [...Array(BURST).fill(404), 429]);
  assert.equal((await bob("GET stage/x")).status, 404);
  clock.ms += 1000;
  assert.equal((await alice("GET stage/x")).status, 404);
  assert.deepEqual(logged, []);
});

Deno.test("paths lose duplicate slashes in every call, and a poll names each once", async () => {
  const rig = await Rig.make(), { alice } = await siteOf(rig), paths = ["/d//f", "//d/f", "/d/f"];
  rig.file("d/f");
  assert.deepEqual((await alice("POST archiveinfo", { paths: ["//d///f"] })).body, [
    { path: "/d/f", locality: "DISK" },
  ]);
  const staged = (await alice("POST stage", filesOf(...paths))).body.requestId;
  const own =
    (await alice("POST /scoutfs/v1/requests", { paths: filesOf(...paths).files })).body.id;
  for (const [id, call] of [[staged, `release/${staged}`], [own, `stage/${own}/cancel`]]) {
    await complete(rig, alice, id);
    const { files } = (await alice(`GET stage/${id}`)).body;
    assert.deepEqual(files, [{ path: "/d/f", state: "COMPLETED" }]);
    assert.equal((await alice(`POST ${call}`, { paths: ["///d/f"] })).status, 200);
  }
  assert.equal(await rig.release({ wait: true }), "d/f done");
});

Deno.test("archiveinfo answers for the beginning of a list that is past any limit", async () => {
  const rig = await Rig.make(), { alice, send } = await siteOf(rig);
  const long = `/${'é",]'.repeat(10_000)}`;
  rig.file("f");
  for (const [path, sent, answered] of [["f", 9 * MOST_PATHS, MOST_PATHS], [long, 200, 139]]) {
    const body = new Blob([JSON.stringify({ paths: Array(sent).fill(path) })]);
    const response = await send(alice.token, "POST archiveinfo", body, {
      "content-length": `${body.size}`,
    });
    const files = await response.json();
    assert.deepEqual([response.status, files.length, files.at(-1).path], [200, answered, path]);
  }
});

Deno.test("small calls run side by side, and releases wait where others are refused", async () => {
  const rig = await Rig.make(), { alice, send } = await siteOf(rig);
  const paths = Array.from({ length: BURST + 10 }, (_, i) => `f${i}`);
  const files = paths.map((path) => rig.file(path, 10));
  const atOnce = async (call: string, bodies: object[]) => {
    const all = await Promise.all(
      bodies.map((one) => send(alice.token, call, JSON.stringify(one))),
    );
    await Promise.all(all.map((response) => response.text()));
    return [...new Set(all.map(({ status }) => status))];
  };
  await complete(rig, alice, (await alice("POST stage", filesOf(...paths))).body.requestId);
  const few = paths.slice(0, 8).map((path) => ({ paths: [{ path }], recursive: true }));
  assert.deepEqual(await atOnce("POST /scoutfs/v1/status", few), [200]);
  assert.deepEqual(await atOnce("POST /scoutfs/v1/requests", few), [201]);
  const each = paths.map((path) => ({ paths: [path] }));
  assert.deepEqual(await atOnce("POST release/gfal2-placeholder-id", each), [200]);
  await rig.once();
  await rig.release({ wait: true });
  assert.ok(files.every((file) => file.isOffline()));
});
