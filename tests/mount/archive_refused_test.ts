/** What an agent gets wrong is refused in one line and changes nothing; what only looks odd works. */

import assert from "node:assert/strict";
import { runCommands } from "../helpers/commands.ts";
import { mountTest, type Ran, type TestVolume } from "../helpers/volume.ts";

const commands = (v: TestVolume, ...lines: string[]): Promise<Ran[]> =>
  runCommands(lines.map((line) => line.split(" ")), { env: v.env, cwd: v.mnt });

async function succeed(v: TestVolume, ...lines: string[]): Promise<string[]> {
  return (await commands(v, ...lines)).map(({ code, out, err }, i) => {
    assert.deepEqual([code, err], [0, ""], lines[i]);
    return out;
  });
}

const REFUSED: readonly [line: string, code: number, says: RegExp][] = [
  ["stage long offline -V 5", 1, /^nothing staged: .* 3145728, 'offline' has 2097152 bytes$/],
  ["stage long offline -V 5 -l 2000000", 1, /^nothing staged: /],
  ["stage long offline -V 6 -l 2M", 1, /Stale file handle \(116\)$/],
  ["stage long offline -V 5 -o 1 -l 4K", 1, /Invalid argument \(22\)$/],
  ["stage /dev/zero offline -V 5", 64, /^stage: must provide --length: /],
  ["stage long huge -V 5 -o 100P", 1, /File too large \(27\)$/],
  [`stage long huge -V 5 -o ${2 ** 53 - 4096}`, 1, /File too large \(27\)$/],
  [`move-blocks long empty -f 0 -l 1M -t ${2 ** 53 - 4096}`, 1, /File too large \(27\)$/],
  ["move-blocks long empty -f 0 -l 1M -t 100P", 1, /File too large \(27\)$/],
  ["move-blocks long long -f 0 -l 1M -t 4K", 1, /Invalid argument \(22\)$/],
  ["move-blocks long offline -f 0 -l 1M -t 0", 1, /No data available \(61\)$/],
  ["release long -V 9999", 1, /Stale file handle \(116\)$/],
  ["release long -V \x1b[2J\n", 1, /^invalid 64bit value: '\\x1b\[2J\\n'$/],
  ["walk-inodes a\nb 0 -1", 1, /^unknown index 'a\\nb'/],
  ["walk-inodes meta_seq 0 -1 --jsno", 64, /^walk-inodes: unknown option '--jsno'$/],
];

mountTest("wrong use of the archive's commands changes nothing", {}, async (v) => {
  await v.mount();
  await v.sh("head -c 3M /dev/urandom > long; cp long same; touch offline huge empty");
  await succeed(v, "setattr offline -V 5 -o -s 2M", "setattr huge -V 5 -o -s 200P");
  const looks = ["long", "offline", "huge", "empty"]
    .flatMap((name) => [`get-attr-x ${name}`, `get-fiemap ${name}`]);
  const before = await succeed(v, ...looks);
  (await commands(v, ...REFUSED.map(([line]) => line))).forEach(({ code, err }, i) => {
    const [line, status, says] = REFUSED[i]!, lines = err.trimEnd().split("\n");
    assert.deepEqual([code, lines.length], [status, 2], `${line}: ${err}`);
    assert.match(lines[0]!, says);
  });
  assert.deepEqual(await succeed(v, ...looks), before);
  assert.deepEqual(await commands(v, "stage empty offline -V 5"), [
    { code: 0, out: "", err: "warning: the copy has only 0 of the 2097152 bytes of 'offline'\n" },
  ]);

  await succeed(
    v,
    "set-attr-x long -m -1",
    "move-blocks long empty -f 0 -l 8E -t 0",
    "walk-inodes meta_seq 0 -1.-1.-1 --json .",
  );
  await v.sh("cmp empty same");
  await v.umountAndWait();
  const checked = await v.scoutfs("fsck", "-n", v.meta, v.data);
  assert.equal(checked.code, 0, checked.out);
});

mountTest("a walk into the mount itself ends where sync does not arrive", {}, async (v) => {
  await v.mount("", { SCOUTFS_AS_KERNEL: "6.1" });
  const program = new URL("../../scoutfs.ts", import.meta.url).pathname;
  const walk = `timeout 60 "${Deno.execPath()}" run -A --no-check "${program}" walk-inodes`;
  const list = await v.sh(`touch a; ${walk} --json meta_seq 0 -1 . > list && cat list`);
  const inos = list.trim().split("\n").map((line) => (JSON.parse(line) as { ino: number }).ino);
  assert.equal(new Set(inos).size, 3);
  await v.umountAndWait();
});
