/**
 * Our commands on a mounted volume: arguments, output, exit status and what wrong use gets (interfaces
 * §11, §12), also for names that are no UTF-8 and hold control characters.
 */

import assert from "node:assert/strict";
import { runCommands } from "../helpers/commands.ts";
import { mountTest, type Ran, type TestVolume } from "../helpers/volume.ts";

/** Runs command lines (split at spaces) in the mount; each must print exactly that. */
async function prints(v: TestVolume, expected: [line: string, out: string][]): Promise<void> {
  const ran = await commands(v, expected.map(([line]) => line));
  ran.forEach((r, i) =>
    assert.deepEqual(r, { code: 0, out: expected[i]![1], err: "" }, expected[i]![0])
  );
}

/** Each must fail with that status, and say that on one of its two streams. */
async function fails(v: TestVolume, expected: [line: string, code: number, says: RegExp][]) {
  const ran = await commands(v, expected.map(([line]) => line));
  ran.forEach((r, i) => {
    const [line, code, says] = expected[i]!;
    assert.equal(r.code, code, `${line}: ${r.err}`);
    assert.match(r.out + r.err, says, line);
  });
}

/** Words are split at spaces; `~` stands for a space in one. */
const commands = (v: TestVolume, lines: string[]): Promise<Ran[]> =>
  runCommands(lines.map((line) => line.split(" ").map((word) => word.replaceAll("~", " "))), {
    env: v.env,
    cwd: v.mnt,
  });

async function finding(v: TestVolume): Promise<void> {
  await v.sh(`
    mkdir d && touch d/a d/b && ln d/a d/c
    setfattr -n scoutfs.hide.srch.tag -v x d/a
    setfattr -n scoutfs.hide.srch.tag -v x d/b
    setfattr -n scoutfs.totl.size.1.2.3 -v 5 d/a
    setfattr -n scoutfs.totl.size.1.2.3 -v 16 d/b
    setfattr -n scoutfs.indx.size.7.100 d/b
  `);
  const [a, b, d] = (await v.sh("stat -c %i d/a d/b d")).trim().split("\n");
  await prints(v, [
    ["search-xattrs scoutfs.hide.srch.tag", `${a}\n${b}\n`],
    ["search-xattrs --json scoutfs.hide.srch.tag .", `{"ino":${a}}\n{"ino":${b}}\n`],
    ["search-xattrs -p . scoutfs.srch.none", ""],
    ["read-xattr-totals .", "1.2.3 = 21, 2\n"],
    ["read-xattr-totals --json", '{"name":"1.2.3","total":21,"count":2}\n'],
    ["read-xattr-index", `7.100 = ${b}\n`],
    ["read-xattr-index 7.0.0 7.-1.-1 .", `7.100 = ${b}\n`],
    ["read-xattr-index 8.0.0 .", ""],
    ["read-xattr-index --json ./d", `{"major":7,"minor":100,"ino":${b}}\n`],
    [`ino-path ${a}`, "d/a\nd/c\n"],
    [`ino-path --json 0x${Number(a).toString(16)} .`, '{"path":"d/a"}\n{"path":"d/c"}\n'],
    ["ino-path 999999", ""],
    [`get-referring-entries ${b} .`, `dir ${d} pos 3 type 8 name b\n`],
    [`get-allocated-inos -i ${b} -s`, `${b}\n`],
    [`get-allocated-inos -i ${a} .`, `${a}\n${b}\n`],
    ["list-hidden-xattrs d/a", "scoutfs.hide.srch.tag\n"],
  ]);
  await fails(v, [
    ["search-xattrs", 64, /^search-xattrs: must provide /],
    ["search-xattrs user.x", 1, /Invalid argument \(22\)\n$/],
    ["search-xattrs scoutfs.srch.x /proc", 1, /Inappropriate ioctl for device \(25\)\n$/],
    ["read-xattr-index bad", 1, /^bad index position entry argument 'bad', it must be in the form/],
    [
      "read-xattr-index 256.0.0",
      1,
      /^initial major index position '256' must be between 0 and 255/,
    ],
    [
      "read-xattr-index 1.2.3 0.0.0",
      1,
      /^first index position 1.2.3 must be less than last .* 0.0.0/,
    ],
    ["ino-path 0", 64, /^ino-path: must provide inode number/],
    ["get-allocated-inos .", 64, /^get-allocated-inos: must provide starting inode number/],
    ["list-hidden-xattrs nothing", 1, /^failed to open 'nothing': No such file or directory \(2\)/],
    ["walk-inodes size 0 -1", 1, /^unknown index 'size', try 'meta_seq' or 'data_seq'/],
  ]);
}

