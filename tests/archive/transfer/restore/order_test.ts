/** The order of a restore: what users can reach meanwhile, `first`, and shares on several nodes. */

import assert from "node:assert/strict";
import * as A from "../../../../format/acl.ts";
import { EIO } from "../../../../format/errno.ts";
import { textOfBytes } from "../../../../format/text.ts";
import { FsError } from "../../../../fs/io/errors.ts";
import { UNFINISHED } from "../../../../archive/stored/index/inodes.ts";
import { restore } from "../../../../archive/transfer/restore/restore.ts";
import type { RestoreRequest } from "../../../../archive/transfer/history/results.ts";
import { Scene } from "./scene.ts";

const USERS = ["ann", "bob", "cid", "dan"];

/** The sample, and four homes. The first and the last share a retained file. */
async function homes() {
  const s = await Scene.begin();
  s.plantSample();
  for (const [i, user] of USERS.entries()) {
    for (const name of ["a", "b", "sub/c", "sub/d"]) s.put(`users/${user}/${name}`, user + name);
    Object.assign(s.edit(`users/${user}`), { uid: 1000 + i, mode: 0o40750 });
  }
  s.disk.link(s.edit("users/ann/a").ino, s.disk.at("users/dan/sub/ann's"));
  s.edit("users/ann/a").retention = true;
  await s.run();
  const wanted = await s.listing();
  s.lose();
  return { s, wanted };
}

const isOpen = (s: Scene, path: string) =>
  s.disk.tree().get(path)?.xattrs.has(UNFINISHED) === false;
const isPartial = async (s: Scene) => (await s.open()).home.get("partial");
const share = (nr: number, of: number): RestoreRequest => ({ all: true, share: { nr, of } });

async function notesOf(s: Scene, request: RestoreRequest): Promise<string> {
  const notes: string[] = [];
  await restore(s.env(), request, ({ kind, message }) => kind === "note" && notes.push(message));
  return notes.join("\n");
}

/** The paths that were there when each home was opened, in that order. */
async function openings(s: Scene, request: RestoreRequest): Promise<Map<string, string[]>> {
  const seen = new Map<string, string[]>();
  const step = () => {
    for (const user of USERS) {
      if (!seen.has(user) && isOpen(s, `users/${user}`)) seen.set(user, [...s.disk.tree().keys()]);
    }
  };
  assert.deepEqual(await s.restore(request, s.env({ step })), []);
  return seen;
}

Deno.test("a home opens with all that is below it, before the next is filled", async () => {
  const { s, wanted } = await homes(), seen = await openings(s, { all: true });
  const all = [...s.disk.tree().keys()];
  assert.equal(seen.size, USERS.length);
  for (const [user, paths] of seen) {
    const below = (path: string) => path.startsWith(`users/${user}/`);
    assert.deepEqual(paths.filter(below), all.filter(below));
  }
  const [first, second] = seen.keys();
  assert.ok(!seen.get(first)!.includes(`users/${second}/b`));
  assert.deepEqual(await s.listing(), wanted);
});

Deno.test("what is to come first is finished before anything else is begun", async () => {
  const { s, wanted } = await homes();
  const first = ["users/bob/sub/c", "users/cid", "users/bob", "users/cid/a", "users/cid/sub"];
  const seen = await openings(s, { all: true, first });
  assert.deepEqual([...seen.keys()].slice(0, 2), ["cid", "bob"]);
  assert.deepEqual(
    seen.get("cid")!.filter((path) => !path.startsWith("users/cid")),
    ["users", "users/bob", "users/bob/sub", "users/bob/sub/c"],
  );
  assert.deepEqual(await s.listing(), wanted);
  s.lose();
  await assert.rejects(s.restore({ all: true, first: ["users/eve"] }), /users\/eve: .* first/);
  assert.equal(s.disk.nodes.size, 1);
  const { restored, present } = await restore(s.env(), { all: true, first }, () => {});
  assert.deepEqual([restored, present], [s.disk.tree().size, 0]);
});

Deno.test("an unfinished directory lets only those pass whom the finished one will", async () => {
  const acl = (user: number, group: number, mask: number, other: number) =>
    textOfBytes(A.encodeAcl(
      [
        [A.ACL_USER_OBJ, 7],
        [A.ACL_USER, user],
        [A.ACL_GROUP_OBJ, group],
        [A.ACL_MASK, mask],
        [A.ACL_OTHER, other],
      ]
        .map(([tag, perm]) => ({ tag, perm, id: 5 })),
    ));
  const cases: [mode: number, acl: string | null, meanwhile: number][] = [
    [0o3777, null, 0o711],
    [0o750, null, 0o710],
    [0o705, null, 0o701],
    [0o744, null, 0o700],
    [0o775, acl(7, 5, 7, 5), 0o711],
    [0o770, acl(7, 0, 7, 0), 0o700],
    [0o755, acl(0, 5, 5, 5), 0o700],
    [0o745, acl(5, 5, 4, 5), 0o700],
    [0o755, "no ACL", 0o700],
  ];
  const s = await Scene.begin(), seen = new Map<string, number[]>();
  for (const [i, [mode, text]] of cases.entries()) {
    s.put(`${i}/file`, "text");
    const dir = Object.assign(s.edit(`${i}`), { uid: 9, gid: 8, mode: 0o40000 | mode });
    if (text !== null) dir.xattrs.set("system.posix_acl_access", text);
  }
  await s.run();
  for (const isOlder of [false, true]) {
    s.lose();
    seen.clear();
    const step = () => {
      for (const [path, { uid, gid, mode }] of s.disk.tree()) {
        if (!seen.has(path)) seen.set(path, [uid, gid, mode & 0o7777]);
      }
    };
    await s.restore({ all: true }, s.env({ step, mount: isOlder ? s.olderMount : s.disk }));
    assert.deepEqual(cases.map((_, i) => seen.get(`${i}`)), cases.map((one) => [0, 8, one[2]]));
  }
});

