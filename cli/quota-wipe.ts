/** `scoutfs quota-wipe -p PATH`: deletes all quota rules (interfaces §12.1). */

import { compareRules } from "../format/quota_rules.ts";
import { PATH_ARGUMENT } from "./terminal/arguments.ts";
import type { CommandSpec } from "./terminal/command.ts";
import { liveMount } from "./terminal/live.ts";
import { changeListed, PATH_NEEDED, quotaPath } from "./terminal/quota.ts";

export const command: CommandSpec = {
  setup(c) {
    c.argument(...PATH_ARGUMENT)
      .option(...PATH_NEEDED)
      .option("-U, --unsorted", "delete the rules in any order, and not by priority")
      .action(async (argument, options) => {
        await using volume = await liveMount(quotaPath(options.path, argument));
        const rules = await volume.quotaRules();
        if (!options.unsorted) rules.sort((a, b) => compareRules(b, a));
        for (const rule of rules) await changeListed(volume, "delete", rule);
      });
  },
};
