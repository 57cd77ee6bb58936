/** An attribute that a real mount refuses costs an inode the access of others, and nothing else. */

import assert from "node:assert/strict";
import { stageFiles } from "../../../../archive/agent/commands.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import * as A from "../../../../format/acl.ts";
import { textOfBytes } from "../../../../format/text.ts";
import { openMountedVolume } from "../../../../fs/live/mounted_volume.ts";
import { mountTest } from "../../../helpers/volume.ts";
import { Scene } from "./scene.ts";

const ACCESS = "system.posix_acl_access";
const ACL = textOfBytes(A.encodeAcl(
  [A.ACL_USER_OBJ, A.ACL_USER, A.ACL_GROUP_OBJ, A.ACL_MASK, A.ACL_OTHER]
    .map((tag) => ({ tag, perm: tag === A.ACL_USER ? 0 : 5, id: 77 })),
));
const REFUSED = { "acl": [ACCESS, "no ACL"], "name": [`user.${"n".repeat(300)}`, "x"] };

mountTest("a restore keeps the data of an inode whose attribute is refused", {}, async (v) => {
  const s = await Scene.begin(), paths: string[] = [];
  for (const [dir, [name, value]] of Object.entries(REFUSED)) {
    s.put(`${dir}/file`, "text");
    for (const path of [dir, `${dir}/file`]) {
      const node = s.edit(path);
      Object.assign(node, { uid: 9, gid: 8, mode: node.mode & ~0o7777 | 0o2555 });
      node.xattrs.set(ACCESS, ACL).set(name, value).set("user.kept", "yes");
      paths.push(path);
    }
  }
  await s.run();
  await v.mount();
  await using volume = await openMountedVolume(v.mnt);
  const problems = await s.restore({ all: true }, { ...s.env(), volume });
  assert.deepEqual(problems, paths.map((path) => `failed ${path}`));
  for (const path of paths) {
    const [info] = await volume.describe([await volume.inodeOf(`${v.mnt}/${path}`)]);
    assert.ok(!(info instanceof Error));
    const { uid, mode, xattrs } = info, names = [...xattrs.keys()];
    assert.deepEqual([uid, mode & 0o7777], [9, 0o500], path);
    assert.deepEqual(names.filter((name) => !name.startsWith("scoutfs.")), ["user.kept"], path);
  }
  await stageFiles(
    await openArchive({ ...s.env(), volume }),
    [1],
    { wait: false, dryRun: false },
    () => {},
  );
  for (const dir of Object.keys(REFUSED)) {
    assert.equal(await Deno.readTextFile(`${v.mnt}/${dir}/file`), "text");
  }
});
