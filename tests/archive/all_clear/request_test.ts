/** The success of `wait`, on which a job begins. */

import assert from "node:assert/strict";
import { readinessOf } from "../../../archive/service/requests/readiness.ts";
import { S_IFLNK } from "../../../format/linux.ts";
import { Rig } from "../agent/rig.ts";
import { DAY, userOf } from "../service/requests/asking.ts";
import { allClear } from "./table.ts";

/** Two released files in "in". */
async function siteOf() {
  const rig = await Rig.make(), one = rig.file("in/one"), two = rig.file("in/two");
  await rig.release({ wait: true });
  const user = await userOf(rig);
  const done = async (
    id: string,
  ) => (await rig.whileRunning(async () => void await user.wait(id)), id);
  const said = async (id: string) => (await readinessOf(user, id)).shortfall ?? "ready";
  const ready = async () => {
    const id = await done(await user.ask(["in"]));
    assert.equal(await said(id), "ready");
    return id;
  };
  return { rig, disk: rig.disk, one, two, user, done, said, ready };
}

type Case = (site: Awaited<ReturnType<typeof siteOf>>) => Promise<void>;

allClear<Case>("wait: done", (title, body) => Deno.test(title, async () => body(await siteOf())), {
  nothing: {
    async "a list has only a directory"({ user, done, said }) {
      const { id, skipped } = await user.submit([{ path: "in", isListed: true }]);
      assert.deepEqual(skipped, { directories: 1, links: 0, missed: 1 });
      assert.match(await said(await done(id)), /has no files/);
    },
  },
  names: {
    async "a tree has a link beside its files"({ disk, user, ready }) {
      disk.create(disk.at("in/link"), { mode: S_IFLNK | 0o777, target: "../elsewhere" });
      assert.deepEqual((await user.status(await ready())).skipped, { directories: 0, links: 1 });
    },
    async "a link leads to a file of the request, or to another"(
      { rig, disk, user, done, said, ready },
    ) {
      const link = (name: string, target: string) =>
        disk.create(disk.at(name), { mode: S_IFLNK | 0o777, target });
      link("in/near", "one");
      link("in/self", ".");
      link("in/python", "/usr/bin/python3");
      await ready();
      rig.file("out/three");
      link("in/file", "../out/three");
      link("in/tree", "../out");
      assert.match(await said(await done(await user.ask(["in"]))), /were not staged \(2\)/);
    },
    async "a list has a directory beside other files, or beside its own"(
      { rig, disk, user, done, said },
    ) {
      rig.file("out/three");
      disk.put("links/gone", new Uint8Array());
      disk.create(disk.at("links/three"), { mode: S_IFLNK | 0o777, target: "../out/three" });
      const saidOf = async (...paths: string[]) =>
        await said(
          await done((await user.submit(paths.map((path) => ({ path, isListed: true })))).id),
        );
      assert.match(await saidOf("in/one", "out"), /were not staged \(1\)/);
      assert.equal(await saidOf("", "in/", "in/one", "links", "links/three"), "ready");
    },
    async "another file takes the name"({ rig, disk, said, ready }) {
      const id = await ready();
      disk.remove(disk.at("in/one"));
      rig.file("in/one");
      assert.match(await said(id), /in.one: it has since been removed or replaced$/);
    },
  },
  meanwhile: {
    async "root releases a held file"({ rig, one, user, ready }) {
      const id = await ready();
      await rig.release({ force: true }, [one.ino]);
      const { status, shortfall } = await readinessOf(user, id);
      assert.match(shortfall!, /in.one: it has since been released$/);
      assert.deepEqual([status.online.files, status.failed.files], [1, 1]);
    },
    async "a write ends a file's hold"({ rig, disk, one, user, said, ready }) {
      const id = await ready();
      disk.write(one.ino, 0, rig.bytes(9));
      assert.match(await said(id), /in.one: the request no longer holds it/);
      const files = await Array.fromAsync(user.files(id));
      assert.deepEqual(files.map(({ isUnheld, missing }) => [isUnheld, missing]), [
        [true, undefined],
        [undefined, undefined],
      ]);
    },
    async "one file is let go when all are online"({ user, said, ready }) {
      const id = await ready();
      await user.cancel(id, ["in/two"]);
      assert.match(await said(id), /in.two: the request no longer holds it/);
    },
    async "a file that was never offline is removed, early or late"(
      { rig, disk, user, done, said, ready },
    ) {
      for (const name of ["early", "late", "kept"]) rig.file(`in/${name}`);
      const id = await user.ask(["in"]);
      disk.remove(disk.at("in/early"));
      assert.equal(await said(await done(id)), "ready");
      disk.remove(disk.at("in/late"));
      assert.equal(await said(id), "ready");
      const second = await ready();
      await user.cancel(second, ["in/kept"]);
      assert.match(await said(second), /in.kept: the request no longer holds it/);
      const alone = await done(await user.ask(["in/kept"]));
      disk.remove(disk.at("in/kept"));
      assert.match(await said(alone), /1 of 1 files were cancelled or removed/);
    },
    async "an empty file needs no hold"({ disk, one, said, ready }) {
      const id = await ready();
      disk.truncate(one.ino, 0);
      assert.equal(await said(id), "ready");
    },
    async "the hold ends while the files are looked at"({ rig, said, ready }) {
      const id = await ready();
      rig.before(/describe/, () => rig.now += 2 * DAY, 2);
      assert.match(await said(id), /the hold .* has ended/);
    },
  },
  undone: {
    async "a file is asked for and taken back"({ user, done, said }) {
      const id = await user.ask(["in"]);
      await user.cancel(id, ["in/one"]);
      assert.match(await said(await done(id)), /1 of 2 files were cancelled/);
    },
  },
  twoAtOnce: {
    async "a second request for the files is cancelled"({ rig, user, said, ready }) {
      const [first, second] = [await ready(), await ready()];
      await user.cancel(second);
      await rig.release();
      assert.equal(await said(first), "ready");
      assert.notEqual(await said(second), "ready");
    },
  },
  trickle: "The answer counts only the request's own files, and takes no part in the wait.",
  slow: {
    async "its target is away"({ rig, user, said }) {
      rig.places.a.fault = "away";
      const id = await user.ask(["in"]);
      await rig.whileRunning(() => rig.sleep(20_000));
      assert.equal((await user.status(id)).state, "staging");
      assert.notEqual(await said(id), "ready");
    },
  },
  host: {
    async "it crashes when the request is done"({ rig, disk, one, two, ready }) {
      const id = await ready();
      disk.crash();
      const { shortfall } = await readinessOf(await userOf(rig), id);
      assert.equal(shortfall === null, !one.isOffline() && !two.isOffline());
    },
  },
  advice: {
    async "a new request brings a released file back"({ rig, one, ready }) {
      await ready();
      await rig.release({ force: true }, [one.ino]);
      await ready();
      one.reads();
    },
  },
});
