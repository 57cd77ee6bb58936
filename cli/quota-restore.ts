/** `scoutfs quota-restore -p PATH`: adds the rules that quota-list printed (interfaces §12.1). */

import type { QuotaRuleVal } from "../format/items.ts";
import { compareRules } from "../format/quota_rules.ts";
import { loadSmallStream } from "../fs/sys/small_file.ts";
import { PATH_ARGUMENT } from "./terminal/arguments.ts";
import type { CommandSpec } from "./terminal/command.ts";
import { liveMount } from "./terminal/live.ts";
import { changeListed, parseRule, PATH_NEEDED, quotaPath } from "./terminal/quota.ts";
import { editedText } from "./terminal/edited.ts";
import { printError } from "./terminal/output.ts";

/** Room for about a million rules. */
const MOST_BYTES = 64 << 20;

/** Parses one line of the input. Returns no rule for an empty line or a comment. */
function ruleOfLine(line: string, index: number): QuotaRuleVal[] {
  const text = line.replace(/#.*/, "");
  try {
    return text.trim() === "" ? [] : [parseRule(text)];
  } catch (e) {
    printError(`line ${index + 1} of standard input is no rule; nothing was added`);
    throw e;
  }
}

export const command: CommandSpec = {
  setup(c) {
    c.argument(...PATH_ARGUMENT)
      .option(...PATH_NEEDED)
      .option("-U, --unsorted", "add the rules in the order given, and not by priority")
      .action(async (argument, options) => {
        const path = quotaPath(options.path, argument);
        const input = editedText(
          await loadSmallStream("standard input", Deno.stdin.readable, MOST_BYTES),
        );
        // Parse all lines before adding any rule.
        const rules = input.split("\n").flatMap(ruleOfLine);
        if (!options.unsorted) rules.sort((a, b) => compareRules(b, a));
        await using volume = await liveMount(path);
        for (const rule of rules) await changeListed(volume, "add", rule);
      });
  },
};
