/**
 * `scoutfs stage ARCHIVE-FILE FILE -V VERSION`: brings data back from the archive (interfaces §12.4).
 */

import { SM_SIZE } from "../format/constants.ts";
import { EIO } from "../format/errno.ts";
import { IOC_STAGE, IocStage } from "../format/ioctl.ts";
import { printable } from "../format/text.ts";
import { FsError } from "../fs/io/errors.ts";
import { errno, libc, O_RDWR } from "../fs/sys/libc.ts";
import { mapMemory } from "../fs/sys/memory.ts";
import { runtimePath } from "../fs/sys/paths.ts";
import { type CommandSpec, errnoText, UsageError } from "./terminal/command.ts";
import { CountLine } from "./terminal/count_line.ts";
import { IoctlError, OpenPath, pointerTo } from "./terminal/ioctl.ts";
import { printError } from "./terminal/output.ts";
import { parseSize, parseU64 } from "./terminal/parse.ts";

/** Bytes of one ioctl. */
const PIECE = 1 << 20;

/** Reads exactly `buffer`; pipes give what they have. */
function readAll(fd: number, buffer: Uint8Array<ArrayBuffer>): void {
  for (let done = 0; done < buffer.length;) {
    const n = libc.read(fd, buffer.subarray(done), buffer.length - done);
    if (n <= 0) {
      const code = n < 0 ? errno() : 0;
      throw new FsError(
        EIO,
        `archive read returned ${n}: ${code === 0 ? "end of file" : errnoText(code)}`,
      );
    }
    done += n;
  }
}

function stageAll(
  from: number,
  to: OpenPath,
  offset: bigint,
  length: bigint,
  version: bigint,
  line: CountLine,
): void {
  const buffer = mapMemory(PIECE);
  const arg = IocStage.alloc();
  arg.dataVersion = version;
  arg.bufPtr = pointerTo(buffer);
  for (let done = 0n; done < length;) {
    const bytes = length - done > BigInt(PIECE) ? PIECE : Number(length - done);
    readAll(from, buffer.subarray(0, bytes));
    arg.offset = offset + done;
    arg.length = bytes;
    let staged: number;
    try {
      staged = to.ioctl(IOC_STAGE, arg.bytes);
    } catch (e) {
      if (!(e instanceof IoctlError)) throw e;
      throw new FsError(EIO, `stage returned -1, not ${bytes}: error ${errnoText(e.errno)}`);
    }
    if (staged !== bytes) throw new FsError(EIO, `stage returned ${staged}, not ${bytes}`);
    done += BigInt(bytes);
    line.showBytes(Number(done), Number(length));
  }
}

/** Pipes and devices have the size 0: to stage nothing and succeed would leave readers waiting. */
function wholeLength(archive: string): bigint {
  const { isFile, size } = Deno.statSync(runtimePath(archive));
  if (isFile) return BigInt(size);
  throw new UsageError(`must provide --length: '${printable(archive)}' is not a regular file`);
}

/**
 * A copy that does not fit is that of another file. The mount would refuse only its last piece, when
 * the others have become the contents.
 */
function checkEnd(file: string, end: bigint): void {
  const size = BigInt(Deno.statSync(runtimePath(file)).size);
  if (end === size || (end < size && end % BigInt(SM_SIZE) === 0n)) return;
  throw new FsError(
    EIO,
    `nothing staged: the data would end at byte ${end}, '${printable(file)}' has ${size} bytes`,
  );
}

/** No failure: scripts for the reference may bring a file's first piece so. */
function warnIfShort(file: string, staged: bigint): void {
  const { size } = Deno.statSync(runtimePath(file));
  if (staged >= size) return;
  printError(`warning: the copy has only ${staged} of the ${size} bytes of '${printable(file)}'`);
}

export const command: CommandSpec = {
  setup(c) {
    c.argument("[archive-file]", "where the data is, from its beginning: a file, pipe or device")
      .argument("[file]", "file of a mount")
      .option("-V, --data-version <version>", "data_version of the archived contents")
      .option("-o, --offset <offset>", "where the data belongs, a multiple of 4096 (default: 0)")
      .option("-l, --length <length>", "bytes (default: the size of ARCHIVE-FILE)")
      .action((archive, file, options) => {
        if (archive === undefined) throw new UsageError("must provide archive file");
        if (file === undefined) throw new UsageError("must provide path to file");
        const version = options.dataVersion === undefined ? 0n : parseU64(options.dataVersion);
        if (version === 0n) throw new UsageError("must provide file version with --data-version");
        const offset = parseSize(options.offset ?? "0");
        const length = parseSize(options.length ?? "0");
        using from = new OpenPath(archive);
        using to = new OpenPath(file, O_RDWR);
        const all = length === 0n ? wholeLength(archive) : length;
        if (all > PIECE) checkEnd(file, offset + all);
        const line = new CountLine("staged");
        try {
          stageAll(from.fd, to, offset, all, version, line);
        } finally {
          line.clear();
        }
        if (options.offset === undefined && length === 0n) warnIfShort(file, all);
      });
  },
};
