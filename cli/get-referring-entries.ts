/** `scoutfs get-referring-entries INO`: directory entries of an inode (interfaces §12.3). */

import {
  IOC_GET_REFERRING_ENTRIES,
  IOC_REFERRING_ENTRY_LAST,
  IOC_REFERRING_ENTRY_NAME_OFF,
  IocGetReferringEntries,
} from "../format/ioctl.ts";
import { jsonText, printable, textOfBytes } from "../format/text.ts";
import { mountPath } from "./terminal/arguments.ts";
import type { CommandSpec } from "./terminal/command.ts";
import { inodeListArguments, parseInode } from "./terminal/inode_list.ts";
import { jsonNumber } from "./terminal/fields.ts";
import { OpenPath, pointerTo } from "./terminal/ioctl.ts";
import { printList } from "./terminal/list.ts";

const BUFFER_BYTES = 65536;

interface Entry {
  readonly dir: bigint;
  readonly pos: bigint;
  /** DT_…, as readdir(3) has it. */
  readonly type: number;
  readonly name: string;
}

function* entries(volume: OpenPath, ino: bigint): Generator<Entry> {
  const buffer = new Uint8Array(BUFFER_BYTES), v = new DataView(buffer.buffer);
  for (let dir = 0n, pos = 0n, last = false; !last;) {
    const arg = IocGetReferringEntries.alloc();
    arg.ino = ino;
    arg.dirIno = dir;
    arg.dirPos = pos;
    arg.entriesPtr = pointerTo(buffer);
    arg.entriesBytes = BigInt(buffer.length);
    const count = volume.ioctl(
      IOC_GET_REFERRING_ENTRIES,
      arg.bytes,
      "get_referring_entries ioctl",
    );
    if (count === 0) return;
    for (let i = 0, at = 0; i < count; i++, at += v.getUint16(at + 24, true)) {
      dir = v.getBigUint64(at, true);
      pos = v.getBigUint64(at + 8, true);
      last = (v.getUint8(at + 26) & IOC_REFERRING_ENTRY_LAST) !== 0;
      const name = at + IOC_REFERRING_ENTRY_NAME_OFF;
      const bytes = buffer.subarray(name, name + v.getUint8(at + 28));
      yield { dir, pos, type: v.getUint8(at + 27), name: textOfBytes(bytes) };
    }
    pos++;
  }
}

export const command: CommandSpec = {
  setup(c) {
    inodeListArguments(c)
      .action((inoText, path, options) => {
        const ino = parseInode(inoText);
        using volume = new OpenPath(mountPath(options.path, path));
        printList(entries(volume, ino), options, {
          text: ({ dir, pos, type, name }) =>
            `dir ${dir} pos ${pos} type ${type} name ${printable(name)}`,
          json: ({ dir, pos, type, name }) => ({
            dir: jsonNumber(dir),
            pos: jsonNumber(pos),
            type,
            ...jsonText("name", name),
          }),
        });
      });
  },
};
