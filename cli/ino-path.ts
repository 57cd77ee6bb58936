/** `scoutfs ino-path INO`: all paths of an inode below the volume's root (interfaces §12.3). */

import { jsonText, printable } from "../format/text.ts";
import { mountPath } from "./terminal/arguments.ts";
import type { CommandSpec } from "./terminal/command.ts";
import { inodeListArguments, parseInode } from "./terminal/inode_list.ts";
import { printList } from "./terminal/list.ts";
import { liveMount } from "./terminal/live.ts";

export const command: CommandSpec = {
  setup(c) {
    inodeListArguments(c)
      .option("-z, --zero", "print paths exactly, each ended by a NUL: for scripts")
      .action(async (inoText, path, options) => {
        const ino = parseInode(inoText);
        await using volume = await liveMount(mountPath(options.path, path));
        await printList(volume.paths(ino), options, {
          text: (found) => options.zero ? found : printable(found),
          json: (found) => jsonText("path", found),
        });
      });
  },
};
