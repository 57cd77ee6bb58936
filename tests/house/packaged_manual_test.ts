/** What the packages say of themselves, without building them (packaging/install.ts does that). */

import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import shipped from "../../cli/install/shipped.json" with { type: "json" };
import config from "../../deno.json" with { type: "json" };
import npm from "../../package.json" with { type: "json" };
import { MANUAL } from "../../packaging/documents.ts";
import { filesBelow, root } from "./imports.ts";

const read = (path: string) => Deno.readTextFileSync(root + path);
const isAmong = (paths: string[], path: string) =>
  paths.some((p) => `${path}/`.startsWith(`${p}/`));

Deno.test("the packaged manual links only to what the packages hold", () => {
  const held = [...MANUAL, ...shipped.packaging.map((name) => `packaging/${name}`)];
  const pages = filesBelow("", ".md").filter((page) => isAmong(MANUAL, page));
  assert.ok(pages.includes("docs/tutorial.md") && pages.includes("SECURITY.md"));
  const outside = pages.flatMap((page) =>
    [...read(page).replaceAll(/```[^]*?```/g, "").matchAll(/\]\((?!https:)([^)\s#]+)/g)]
      .filter(([, file]) => !isAmong(held, join(dirname(page), file)))
      .map(([, file]) => `${page}: ${file}`)
  );
  assert.deepEqual(outside, [], "name such a file in backquotes, or add it to package.json");
});

Deno.test("npm's package and the page on installing have the program's version", () => {
  assert.equal(npm.version, config.version);
  const named = read("docs/filesystem/installing.md").match(/(?<=scoutfs[-_ ])\d+\.\d+\.\d+/g);
  assert.deepEqual([...new Set(named)], [config.version]);
});
