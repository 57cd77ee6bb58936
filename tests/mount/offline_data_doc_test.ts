/** The examples of docs/developers/offline-data.md, run as they stand there, on two volumes. */

import assert from "node:assert/strict";
import { mountTest, type Ran, run, TestVolume } from "../helpers/volume.ts";

const root = new URL("../../", import.meta.url);
const page = Deno.readTextFileSync(new URL("docs/developers/offline-data.md", root));
const [functions, copyAway, release, read, ...more] = [
  ...page.matchAll(/```sh\n([^]*?)```/g),
]
  .map((m) => m[1]!);
const [dump, restore] = ["dump", "restore"]
  .map((name) => Deno.readTextFileSync(new URL(`docs/examples/${name}.sh`, root)));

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

type Scripts = (string | undefined)[];

/** Runs scripts as one, after the manual's functions, in `dir`, which has the archive. */
function tryBash(dir: string, v: TestVolume, ...scripts: Scripts): Promise<Ran> {
  const script = [
    `scoutfs() { [ $1 != "\${broken-}" ] && "${Deno.execPath()}" run -A --no-check "${root.pathname}scoutfs.ts" "$@"; }`,
    functions,
    ...scripts,
  ].join("\n");
  return run("timeout", ["-k", "5", "300", "bash", "-c", script], {
    env: { ...v.env, mnt: v.mnt, archive: `${dir}/the archive` },
    cwd: dir,
  });
}

/** What scripts print that must succeed. */
async function bash(dir: string, v: TestVolume, ...scripts: Scripts): Promise<string> {
  const r = await tryBash(dir, v, ...scripts);
  assert.deepEqual([r.code, r.err], [0, ""], scripts.join("\n"));
  return r.out;
}

mountTest("the archive cycle of the manual, with nothing but commands", {}, async (v) => {
  assert.deepEqual(more, []);
  const { dir } = v;
  await v.mount();
  await bash(dir, v, inMount(TREE), copyAway, inMount(CHANGES), copyAway);
  const contents = await bash(dir, v, inMount(CONTENTS));
  const looks = await bash(dir, v, inMount(LOOKS));
  const report = await Deno.readFile(`${v.mnt}/project/report`);

  // A dump must not wait for what is offline.
  const dumped = await bash(dir, v, release, dump, "declare -p dump");
  assert.equal(await bash(dir, v, inMount(ONLINE)), "0\n".repeat(4));
  await bash(dir, v, read);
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
      await bash(dir, fresh, copyAway, STAGE_ALL, inMount(CONTENTS)),
      contents,
    );
    await fresh.umountAndWait();
  } finally {
    await fresh.remove();
  }
});

mountTest("the archive cycle of the manual takes no failure for success", {}, async (v) => {
  const ok = (...scripts: Scripts) => bash(v.dir, v, ...scripts);
  const fails = async (...scripts: Scripts): Promise<string> => {
    const r = await tryBash(v.dir, v, ...scripts, "true");
    assert.equal(r.code, 1, scripts.join("\n") + r.err);
    return r.err;
  };
  const shorten = 'truncate -s 4K "$archive/$fsid".*', lose = 'rm "$archive/$fsid".*';
  const offline = 'scoutfs get-attr-x -f "$mnt/project/report"';
  await v.mount();
  await v.sh("mkdir project; head -c 8K /dev/urandom > project/report");
  for (const name of ["walk-inodes", "get-attr-x"]) await fails(`broken=${name}`, copyAway);
  await fails("broken=get-attr-x", dump);
  assert.equal(await ok('find "$archive" -name catalog'), "");

  assert.equal(await ok(copyAway, shorten, release, offline), "0\n");
  const dumped = await ok(lose, copyAway, release, dump, "declare -p dump");
  assert.match(await fails(shorten, read), /Input\/output error/);
  assert.match(await fails(lose, 'rm -r "$mnt/project"', dumped, restore), /No such file/);
  assert.equal(await ok(offline), "2\n");
  await v.umountAndWait();
});

const CHANGE = 'echo lost 1<> "$mnt/file"';
const MOMENTS = {
  "between the walk and the copy":
    `eval "plain_$(declare -f look)"; look() { ${CHANGE}; plain_look $1; }`,
  "while it is copied": `cp() { ${CHANGE}; command cp "$@"; }`,
};
for (const [moment, hook] of Object.entries(MOMENTS)) {
  mountTest(`the manual keeps no copy of a file that changes ${moment}`, {}, async (v) => {
    await v.mount();
    await v.sh("echo old. > file");
    assert.equal(await bash(v.dir, v, hook, copyAway, 'find "$archive" -name "$fsid.*"'), "");
    await v.crash();
    await v.mount();
    await v.sh("echo kept 1<> file");
    assert.equal(await bash(v.dir, v, copyAway, release, STAGE_ALL, 'cat "$mnt/file"'), "kept\n");
    await v.umountAndWait();
  });
}
