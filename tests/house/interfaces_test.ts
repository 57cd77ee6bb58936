/**
 * docs/developers/interfaces.md: its tables have every command and ioctl of the reference, no row is empty, and
 * each of them is used by a test on a real mount. Its example in C works.
 */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { COMMANDS } from "../../cli/commands.ts";
import * as ioctls from "../../format/ioctl.ts";
import { mountTest, run } from "../helpers/volume.ts";

const root = new URL("../../", import.meta.url);
const page = Deno.readTextFileSync(new URL("docs/developers/interfaces.md", root));

/** Rows of the table of commands: cells without their spaces. */
const rows = page.slice(page.indexOf("## Commands"), page.indexOf("`mount`, `fsck`"))
  .split("\n").filter((line) => line.startsWith("| ")).slice(2)
  .map((line) => line.split("|").slice(1, -1).map((cell) => cell.trim()));

const codes = (cell: string): string[] => [...cell.matchAll(/`([^`]+)`/g)].map((m) => m[1]!);

/** The text of all tests on real mounts. */
const tests = [...Deno.readDirSync(new URL("tests/mount", root))]
  .filter(({ name }) => name.endsWith("_test.ts"))
  .map(({ name }) => Deno.readTextFileSync(new URL(`tests/mount/${name}`, root))).join("\n");

/** Ours alone, or older than the reference's. */
const OURS = [
  "archive",
  "change-cluster-key",
  "mount",
  "fsck",
  "fenced",
  "metadump",
  "metarestore",
  "umount",
  "install-mount-helper",
  "setup",
  "stats",
  "status",
  "top",
];

Deno.test("the table of interfaces has every command, and each is tested on a mount", () => {
  const listed = rows.flatMap((row) => codes(row[0]!));
  assert.deepEqual(
    listed.toSorted(),
    COMMANDS.map((c) => c.name).filter((name) => !OURS.includes(name)).sort(),
  );
  assert.equal(listed.length, 33);
  for (const row of rows) assert.ok(row.every((cell) => cell !== ""), `an empty cell: ${row}`);
  const untested = listed.filter((name) => !new RegExp(`(["'\`]|} )${name}\\b`).test(tests));
  // It needs no mount: tests/fs/volume/print_test.ts.
  assert.deepEqual(untested, ["print"]);
});

Deno.test("the table of interfaces has every ioctl, and each is called raw by a test", () => {
  const listed = new Set(rows.flatMap((row) => codes(row[1]!)));
  const known = Object.entries(ioctls).filter(([name, value]) =>
    name.startsWith("IOC_") && typeof value === "number" && (value >>> 8 & 255) === 0xe8
  );
  assert.ok(known.length >= 25);
  for (const [name, value] of known) {
    const number = `0x${(value as number).toString(16)}`;
    assert.ok(listed.has(name.slice(4)) || listed.has(number), `${name} has no row`);
    assert.ok(tests.includes(number), `${name}: no test calls ${number}`);
  }
});

const unless = existsSync("/usr/bin/cc") ? null : "needs a C compiler";

mountTest("the example in C opens a file by its inode number", { unless }, async (v) => {
  const example = /```c\n([^]*?)```/.exec(page)![1]!;
  const main = `
#include <unistd.h>
#include <stdlib.h>
int main(int argc, char **argv)
{
	char text[64];
	int fd = open_by_ino(open(argv[1], O_RDONLY), strtoull(argv[2], NULL, 10), O_RDONLY);
	ssize_t n = read(fd, text, sizeof(text));
	return argc != 3 || n < 0 || write(1, text, n) != n;
}
`;
  await Deno.writeTextFile(`${v.dir}/example.c`, example + main);
  const built = await run("cc", [
    "-Wall",
    "-Werror",
    "-o",
    `${v.dir}/example`,
    `${v.dir}/example.c`,
  ]);
  assert.equal(built.code, 0, built.err);
  await v.mount();
  assert.equal(await v.sh(`echo text > f && ${v.dir}/example ${v.mnt} $(stat -c %i f)`), "text\n");
});
