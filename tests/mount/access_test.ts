/** Every cell of the table in docs/filesystem/access-table.md, tried by access.py; and guards that fit no cell. */

import assert from "node:assert/strict";
import * as ioctls from "../../format/ioctl.ts";
import { adminTest } from "../helpers/admin.ts";
import { withExt4 } from "../helpers/ext4.ts";
import { isKernelBefore } from "../helpers/kernel_limits.ts";
import { whyNoExt4 } from "../helpers/needs.ts";
import { mountTest, run } from "../helpers/volume.ts";

const SCRIPT = new URL("./access.py", import.meta.url).pathname;
const page = Deno.readTextFileSync(
  new URL("../../docs/filesystem/access-table.md", import.meta.url),
);
const [head, , ...lines] = /^\| way .*(\n\|.*)*/m.exec(page)![0].split("\n")
  .map((line) => line.replaceAll("`", "").split("|").slice(1, -1).map((cell) => cell.trim()));
/** One for each way. */
const rows = lines.flatMap(([ways, ...cells]) => ways.split("; ").map((way) => [way, ...cells]));

type Column = Record<string, string>;

const documented = (situation: string, ways = rows): Column =>
  Object.fromEntries(ways.map((row) => [row[0], row[head.indexOf(situation)]]));

async function tried(dir: string, situation: string, type = "scoutfs"): Promise<Column> {
  const r = await run("python3", [SCRIPT, dir, type, situation]);
  assert.equal(r.code, 0, r.err);
  return JSON.parse(r.out)[situation];
}

async function check(
  dir: string,
  situations: string[],
  type = "scoutfs",
  ways = rows,
  uncheckedWithSetId?: RegExp,
): Promise<void> {
  for (const s of situations) {
    const isChecked = ([way]: string[]) =>
      !(s.startsWith("set-id") && uncheckedWithSetId?.test(way));
    const found = Object.fromEntries(Object.entries(await tried(dir, s, type)).filter(isChecked));
    assert.deepEqual({ [s]: found }, { [s]: documented(s, ways.filter(isChecked)) });
  }
}

Deno.test("the table has every ioctl", () => {
  const script = Deno.readTextFileSync(SCRIPT).toLowerCase();
  const commands = Object.values(ioctls).filter((n) =>
    typeof n === "number" && (n >> 8 & 0xff) === 0xe8
  );
  assert.ok(commands.length >= 26);
  for (const n of commands) assert.ok(script.includes(n.toString(16)), n.toString(16));
});

mountTest("every way meets every rule as the table says", {}, async (v) => {
  await Deno.chmod(v.dir, 0o755);
  await v.mount();
  for (const op of "ID") {
    await v.scoutfs("quota-add", v.mnt, "-r", `1 15,L,- 0,L,- 4400,U,S ${op} 1 C`);
  }
  await v.sh("setfattr -n scoutfs.totl.a.15.0.4400 -v 1 . && sync .");
  const remounted = ["root only", "read-only"];
  await check(v.mnt, head.slice(1).filter((situation) => !remounted.includes(situation)));
  // These two name a user whom the namespace does not map.
  const unmapped = { "chown": "EINVAL", "set an ACL": "EINVAL" };
  assert.deepEqual(await tried(v.mnt, "reader in a user namespace"), {
    ...documented("reader"),
    ...unmapped,
  });
  await v.umountAndWait();
  await v.mount("", { SCOUTFS_AS_KERNEL: "4.18" });
  await check(v.mnt, ["set-id", "retained"]);
  await v.umountAndWait();
  await v.mount("archive_root_only");
  await check(v.mnt, remounted);
  await v.umountAndWait();
  assert.equal((await v.scoutfs("fsck", "-n", v.meta, v.data)).code, 0);
});

mountTest("ext4 agrees with the table", { unless: whyNoExt4() }, (v) => {
  const calls = rows.slice(0, rows.findIndex(([way]) => way.includes("scoutfs.")));
  // The ext4 of old kernels leaves the set-id bits in fallocate(2), which Linux 5.18 corrected.
  const unchecked = isKernelBefore("5.18") ? /^(fallocate|punch a hole)/ : undefined;
  const situations = ["owner", "reader", "writer", "set-id", "set-id, root", "read-only"];
  return withExt4(v, (dir) => check(dir, situations, "ext4", calls, unchecked));
});

adminTest(
  "retention keeps what a mapping stored before it, and nothing that it stores later",
  `up; echo none >mnt/f
  fails 1 'not permitted' python3 -c '
import mmap, os
pages = mmap.mmap(os.open("mnt/f", os.O_RDWR), 4)
pages[:] = b"kept"
assert os.system("scoutfs set-attr-x -t 1 mnt/f") == 0
pages[:] = b"late"
pages.flush()'
  is "$(cat mnt/f)" kept
  ln mnt/f mnt/link; fails 1 'not permitted' rm mnt/link; down`,
);

adminTest(
  "images, dumps, undo files and state are private under any umask",
  `umask 0; up; echo text >mnt/f; sync mnt/f
  is "$(find state -perm /077; find run -not -type l -perm /022)" ""
  pid=$(server); kill -9 $pid; eventually "ended $pid"; umount -l mnt
  fails 1 '' scoutfs fsck -y --force --undo undo $META $DATA
  scoutfs mkfs --size 256M m d; scoutfs metadump m dump; scoutfs metarestore dump restored
  is "$(stat -c %a m d dump restored undo | sort -u)" 600
  mkdir -pm 755 prefix/sbin; scoutfs install-mount-helper -d prefix/sbin
  is "$(find prefix/* -perm /022)" ""; test -x prefix/lib/scoutfs/packaging/fence/ipmi`,
);

adminTest(
  "no descriptor of a read-only bind mount releases a file",
  `up; echo text >mnt/f; mkdir view; mount -o bind,ro mnt view
  for mode in 0 1 2 3; do
    fails 1 'Invalid argument|Read-only' python3 -c "
import fcntl, os, struct
fcntl.ioctl(os.open('view/f', $mode), 0x4018E803, struct.pack('3Q', 0, 4096, 1))"
  done
  umount view; down`,
);