/** As the reference's own README types it. */
async function walking(v: TestVolume): Promise<void> {
  const [walk, df, statfs] = await commands(v, [
    `walk-inodes meta_seq 0 -1 ${v.mnt}`,
    `df ${v.mnt}`,
    `statfs ${v.mnt} -s fsid`,
  ]);
  assert.match(walk!.out, /^# +major +minor +ino +\n0 /);
  assert.match(df!.out, /^ +Type +Size +Total +Used +Free +Use% +\nMetaData/);
  assert.match(statfs!.out, /^[0-9a-f]{16}\n$/);
}

async function quotas(v: TestVolume): Promise<void> {
  const rules = [
    "  7 13,L,- 15,L,- 17,L,- I 33 -",
    "  1 15,L,- 0,U,- 22222,U,S I 1000 C",
    "  1 1,P,- 2,L,- 3,G,- D 1000000 -",
  ];
  const add = (rule: string) => `quota-add -p . -r ${rule.trim().replaceAll(" ", "~")}`;
  await prints(v, [
    ...rules.toReversed().map((rule): [string, string] => [add(rule), ""]),
    ["quota-list -p .", rules.join("\n") + "\n"],
  ]);
  const json = (await commands(v, ["quota-list . --json"]))[0]!.out.split("\n")[1]!;
  assert.deepEqual(JSON.parse(json), {
    prio: 1,
    names: [
      { value: 15, source: "L", select: false },
      { value: 0, source: "U", select: false },
      { value: 22222, source: "U", select: true },
    ],
    op: "I",
    limit: 1000,
    count: true,
  });
  await fails(v, [
    [add(rules[0]!), 1, /^MOD_QUOTA_RULE ioctl failed: File exists \(17\)\n/],
    ["quota-add -p .", 64, /^quota-add: must provide rule string/],
    ["quota-list", 64, /^quota-list: must provide file path/],
    ["quota-add . -r 1~1,L,-", 1, /^invalid rule, missing fields: 1 1,L,-\n/],
    ["quota-add . -r 1~1,X,-~2,L,-~3,L,-~I~5~-", 1, /^invalid name source 'X' in name #1 in rule:/],
    ["quota-add . -r 1~1,L,-~2,L,x~3,L,-~I~5~-", 1, /^invalid name flags 'x' in name #2 in rule:/],
    ["quota-add . -r 1~1,L,-~2,L,-~3,L,-~Q~5~-", 1, /^invalid op 'Q' in rule:/],
    ["quota-add . -r 1~1,L,S~2,L,-~3,L,-~I~5~-", 1, /Invalid argument \(22\)\n$/],
    ["quota-del . -r 9~1,L,-~2,L,-~3,L,-~I~5~-", 1, /No such file or directory \(2\)\n$/],
  ]);
  // Saved, wiped, restored.
  const scoutfs = `"${Deno.execPath()}" run -A --no-check "${
    new URL("../../scoutfs.ts", import.meta.url).pathname
  }"`;
  await v.sh(`${scoutfs} quota-list . > rules && ${scoutfs} quota-wipe -p .`);
  await prints(v, [["quota-list .", ""]]);
  await v.sh(`${scoutfs} quota-restore -p . < rules`);
  await prints(v, [["quota-list .", rules.join("\n") + "\n"]]);
  const again = await v.trySh(`${scoutfs} quota-restore -p . < rules`);
  assert.equal(
    again.err,
    `Failed to add following rule:\n    ${rules[0]}\nError: File exists (17)\n` +
      "scoutfs: quota-restore failed: File exists (17)\n",
  );
}

/** Bytes that are no UTF-8 in arguments and in output; control characters that stay text. */
async function awkwardNames(v: TestVolume): Promise<void> {
  const scoutfs = `"${Deno.execPath()}" run -A --no-check "${
    new URL("../../scoutfs.ts", import.meta.url).pathname
  }"`;
  const name = "$(printf 'a\\377\\033[2Jb')";
  await v.sh(`touch "${name}" && setfattr -n "scoutfs.hide.${name}" -v x "${name}"`);
  assert.match(await v.sh(`${scoutfs} stat -s data_version "${name}"`), /^0\n$/);
  const ino = (await v.sh(`stat -c %i "${name}"`)).trim();
  const hex = await v.sh(`${scoutfs} ino-path ${ino} | od -An -tx1 | tr -d ' \\n'`);
  assert.equal(hex, "61ff5c7831625b324a620a", "the byte as it is, the escape as \\x1b");
  assert.equal(
    await v.sh(`${scoutfs} ino-path -z ${ino} | od -An -tx1`),
    " 61 ff 1b 5b 32 4a 62 00\n",
  );
  const json = JSON.parse(await v.sh(`${scoutfs} ino-path --json ${ino}`));
  assert.deepEqual(json, { path: "a\ufffd\x1b[2Jb", path_hex: "61ff1b5b324a62" });
  assert.equal(
    await v.sh(`${scoutfs} list-hidden-xattrs "${name}"`),
    "scoutfs.hide.a??[2Jb\n",
  );
}

async function resizing(v: TestVolume): Promise<void> {
  await fails(v, [
    ["resize-devices -d 128M", 1, /^resize_devices ioctl failed: Invalid argument \(22\)/],
    ["resize-devices -m 1M -d 0", 1, /^resize_devices ioctl failed: Invalid argument \(22\)/],
    ["resize-devices -d 5x", 1, /^unknown suffix: 'x'/],
  ]);
  await Deno.truncate(v.data, 160 << 20);
  await Deno.truncate(v.meta, 512 << 20);
  const line = "metadata device size 536870913 is not a multiple of 65536 metadata block size, " +
    "truncating down to 536870912 byte size\n";
  await prints(v, [
    ["resize-devices -d 160M .", ""],
    ["resize-devices -m 536870913 -p .", line],
    ["statfs -s total_data_blocks", "40960\n"],
    ["statfs -s total_meta_blocks", "8192\n"],
  ]);
  await Deno.truncate(v.data, (192 << 20) + 1);
  await Deno.truncate(v.meta, 576 << 20);
  await v.sh("mkdir below");
  await prints(v, [
    ["resize-devices below", ""],
    ["statfs -s total_data_blocks", "49152\n"],
    ["statfs -s total_meta_blocks", "9216\n"],
    ["resize-devices .", "the volume already fills both devices: if one has grown, rescan it\n"],
  ]);
  // More than was there before.
  await v.sh("head -c 100M /dev/urandom > big && cksum big > sum && sync big");
}

mountTest("commands on a mounted volume", { dataBytes: 64 << 20 }, async (v) => {
  await v.mount();
  await finding(v);
  await walking(v);
  await quotas(v);
  await awkwardNames(v);
  await resizing(v);
  await v.umountAndWait();
  await v.mount();
  await v.sh("cksum big | cmp - sum");
  await v.umountAndWait();
  const checked = await v.scoutfs("fsck", "-n", v.meta, v.data);
  assert.equal(checked.code, 0, checked.out);
});
