/**
 * `scoutfs data-wait-err`: processes that wait for data which the archive cannot bring get an error
 * (interfaces §12.4).
 */

import { EIO } from "../format/errno.ts";
import { IOC_DATA_WAIT_ERR, IocDataWaitErr } from "../format/ioctl.ts";
import { printable } from "../format/text.ts";
import { FsError } from "../fs/io/errors.ts";
import { WAIT_OPS } from "./data-waiting.ts";
import { mountPath, PATH_ARGUMENT, PATH_OPTION } from "./terminal/arguments.ts";
import { type CommandSpec, errnoText, invalidValue, UsageError } from "./terminal/command.ts";
import { IoctlError, OpenPath } from "./terminal/ioctl.ts";
import { printLine } from "./terminal/output.ts";
import { parseS64, parseSize, parseU64 } from "./terminal/parse.ts";

function parseErr(text: string): bigint {
  const err = parseS64(text);
  if (err < -4095n || err > -1n) throw invalidValue("errno out of range");
  return err;
}

function parseOp(text: string): bigint {
  const op = WAIT_OPS.find(([name]) => name === text);
  if (op === undefined) throw invalidValue(`invalid data wait op: '${printable(text)}'`);
  return BigInt(op[1]);
}

export const command: CommandSpec = {
  setup(c) {
    c.argument(...PATH_ARGUMENT)
      .option("-I, --inode <ino>", "inode number of the file")
      .option("-V, --version <version>", "its data_version")
      .option("-F, --offset <offset>", "first byte of the range")
      .option("-C, --count <count>", "bytes of the range; with offset 0, -1 is all")
      .option("-O, --op <op>", "what waits: read, write or change_size")
      .option("-E, --err <err>", "what it gets: a negative errno, -5 for EIO")
      .option(...PATH_OPTION)
      .action((path, { inode, version, offset, count, op, err, path: option }) => {
        if (inode === undefined) throw new UsageError("must provide inode number");
        if (version === undefined) throw new UsageError("must provide data version");
        if (offset === undefined) throw new UsageError("must provide offset");
        if (count === undefined) throw new UsageError("must provide count");
        if (op === undefined) throw new UsageError("must provide op");
        if (err === undefined) throw new UsageError("must provide errno");
        const arg = IocDataWaitErr.alloc();
        arg.ino = parseU64(inode);
        arg.dataVersion = parseU64(version);
        arg.offset = parseSize(offset);
        arg.count = count === "-1" ? parseU64(count) : parseSize(count);
        arg.op = parseOp(op);
        arg.err = parseErr(err);
        using volume = new OpenPath(mountPath(option, path));
        let found: number;
        try {
          found = volume.ioctl(IOC_DATA_WAIT_ERR, arg.bytes);
        } catch (e) {
          if (!(e instanceof IoctlError)) throw e;
          throw new FsError(EIO, `data_wait_err returned -1: error ${errnoText(e.errno)}`);
        }
        printLine(`data_wait_err found ${found} waiters.`);
      });
  },
};
