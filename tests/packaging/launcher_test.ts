/** Where the packages' launcher starts the runtime. A script stands in for the runtime. */

import assert from "node:assert/strict";
import { testUnless } from "../helpers/needs.ts";

const LAUNCHER = new URL("../../packaging/launcher.sh", import.meta.url).pathname;
const WARNING = /^warning: the current directory cannot be reached/m;

/** Runs `script`, in which `$S` is the launcher. Returns the runtime's directory and all messages. */
function started(script: string): [directory: string, messages: string] {
  const top = Deno.realPathSync(Deno.makeTempDirSync());
  try {
    const install = `mkdir bin packaging d; cp "$0" packaging; S=$PWD/packaging/launcher.sh
      printf '#!/bin/sh\\npwd -P; if mkdir relative; then echo usable >&2; fi' >bin/deno
      chmod -R 755 .`;
    const args = ["-ec", `${install}; ${script}`, LAUNCHER];
    const { stdout, stderr } = new Deno.Command("bash", { args, cwd: top }).outputSync();
    const text = (bytes: Uint8Array) => new TextDecoder().decode(bytes).replaceAll(top, "TOP");
    return [text(stdout).trim(), text(stderr)];
  } finally {
    Deno.removeSync(top, { recursive: true });
  }
}

function assertLeft([directory, messages]: [string, string]): void {
  assert.match(directory, /^\/proc\//);
  assert.match(messages, WARNING);
  assert.doesNotMatch(messages, /usable/);
}

Deno.test("the runtime starts in the caller's directory", () => {
  assert.deepEqual(started("cd d; $S df"), ["TOP/d", "usable\n"]);
});

Deno.test("from a deleted directory, it starts where relative paths fail", () => {
  assertLeft(started("cd d; rmdir ../d; $S df"));
});

Deno.test("there it refuses the relative paths that would name another directory", () => {
  for (const path of [".", "..", "./", "../x", "--to=."]) {
    const [directory, messages] = started(`cd d; rmdir ../d; $S import ${path} || echo $?`);
    assert.equal(directory, "1");
    assert.ok(messages.includes(`scoutfs: ${path}: the current directory cannot be reached`));
  }
});

const whyNotRoot = Deno.uid() === 0 ? null : "not root";

testUnless(whyNotRoot, "so it does for a user in root's home", () => {
  assertLeft(started("cd d; chmod 700 .; setpriv --reuid 65534 $S df"));
});

testUnless(whyNotRoot, "a user's runtime keeps no cache in her home", () => {
  const cacheWith = (variables: string) =>
    started(`printf '#!/bin/sh\\necho $DENO_DIR' >bin/deno; chown 65534 d
      env -i HOME=$PWD/d ${variables} setpriv --reuid 65534 $S df`)[0];
  assert.equal(cacheWith(""), "/proc/no-cache");
  assert.equal(cacheWith("XDG_RUNTIME_DIR=$PWD/d"), "TOP/d/scoutfs-cache");
  assert.equal(cacheWith("XDG_RUNTIME_DIR=$PWD"), "/proc/no-cache", "as su leaves root's");
});
