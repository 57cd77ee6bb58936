/** `scoutfs read-xattr-totals`: sums of all `.totl.` xattrs (interfaces §12.2). */

import { JSON_LINES, mountPath, PATH_ARGUMENT, PATH_OPTION } from "./terminal/arguments.ts";
import type { CommandSpec } from "./terminal/command.ts";
import { jsonNumber } from "./terminal/fields.ts";
import { printList } from "./terminal/list.ts";
import { liveMount } from "./terminal/live.ts";

export const command: CommandSpec = {
  setup(c) {
    c.argument(...PATH_ARGUMENT)
      .option(...PATH_OPTION)
      .option(...JSON_LINES)
      .action(async (path, options) => {
        await using volume = await liveMount(mountPath(options.path, path));
        await printList(volume.totals(), options, {
          text: ({ name, total, count }) => `${name.join(".")} = ${total}, ${count}`,
          json: ({ name, total, count }) => ({
            name: name.join("."),
            total: jsonNumber(total),
            count: jsonNumber(count),
          }),
        });
      });
  },
};
