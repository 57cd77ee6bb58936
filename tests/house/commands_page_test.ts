/** What is generated from the program's help: docs/commands.md and the manual pages. */

import assert from "node:assert/strict";
import { COMMANDS_PAGE, commandsPage } from "../../packaging/commands_page.ts";
import { describeCommands, manualPages } from "../../packaging/manual.ts";

Deno.test("docs/commands.md says what the program's help says", async () => {
  const isCurrent = Deno.readTextFileSync(COMMANDS_PAGE) === await commandsPage();
  assert.ok(isCurrent, "docs/commands.md is out of date: run `deno task docs`");
});

Deno.test("the page and the manual pages have subcommands, defaults and notes", async () => {
  const pages = manualPages(await describeCommands());
  for (const text of [await commandsPage(), pages.get("scoutfs-archive.8")!]) {
    assert.match(text, /^(##|\.SS) scoutfs archive quota\b(?! set)/m);
    assert.match(text, /^(##|\.SS) scoutfs archive quota set\b/m);
    assert.match(text, /default: "\/etc\/scoutfs\/archive\.toml"/);
    assert.match(text, /Exit status without paths/);
  }
});
