/** The campaign's oracle for the files of a program that a crash has interrupted. */

import assert from "node:assert/strict";
import { bash } from "../systems.ts";

const VERSIONS = new URL("versions.py", import.meta.url).pathname;

Deno.test("an unsynced file may be old, mixed, short or zeros, and hold no other bytes", async () => {
  const dir = Deno.makeTempDirSync();
  const run = (script: string) =>
    bash(`mkdir -p ${dir}/{noted,tree}; cd ${dir}/tree
      versions() { VERSIONS=../noted python3 -IS ${VERSIONS} $1; }; ${script}`);
  const check = (write: string) => run(`rm *; printf ${write}; versions check`);
  await run("printf old >a; printf other >b; versions note; printf NEWER >a; versions note");
  for (const write of ["old >a", "NE >a", "'oE\\0ER' >a", "'' >a", "NEW >temporary"]) {
    await check(write);
  }
  for (const write of ["olx >a", "other >a", "ld >a", "'NEWER\\0' >a", "NEher >temporary"]) {
    await assert.rejects(check(write), /holds bytes that were never written/, write);
  }
  Deno.removeSync(dir, { recursive: true });
});
