/** `scoutfs get-fiemap FILE`: where a file's data is, and which is offline (interfaces §12.5). */

import { IOC_PRIVATE_FIEMAP, PrivateFiemap } from "../format/ioctl.ts";
import {
  FIEMAP_EXTENT_LAST,
  FIEMAP_EXTENT_UNKNOWN,
  FIEMAP_EXTENT_UNWRITTEN,
} from "../format/linux.ts";
import { JSON_LINES } from "./terminal/arguments.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { jsonNumber } from "./terminal/fields.ts";
import { OpenPath, pointerTo } from "./terminal/ioctl.ts";
import { printList } from "./terminal/list.ts";
import { printLine } from "./terminal/output.ts";

const BLOCK = 4096n;
const EXTENTS = 1024;
/** u64 logical, physical, length, flags. */
const WORDS = 4;

interface Extent {
  readonly logical: bigint;
  readonly physical: bigint;
  readonly length: bigint;
  flags: number;
}

/** All extents; the last one of the file has LAST. */
function* extents(file: OpenPath): Generator<Extent> {
  const words = new BigUint64Array(EXTENTS * WORDS);
  const arg = PrivateFiemap.alloc();
  arg.length = (1n << 63n) - 1n;
  arg.extentsPtr = pointerTo(new Uint8Array(words.buffer));
  arg.nr = BigInt(EXTENTS);
  let previous: Extent | null = null;
  for (;;) {
    const count = file.ioctl(IOC_PRIVATE_FIEMAP, arg.bytes, "fiemap ioctl");
    for (let i = 0; i < count; i++) {
      if (previous !== null) yield previous;
      const [logical, physical, length, flags] = words.subarray(i * WORDS, (i + 1) * WORDS);
      previous = { logical: logical!, physical: physical!, length: length!, flags: Number(flags) };
      arg.start = logical! + length!;
    }
    if (count < EXTENTS) break;
  }
  if (previous === null) return;
  previous.flags |= FIEMAP_EXTENT_LAST;
  yield previous;
}

const FLAGS: readonly [letter: string, name: string, bit: number][] = [
  ["O", "offline", FIEMAP_EXTENT_UNKNOWN],
  ["U", "unwritten", FIEMAP_EXTENT_UNWRITTEN],
  ["L", "last", FIEMAP_EXTENT_LAST],
];

export const command: CommandSpec = {
  setup(c) {
    c.argument("[file]", "file of a mount")
      .option("-b, --byte", "bytes instead of blocks of 4096")
      .option("-L, --logical", "only where extents are in the file")
      .option("-P, --physical", "only where they are on the data device")
      .option(...JSON_LINES)
      .action((name, options) => {
        if (name === undefined) throw new UsageError("must provide filename");
        if (options.logical && options.physical) {
          throw new UsageError("can't pass both -P and -L options");
        }
        const unit = options.byte ? 1n : BLOCK;
        using file = new OpenPath(name);
        let count = 0;
        printList(extents(file), options, {
          text: (e, nr) => {
            count++;
            const offsets = [
              ...(options.physical ? [] : [e.logical / unit]),
              ...(options.logical ? [] : [e.physical / unit]),
            ];
            const flags = FLAGS.map(([letter, , bit]) => (e.flags & bit) !== 0 ? letter : ".");
            return `${nr}: offset: ${offsets.join(" ")} length: ${e.length / unit} flags: ${
              flags.join("")
            }`;
          },
          json: (e) => ({
            logical: jsonNumber(e.logical / unit),
            physical: jsonNumber(e.physical / unit),
            length: jsonNumber(e.length / unit),
            ...Object.fromEntries(FLAGS.map(([, name, bit]) => [name, (e.flags & bit) !== 0])),
          }),
        });
        if (!options.json) printLine(`extents: ${count}`);
      });
  },
};
