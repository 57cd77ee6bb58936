/** Which inodes the agent needs, while the lookups of their paths stall or fail. */

import assert from "node:assert/strict";
import { AgentFiles } from "../../../archive/host/agent_files.ts";
import { EAGAIN, EIO } from "../../../format/errno.ts";

/** A directory as the volume, with a key in it, and a link to that key outside it. */
function site() {
  const dir = Deno.makeTempDirSync(), mount = `${dir}/volume`;
  const key = `${mount}/key`, link = `${dir}/link`, other = `${dir}/other`;
  Deno.mkdirSync(mount);
  Deno.writeTextFileSync(key, "id:secret");
  Deno.symlinkSync(key, link);
  const { dev, ino } = Deno.statSync(key), { stat } = Deno;
  return {
    ...{ mount, key, link, other, onlyKey: new Set([ino]), files: new AgentFiles(mount, dev) },
    /** Runs `trouble` before each later lookup of one of `paths`. */
    disturb(paths: string[], trouble: () => Promise<unknown>) {
      Deno.stat = (path) =>
        paths.includes(`${path}`) ? trouble().then(() => stat(path)) : stat(path);
    },
    [Symbol.dispose]() {
      Deno.stat = stat;
      Deno.removeSync(dir, { recursive: true });
    },
  };
}

const fail = () => Promise.reject(new Error("Input/output error (os error 5)"));
const stall = () => new Promise(() => {});

Deno.test("the agent's files: a path that leads to no file names no inode", async () => {
  using s = site();
  Deno.symlinkSync("loop", `${s.mount}/loop`);
  const paths = ["none", "key/below", "loop", "n".repeat(300)].map((name) => `${s.mount}/${name}`);
  assert.deepEqual(await s.files.inodesAmong([...paths, "/proc/version", s.link]), s.onlyKey);
});

for (
  const [trouble, errno, why] of [
    [fail, EIO, "Input/output error"],
    [stall, EAGAIN, "it does not answer"],
  ] as const
) {
  Deno.test(`the agent's files: no file in the volume counts as absent if lookups ${trouble.name}`, async () => {
    using s = site();
    const unseen = `${s.mount}/./key`;
    await s.files.inodesAmong([s.key, s.link]);
    s.disturb([s.key, s.link, unseen, s.other], trouble);
    await Promise.all([
      s.files.inodesAmong([s.key, s.other]).then((inos) => assert.deepEqual(inos, s.onlyKey)),
      s.files.inodesAmong([s.link]).then((inos) => assert.deepEqual(inos, s.onlyKey)),
      assert.rejects(s.files.inodesAmong([unseen]), {
        errno,
        message: `the agent needs ${unseen}, and cannot find it: ${why}`,
      }),
    ]);
  });
}

Deno.test("the agent's files: a key that was replaced is needed in its new inode", async () => {
  using s = site();
  await s.files.inodesAmong([s.link]);
  Deno.writeTextFileSync(`${s.key}.new`, "id:renewed");
  Deno.renameSync(`${s.key}.new`, s.key);
  assert.deepEqual(await s.files.inodesAmong([s.link]), new Set([Deno.statSync(s.key).ino]));
});
