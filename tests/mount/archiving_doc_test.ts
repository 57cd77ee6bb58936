/** The examples of docs/archiving.md, run as they stand there, on two volumes. */

import assert from "node:assert/strict";
import { mountTest, run, TestVolume } from "../helpers/volume.ts";

const root = new URL("../../", import.meta.url);
const page = Deno.readTextFileSync(new URL("docs/archiving.md", root));
const [functions, copyAway, dump, release, read, restore, ...more] = [
  ...page.matchAll(/```sh\n([^]*?)```/g),
]
  .map((m) => m[1]!);

const TREE = String.raw`
  mkdir -p project/notes project/none; chmod 2750 project/notes; chown 7:8 project/none
  scoutfs set-attr-x -p 44 project/notes
  head -c 300000 /dev/urandom > project/report; chmod 640 project/report
  setfattr -n user.kept -v 1 project/report; ln project/report link; ln -s "$PWD/link" symlink
  echo odd > $'project/notes/ -a\\n *\xff\e\n'; touch -d 2001-02-03 project/notes/*
  : > project/empty; mkfifo fifo; echo kept > retained; scoutfs set-attr-x -t 1 retained
`;
/** Between two runs of the agent. */
const CHANGES = "mv link project/moved; echo new > project/new";
/** Everything but contents. Links and pipes take no ioctls, so their ctime cannot be restored. */
const LOOKS = String.raw`
  find . -printf '%P %y %n %s %m %U:%G %T@ %l' \( -type f,d -printf ' %C@\0' -o -printf '\0' \) |
    sort -z | cat -v
  getfattr -d project/report
  for name in project/notes project/notes/* retained; do scoutfs get-attr-x -vrtp "$name"; done
`;
const CONTENTS = "find . -type f -exec sha256sum {} + | sort | cat -v";
const ONLINE =
  `for name in project/{report,new,notes/*} retained; do scoutfs get-attr-x -n "$name"; done`;
const STAGE_ALL = `inodes data_seq 0 | while read ino; do
  look $ino; [ ! -s "$file" ] || scoutfs stage "$copy" "$file" -V $version
done`;

const inMount = (script: string): string => `(cd "$mnt"; ${script})`;

/** Runs scripts as one, in `dir`, which has the archive; what they print. */
async function bash(
  dir: string,
  v: TestVolume,
  ...scripts: (string | undefined)[]
): Promise<string> {
  const script = [
    `scoutfs() { "${Deno.execPath()}" run -A --no-check "${root.pathname}scoutfs.ts" "$@"; }`,
    ...scripts,
  ].join("\n");
  const r = await run("timeout", ["-k", "5", "300", "bash", "-euo", "pipefail", "-c", script], {
    env: { ...v.env, mnt: v.mnt, archive: `${dir}/the archive` },
    cwd: dir,
  });
  assert.deepEqual([r.code, r.err], [0, ""], script);
  return r.out;
}

mountTest("the archive cycle of the manual, with nothing but commands", {}, async (v) => {
  assert.deepEqual(more, []);
  const { dir } = v;
  await v.mount();
  await bash(dir, v, inMount(TREE), functions, copyAway, inMount(CHANGES), copyAway);
  const contents = await bash(dir, v, inMount(CONTENTS));
  const looks = await bash(dir, v, inMount(LOOKS));
  const report = await Deno.readFile(`${v.mnt}/project/report`);

  // A dump must not wait for what is offline.
  const dumped = await bash(dir, v, functions, release, dump, "declare -p dump");
  assert.equal(await bash(dir, v, inMount(ONLINE)), "0\n".repeat(4));
  await bash(dir, v, functions, read);
  assert.deepEqual(await Deno.readFile(`${dir}/report`), report);
  assert.equal(await bash(dir, v, inMount(LOOKS)), looks);
  await v.umountAndWait();

  const fresh = await TestVolume.make();
  assert.ok(fresh !== null);
  try {
    await fresh.mount();
    assert.equal(await bash(dir, fresh, dumped, restore, inMount(LOOKS)), looks);
    assert.equal(await bash(dir, fresh, inMount(ONLINE)), "0\n".repeat(4));
    // The agent knows the restored files: it would wait for ever if it copied one again.
    assert.equal(
      await bash(dir, fresh, functions, copyAway, STAGE_ALL, inMount(CONTENTS)),
      contents,
    );
    await fresh.umountAndWait();
  } finally {
    await fresh.remove();
  }
});
