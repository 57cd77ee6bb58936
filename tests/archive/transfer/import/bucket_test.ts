/** A bucket as a source, on a server that can be made to misbehave. mount_test.ts has a real one. */

import assert from "node:assert/strict";
import { BucketListing } from "../../../../archive/stored/sources/bucket.ts";
import { readingAhead } from "../../../../archive/stored/sources/read_ahead.ts";
import { isDirectory } from "../../../../archive/stored/state/inodes.ts";
import { FaultyS3, refusal } from "../../../helpers/faulty_s3.ts";
import { bucketAt, serve } from "./bucket.ts";
import { ImportRig } from "./rig.ts";

Deno.test("a bucket's objects are imported by any key, and only as they were listed", async () => {
  using rig = await ImportRig.begin();
  await using s3 = new FaultyS3();
  const bytes = (length: number) => rig.bytes(length).slice(), odd = "d/a b+ü%41&\n";
  const objects = new Map(
    Object.entries({ [odd]: 200_000, changed: 9, gone: 9, "folder/": 0, "../up": 1, "a//b": 1 })
      .map(([key, length]) => [`pre/${key}`, bytes(length)]),
  ).set("prefix/other", bytes(1));
  serve(s3, objects);
  rig.sh("echo key:secret >keys");
  const open = (prefix: string) => {
    const address = { s3: `${s3.endpoint}/b/${prefix}`, credentials: `${rig.place.dir}/keys` };
    return BucketListing.open(address, rig.env(), 0o027);
  };
  await assert.rejects(open("pr"), /no object's key begins with this/);
  const problems = await rig.import(await open("pre"));
  assert.deepEqual(problems.map((line) => /pre\/(.*): its key is no path/.exec(line)![1]), [
    "../up",
    "a//b",
  ]);
  assert.ok(!s3.ops.includes("GET"));
  const paths = ["in", "in/changed", "in/d", `in/${odd}`, "in/folder", "in/gone"];
  assert.deepEqual([...rig.disk.tree().keys()].sort(), paths);
  const { mode, mtime, ino } = rig.disk.get(rig.ino(`in/${odd}`));
  assert.deepEqual([mode, mtime], [0o100640, { sec: 1577836800, nsec: 25e7 }]);

  s3.fault = () => refusal(403, "AccessDenied");
  assert.match(await rig.once(), /^imported files wait: source: cannot read .*AccessDenied[^\n]*$/);
  serve(s3, objects.set("pre/changed", bytes(9)));
  objects.delete("pre/gone");
  const outcomes = await rig.copy();
  assert.match(outcomes, /in\/changed failed: its source .*pre\/changed has changed/);
  assert.match(outcomes, /in\/gone failed: its source .*pre\/gone is gone/);
  s3.fault = () => refusal(404, "NoSuchBucket");
  await rig.stage();
  assert.deepEqual(rig.disk.read(ino), objects.get(`pre/${odd}`));
});

Deno.test("a listed size is a claim until the object was read", async () => {
  using rig = await ImportRig.begin();
  await using s3 = new FaultyS3();
  const sizes = { "d/parts": 70_000, empty: 0, "tier/cold": 5, denied: 5, short: 900 };
  const objects = new Map(
    Object.entries(sizes).map(([key, size]) => [key, rig.bytes(size).slice()]),
  );
  serve(s3, objects, (key) => key === "short" ? 300 : 0);
  const { fault } = s3,
    codes = new Map([["tier/cold", "InvalidObjectState"], ["denied", "AccessDenied"]]);
  s3.fault = (call, rest) =>
    codes.has(call.key) ? refusal(403, codes.get(call.key)!) : fault(call, rest);
  const problems = await rig.import(await bucketAt(rig, s3));
  assert.match(
    problems.join("\n"),
    /^\S*denied: .*AccessDenied.*\n\S*cold: it is in cold storage: thaw it$/,
  );
  assert.deepEqual(
    await rig.import(await bucketAt(rig, s3), { excludes: ["tier/", "denied"] }),
    [],
  );
  assert.match(await rig.stage(), /short failed: .* has 900 bytes, but was listed with 300/);
  for (const key of ["d/parts", "empty"]) {
    assert.deepEqual(rig.disk.read(rig.ino(`in/${key}`)), objects.get(key));
  }
});

Deno.test("a prefix may have any characters, and an excluded key is no problem", async () => {
  using rig = await ImportRig.begin();
  await using s3 = new FaultyS3();
  const prefixes = { "東京 a+b": "東京 a+b", "a%23b%3F": "a#b?", "50% é": "50% é" };
  for (const [to, prefix] of Object.entries(prefixes)) {
    const data = rig.bytes(9).slice();
    serve(s3, new Map(["f", "tmp/./x", "/tmp/y"].map((key) => [`${prefix}/${key}`, data])));
    assert.deepEqual(await rig.import(await bucketAt(rig, s3, to), { to, excludes: ["tmp"] }), []);
    await rig.stage();
    assert.deepEqual(rig.disk.read(rig.ino(`${to}/f`)), data);
  }
});

Deno.test("a reader who goes on has requests ahead, and no byte is fetched twice for it", async () => {
  const data = Uint8Array.from({ length: 995 }, (_, i) => i % 251), asked: number[] = [];
  const read = readingAhead(data.length, (into, offset) => {
    asked.push(offset);
    return Promise.resolve(into.set(data.subarray(offset, offset + into.length)));
  });
  const readAt = async (offset: number, length: number) => {
    const into = new Uint8Array(Math.min(length, data.length - offset));
    await read(into, offset);
    assert.deepEqual(into, data.subarray(offset, offset + length));
  };
  for (const offset of [500, 20, 700]) await readAt(offset, 10);
  assert.deepEqual(asked.splice(0), [500, 20, 700]);
  for (let offset = 0; offset < data.length; offset += 10) {
    await readAt(offset, 10);
    if (offset === 500) assert.equal(asked.at(-1), 560);
  }
  assert.equal(asked.length, 100);
  for (const [offset, length] of [[0, 10], [10, 10], [20, 7], [27, 10], [37, 10]]) {
    await readAt(offset, length);
  }
});

Deno.test("an empty object without a slash is a folder if it has keys below it, or that type", async () => {
  using rig = await ImportRig.begin();
  await using s3 = new FaultyS3();
  const keys = "a a-b a-b/1 a.txt a/b a/b/1 both both/ both/1 empty empty0 full full/1 typed z"
    .split(" ");
  const sizeOf = (key: string) => /1$|txt|^full$/.test(key) ? 5 : 0;
  serve(s3, new Map(keys.map((key) => [key, rig.bytes(sizeOf(key)).slice()])));
  const { fault } = s3, headers = { "content-type": "application/x-directory; charset=UTF-8" };
  s3.fault = (call, rest) =>
    call.key === "typed" ? new Response("", { headers }) : fault(call, rest);
  for (const _ of [1, 2]) {
    assert.match((await rig.import(await bucketAt(rig, s3))).join("\n"), /^in\/full: .*$/);
  }
  const options = { to: "new", excludes: ["full"] };
  for (const _ of [1, 2]) assert.deepEqual(await rig.import(await bucketAt(rig, s3), options), []);
  const tree = [...rig.disk.tree()].filter(([path]) => path.startsWith("new/"))
    .map(([path, inode]) => path.slice(4) + (isDirectory(inode) ? "/" : ""));
  assert.equal(
    tree.sort().join(" "),
    "a-b/ a-b/1 a.txt a/ a/b/ a/b/1 both/ both/1 empty empty0 typed/ z",
  );
});
