/** An installed npm package has no deno.json, and gets only what package.json asks for. */

import assert from "node:assert/strict";
import config from "../../deno.json" with { type: "json" };
import npm from "../../package.json" with { type: "json" };
import { root, sourceImports } from "./imports.ts";

Deno.test("package.json has each library that the program names, in the version of deno.json", () => {
  const source = [...sourceImports().keys()].map((file) => Deno.readTextFileSync(root + file))
    .join();
  const used = Object.entries(config.imports)
    .filter(([name]) => source.includes(`"${name}"`) || source.includes(`"${name}/`))
    .map(([name, specifier]) => [name, specifier.split("@").at(-1)]);
  // Only the package that gives it types imports this one.
  const commander = config.imports.commander.split("@").at(-1);
  assert.deepEqual(npm.dependencies, { commander, ...Object.fromEntries(used) });
});
