/** `scoutfs get-referring-entries INO`: directory entries of an inode (interfaces §12.3). */

import { jsonText, printable } from "../format/text.ts";
import { mountPath } from "./terminal/arguments.ts";
import type { CommandSpec } from "./terminal/command.ts";
import { inodeListArguments, parseInode } from "./terminal/inode_list.ts";
import { jsonNumber } from "./terminal/fields.ts";
import { printList } from "./terminal/list.ts";
import { liveMount } from "./terminal/live.ts";

export const command: CommandSpec = {
  setup(c) {
    inodeListArguments(c)
      .action(async (inoText, path, options) => {
        const ino = parseInode(inoText);
        await using volume = await liveMount(mountPath(options.path, path));
        await printList(volume.referringEntries(ino), options, {
          text: ({ parent: dir, pos, type, name }) =>
            `dir ${dir} pos ${pos} type ${type} name ${printable(name)}`,
          json: ({ parent: dir, pos, type, name }) => ({
            dir: jsonNumber(dir),
            pos: jsonNumber(pos),
            type,
            ...jsonText("name", name),
          }),
        });
      });
  },
};
