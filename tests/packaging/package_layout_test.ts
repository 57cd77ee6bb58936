/** In a copy of the program, each npm package finds the versions that the lock file names. */

import assert from "node:assert/strict";
import { layOutPackages, type Lock } from "../../cli/install/package_layout.ts";

const layoutOf = (dependencies: Record<string, string>, npm: Lock["npm"]) =>
  layOutPackages(dependencies, { npm })
    .map(({ folder, version, isOptional }) => `${folder} ${version}${isOptional ? "?" : ""}`);

Deno.test("packages that agree on versions share the top level, also in a cycle", () => {
  const npm = {
    "a@1_@s+b@2": { dependencies: ["@s/b"], optionalDependencies: ["a-linux"] },
    "@s/b@2": { dependencies: ["a"] },
    "a-linux@1": {},
    "unused@1": {},
  };
  assert.deepEqual(layoutOf({ a: "1" }, npm), ["a 1", "@s/b 2", "a-linux 1?"]);
});

Deno.test("a second version goes below its user, and the program keeps its own", () => {
  const npm = {
    "cipher@1": { dependencies: ["hash@1", "curve"] },
    "curve@1": { dependencies: ["hash@1"] },
    "hash@1": {},
    "hash@2": {},
  };
  assert.deepEqual(layoutOf({ cipher: "1", hash: "2" }, npm), [
    "cipher 1",
    "hash 2",
    "cipher/node_modules/hash 1",
    "curve 1",
    "curve/node_modules/hash 1",
  ]);
});

Deno.test("a version in a nearer folder does not pass for the one at the top level", () => {
  const npm = {
    "a@1": { dependencies: ["b@1", "c@1"] },
    "b@1": { dependencies: ["c@2"] },
    "b@2": {},
    "c@1": {},
    "c@2": {},
  };
  assert.deepEqual(layoutOf({ a: "1", b: "2", c: "2" }, npm).slice(3), [
    "a/node_modules/b 1",
    "a/node_modules/c 1",
    "a/node_modules/b/node_modules/c 2",
  ]);
});

Deno.test("a dependency that the lock file lacks is refused", () => {
  assert.throws(() => layoutOf({ a: "2" }, { "a@1": {} }), /a@2: not in deno.lock/);
});
