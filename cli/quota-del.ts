/** `scoutfs quota-del -p PATH -r RULE`: deletes one quota rule (interfaces §12.1). */

import type { CommandSpec } from "./terminal/command.ts";
import { ruleCommand } from "./terminal/quota.ts";

export const command: CommandSpec = ruleCommand("delete");