Deno.test("shares make the whole volume, which is partial until the last has ended", async () => {
  const { s, wanted } = await homes();
  for (const order of [[1], [2, 1], [1, 3, 2], [7, 6, 5, 4, 3, 2, 1]]) {
    s.lose();
    const counts: number[] = [];
    for (const nr of order) {
      if (counts.length > 0) assert.equal(await isPartial(s), true);
      const result = await restore(s.env(), share(nr, order.length), () => {});
      assert.equal(result.problems, 0);
      counts.push(result.restored);
      // Each share opens the directories that are its alone, and no other.
      const tree = s.disk.tree();
      if (isOpen(s, "users/dan")) assert.ok(tree.has("users/dan/sub/ann's"));
      if (order.length === 3 && nr === 3) assert.ok(isOpen(s, "users/cid") && !isOpen(s, "users"));
    }
    assert.equal(counts.reduce((a, b) => a + b), s.disk.tree().size);
    assert.ok(Math.min(...counts) > 0);
    assert.equal(await isPartial(s), false);
    assert.deepEqual(await s.listing(), wanted);
  }
});

Deno.test("shares and whole restores can run at the same time, on mounts of both kinds", async () => {
  const { s, wanted } = await homes();
  for (let round = 0; round < 12; round++) {
    s.lose();
    const step = async () => {
      for (let n = s.random.below(round + 1); n > 0; n--) await s.sleep(0);
    };
    const mount = round % 2 === 0 ? s.disk : s.olderMount;
    const requests = round % 3 === 0
      ? [{ all: true }, { all: true }]
      : [1, 2, 3].map((nr) => share(nr, 3));
    const problems = await Promise.all(
      requests.map((one) => s.restore(one, s.env({ step, mount }))),
    );
    assert.deepEqual(problems.flat(), [], `round ${round}`);
    assert.equal(await isPartial(s), false);
    assert.deepEqual(await s.listing(), wanted, `round ${round}`);
  }
});

Deno.test("a share that failed, or saw another archive, leaves the volume partial", async () => {
  const s = await Scene.begin();
  for (const name of ["a", "b", "c", "d"]) s.put(name, name);
  await s.run();
  const old = s.disk;
  s.lose();
  let failures = 1;
  const step = (what: string) => {
    if (what === "make" && failures-- > 0) throw new FsError(EIO, "bad block");
  };
  assert.equal((await s.restore(share(1, 2), s.env({ step }))).length, 1);
  assert.match(await notesOf(s, share(2, 2)), /another share has left something out/);
  assert.equal(await isPartial(s), true);
  assert.deepEqual([await s.restore(share(1, 2)), await isPartial(s)], [[], false]);

  s.lose();
  assert.match(await notesOf(s, share(1, 2)), /not ended yet: 2/);
  const fresh = s.disk;
  s.disk = old;
  s.put("0", "later");
  await s.run();
  s.disk = fresh;
  assert.match(await notesOf(s, share(2, 2)), /share 1 last ran with/);
  assert.equal(await isPartial(s), true);
  assert.deepEqual([await s.restore(), await isPartial(s)], [[], false]);
  for (
    const bad of [share(0, 2), share(3, 2), share(1, 257), {
      ...share(1, 2),
      all: false,
      paths: ["a"],
    }]
  ) {
    await assert.rejects(s.restore(bad), /share/);
  }
});

Deno.test("a sweep of the staging directory does not fail another restore", async () => {
  const s = await Scene.begin();
  for (const name of ["a", "b"]) s.put(name, name);
  await s.run();
  s.remove("a", "b");
  let other: Promise<string[]> | undefined;
  const step = async (what: string) => {
    if (what === "rename") await (other ??= s.restore({ paths: ["b"] }));
  };
  assert.deepEqual(await s.restore({ paths: ["a"] }, s.env({ step, mount: s.olderMount })), []);
  assert.deepEqual([await other, await s.texts()], [[], { a: "a", b: "b" }]);
});

Deno.test("an offline file whose pack is lost does not count as already there", async () => {
  const s = await Scene.begin();
  s.put("file", "text");
  await s.run();
  s.lose();
  await s.restore();
  s.drop("packs/");
  const { present, problems } = await restore(s.env(), { paths: ["file"] }, () => {});
  assert.deepEqual([present, problems], [0, 1]);
});

Deno.test("renewing the protection does not look at every pack again", async () => {
  const s = await Scene.begin(), PACKS = 20;
  for (let i = 0; i < PACKS; i++) {
    s.put(`${i}/file`, "text");
    await s.copy();
  }
  await s.run();
  const lookups = async (msPerInode: number) => {
    let count = 0;
    const step = (what: string) => {
      if (what === "make") s.now += msPerInode;
      if (what === "lookup") count++;
    };
    s.lose();
    assert.deepEqual(await s.restore({ all: true }, s.env({ step })), []);
    return count;
  };
  const more = await lookups(s.policy.reclaim.graceMs) - await lookups(0);
  assert.ok(more > 0 && more < 10 * PACKS, `${more} more lookups`);
});

Deno.test("the shares of an earlier restore do not count for the next", async () => {
  const s = await Scene.begin(), files = ["a/1", "a/2", "b/1", "b/2"];
  for (const path of files) s.put(path, path);
  await s.run();
  for (const _ of [1, 2]) {
    s.remove(...files, "a", "b");
    for (const nr of [1, 2]) {
      const result = await restore(s.env(), { all: true, share: { nr, of: 2 } }, () => {});
      assert.equal(result.awaitsShares, nr === 1);
    }
  }
});
