/** A command reads only the files that it may run (cli/terminal/lazy.ts). */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { testUnless } from "../helpers/needs.ts";
import { run } from "../helpers/volume.ts";
import { root, sourceImports } from "./imports.ts";

/** The files that declare commands. No other file may hide an import from the runtime. */
const DECLARING = /^cli\/(commands|archive|archive\/\w+_commands)\.ts$/;

Deno.test("only the declarations of commands load lazily, and with the types of the right file", () => {
  let count = 0;
  for (const [file, imported] of sourceImports()) {
    const text = Deno.readTextFileSync(root + file);
    assert.equal(imported.includes("cli/terminal/lazy.ts"), DECLARING.test(file), file);
    if (!DECLARING.test(file)) continue;
    const alike = text.match(/\blazy<typeof import\(("[^"]+")\)>\(\s*\1,?\s*\)/g) ?? [];
    assert.equal(alike.length, text.match(/\blazy[<(]/g)?.length, `${file}: two paths differ`);
    assert.equal(alike.length, text.match(/\bimport\(/g)?.length, `${file}: a literal import`);
    count += alike.length;
  }
  assert.ok(count > 70, "the declarations were found");
});

/** Runs a command, and returns the program's files that it has opened. */
async function filesRead(args: readonly string[]): Promise<string[]> {
  const program = [Deno.execPath(), "run", "-A", `${root}scoutfs.ts`, ...args];
  // The test runner sets this variable, with which the runtime would follow no dynamic import.
  const options = "-fqq -s 4096 -e trace=openat -E DENO_UNSTABLE_LAZY_DYNAMIC_IMPORTS=0".split(" ");
  const { err } = await run("strace", [...options, ...program]);
  const opened = new Set(err.match(/(?<=")[^"\n]+\.ts(?=")/g));
  return [...opened].filter((path) => path.startsWith(root)).map((path) => path.slice(root.length));
}

/**
 * Each row has a command, a file that it must read, and the most files that it may read. The commands
 * load their code before they find that their path does not exist.
 */
const BUDGETS = [
  ["--version", "cli/main.ts", 20],
  ["df /nonexistent", "cli/df.ts", 55],
  ["stat /nonexistent", "cli/stat.ts", 55],
  ["archive --help", "cli/archive.ts", 42],
  ["archive status -c /nonexistent", "cli/archive/status.ts", 410],
] as const;

const why = !existsSync("/usr/bin/strace") ? "needs strace" : Deno.uid() ? "needs root" : null;

for (const [command, own, most] of BUDGETS) {
  testUnless(why, `scoutfs ${command} reads at most ${most} files`, async () => {
    const files = await filesRead(command.split(" "));
    assert.ok(files.includes(own), `${own} was not read`);
    assert.ok(files.length <= most, `${files.length} files: ${files.sort().join(" ")}`);
  });
}

testUnless(why, "df does not bind the functions of the C library", async () => {
  assert.ok(!(await filesRead(["df", "/nonexistent"])).includes("fs/sys/libc.ts"));
});
