/** The manual leads nowhere that does not exist: links, headings, and the files that pages name. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import { filesBelow, root } from "./imports.ts";
import { OPTIONS_PAGE, optionsPage } from "./options_doc.ts";

const read = (path: string) => Deno.readTextFileSync(root + path);
const prose = (text: string) => text.replaceAll(/```[^]*?```/g, "");
const pages = filesBelow("", ".md");

const anchorsOf = (text: string): string[] =>
  [...prose(text).matchAll(/^#+ (.*)/gm)].map(([, heading]) =>
    heading.toLowerCase().replaceAll(/[^\p{L}\d _-]/gu, "").replaceAll(" ", "-")
  );

function deadLinks(page: string, text: string): string[] {
  const links = [...prose(text).matchAll(/\]\((?!https:)([^)\s#]*)(?:#([^)\s]*))?\)/g)];
  const dead = links.filter(([, file, anchor]) => {
    const path = file === "" ? page : join(dirname(page), file);
    if (path.startsWith("..") || !existsSync(root + path)) return true;
    return anchor !== undefined && !anchorsOf(read(path)).includes(anchor);
  });
  const named = [...prose(text).matchAll(/`((?:archive|cli|format|fs|net|tests)\/[\w/-]+\.ts)`/g)];
  const isThere = (path: string) =>
    [path, join(dirname(page), path)].some((p) => existsSync(root + p));
  return [...dead, ...named.filter(([, path]) => !isThere(path))].map(([what]) =>
    `${page}: ${what}`
  );
}

Deno.test("every link of the manual leads to a page and heading", () => {
  assert.deepEqual(pages.flatMap((page) => deadLinks(page, read(page))), []);
});

Deno.test("dead links are found", () => {
  const text = "[a](fsck.md#undo) [b](none.md) [c](fsck.md#none) [d](../../..) `fs/none.ts`";
  assert.equal(deadLinks("docs/filesystem/a.md", text).length, 4);
});

Deno.test("pages that the source names exist, and docs/README.md leads to each", () => {
  const sources = [".ts", ".py", ".sh", ".yml"].flatMap((ending) => filesBelow("", ending))
    .filter((file) => !file.startsWith("tests/house/"));
  const named = sources.flatMap((file) => read(file).match(/\bdocs\/[\w/-]+\.md/g) ?? []);
  assert.deepEqual(named.filter((page) => !existsSync(root + page)), []);
  const manual = pages.filter((page) => /^docs\/(?!spec\/|README)/.test(page));
  const contents = read("docs/README.md");
  assert.deepEqual(manual.filter((page) => !contents.includes(`(${relative("docs", page)})`)), []);
});

Deno.test("docs/filesystem/mount-options.md is made from the table of options", () => {
  assert.equal(
    Deno.readTextFileSync(OPTIONS_PAGE),
    optionsPage(),
    "run tests/house/options_doc.ts",
  );
});

Deno.test("tables are not padded, so that they can be read as text", () => {
  assert.deepEqual(pages.filter((page) => /^ *\|.*( {3}\||-{4} ?\|)/m.test(prose(read(page)))), []);
});
