/** `scoutfs ino-path INO`: all paths of an inode below the volume's root (interfaces §12.3). */

import { ENOENT } from "../format/errno.ts";
import { IOC_INO_PATH, IocInoPath, IocInoPathResult } from "../format/ioctl.ts";
import { jsonText, printable, textOfBytes } from "../format/text.ts";
import { mountPath } from "./terminal/arguments.ts";
import type { CommandSpec } from "./terminal/command.ts";
import { inodeListArguments, parseInode } from "./terminal/inode_list.ts";
import { IoctlError, OpenPath, pointerTo } from "./terminal/ioctl.ts";
import { printList } from "./terminal/list.ts";

/** The most that `result_bytes` can say. */
const RESULT_BYTES = 65535;

function* paths(volume: OpenPath, ino: bigint): Generator<string> {
  const buffer = new Uint8Array(RESULT_BYTES);
  for (let dir = 0, pos = 0;;) {
    const arg = IocInoPath.alloc();
    arg.ino = ino;
    arg.dirIno = BigInt(dir);
    arg.dirPos = BigInt(pos);
    arg.resultPtr = pointerTo(buffer);
    arg.resultBytes = buffer.length;
    try {
      volume.ioctl(IOC_INO_PATH, arg.bytes, "ino_path ioctl");
    } catch (e) {
      if (e instanceof IoctlError && e.errno === ENOENT) return;
      throw e;
    }
    const result = IocInoPathResult.at(buffer);
    const end = IocInoPathResult.SIZE + result.pathBytes - 1;
    yield textOfBytes(buffer.subarray(IocInoPathResult.SIZE, end));
    dir = result.dirIno;
    pos = result.dirPos + 1;
  }
}

export const command: CommandSpec = {
  setup(c) {
    inodeListArguments(c)
      .option("-z, --zero", "print paths exactly, each ended by a NUL: for scripts")
      .action((inoText, path, options) => {
        const ino = parseInode(inoText);
        using volume = new OpenPath(mountPath(options.path, path));
        printList(paths(volume, ino), options, {
          text: (found) => options.zero ? found : printable(found),
          json: (found) => jsonText("path", found),
        });
      });
  },
};
