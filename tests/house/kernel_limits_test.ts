/** A test may be skipped on an older kernel only for a limit that the manual states. */

import assert from "node:assert/strict";
import { conditionOf, KERNEL_LIMITS, type KernelLimit } from "../helpers/kernel_limits.ts";
import { filesBelow, root } from "./imports.ts";

/** Returns the rows of tables, the items of lists and the paragraphs, each as one line. */
function rowsOf(page: string): string[] {
  const [file, anchor] = page.split("#");
  const sections = Deno.readTextFileSync(root + file).split(/^#+ /m);
  const anchorOf = (section: string) => section.split("\n")[0].toLowerCase().replaceAll(" ", "-");
  return sections.filter((section) => anchor === undefined || anchorOf(section) === anchor)
    .flatMap((section) => section.split(/\n\n|\n(?=[|-] )/))
    .map((row) => row.replace(/\s+/g, " "));
}

Deno.test("each limit that skips a test is a row of the manual, with its condition", () => {
  for (const [name, limit] of Object.entries<KernelLimit>(KERNEL_LIMITS)) {
    const { page, words } = limit, condition = conditionOf(limit).split(" ").at(-1)!;
    const named = rowsOf(page).filter((row) => row.includes(words))
      .flatMap((row) => row.match(/\b\d+\.\d+\b|\/proc[\w/]+/g) ?? []);
    assert.ok(
      named.includes(condition),
      `${name}: ${page} has no row with ${condition} and ${words}`,
    );
  }
});

Deno.test("no test of a real mount compares the kernel's version by itself", () => {
  const files = ["mount", "cluster", "archive"].flatMap((dir) => filesBelow(`tests/${dir}`, ".ts"));
  assert.deepEqual(files.filter((f) => Deno.readTextFileSync(root + f).includes("osRelease")), []);
});
