/** `scoutfs search-xattrs NAME`: inodes that have a tagged xattr (interfaces §12.2). */

import { JSON_LINES, mountPath, PATH_ARGUMENT, PATH_OPTION } from "./terminal/arguments.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { jsonNumber } from "./terminal/fields.ts";
import { printList } from "./terminal/list.ts";
import { liveMount } from "./terminal/live.ts";

export const command: CommandSpec = {
  setup(c) {
    c.argument("[name]", "name of the xattr: scoutfs.srch.… or with more tags")
      .argument(...PATH_ARGUMENT)
      .option(...PATH_OPTION)
      .option(...JSON_LINES)
      .action(async (name, path, options) => {
        if (name === undefined) throw new UsageError("must provide xattr containing .srch. tag");
        await using volume = await liveMount(mountPath(options.path, path));
        await printList(volume.search(name), options, {
          text: (ino) => `${ino}`,
          json: (ino) => ({ ino: jsonNumber(ino) }),
        });
      });
  },
};
