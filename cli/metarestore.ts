/** `scoutfs metarestore`: recreates a volume from a file that `metadump` has written. */

import { EINVAL, EIO, EROFS } from "../format/errno.ts";
import { FsError } from "../fs/io/errors.ts";
import { useFastCrc32c } from "../fs/sys/crc.ts";
import { type BlockDevice, openDevice } from "../fs/sys/device.ts";
import { createFile, removeFile, runtimePath, truncateFile } from "../fs/sys/paths.ts";
import { DumpReader } from "../fs/volume/dump/dump_file.ts";
import { mustHold, restoreVolume } from "../fs/volume/dump/restore.ts";
import { isIntact, readKeyCopy } from "../fs/volume/key_record.ts";
import { type CommandSpec, failedTo, UsageError } from "./terminal/command.ts";
import { CountLine } from "./terminal/count_line.ts";
import { errnoOfFailure } from "./terminal/output.ts";
import { passReservation } from "./terminal/devices.ts";
import { closeImages, newKeyRecord } from "./terminal/new_key.ts";
import { checkOverwrite, countUses } from "./terminal/signatures.ts";

export const command: CommandSpec = {
  setup(c) {
    c.argument("[file]", "a dump written by metadump, - for standard input")
      .argument("[meta-device]", "metadata device or image file; a new file is made sparse")
      .argument("[data-device]", "also make a data device, without the contents of files")
      .option(
        "-f, --force",
        "overwrite a device that holds something; twice if it seems mounted",
        countUses,
      )
      .action(async (file, metaPath, dataPath, options) => {
        if (file === undefined || metaPath === undefined) {
          throw new UsageError("must provide file and metadata device arguments");
        }
        await useFastCrc32c();
        const force = Number(options.force ?? 0);
        for (const path of [metaPath, ...(dataPath === undefined ? [] : [dataPath])]) {
          if (isSameFile(path, file)) throw new FsError(EINVAL, `${path}: is the dump itself`);
        }
        const input = openInput(file);
        const opened: BlockDevice[] = [], made: string[] = [];
        const line = new CountLine("restored");
        let done = false;
        try {
          const reader = new DumpReader((into) => input.readSync(into) ?? 0, file);
          const { fsid, metaBytes, dataBytes } = reader.header;
          if (dataPath !== undefined && dataBytes === 0) {
            throw new FsError(
              EINVAL,
              `${file}: the dump does not say how large the data device is`,
            );
          }
          const targets = [{ path: metaPath, bytes: metaBytes }];
          if (dataPath !== undefined) targets.push({ path: dataPath, bytes: dataBytes });
          for (const { path, bytes } of targets) {
            opened.push(await openTarget(path, bytes, force, made));
          }
          for (const dev of opened) await passReservation(dev);
          // A dump holds no cluster key. A whole new volume gets a new one. A metadata device alone
          // keeps its copy, so that it still agrees with the volume's data device.
          const key = dataPath === undefined
            ? readKeyCopy(opened[0], "meta", fsid)
            : newKeyRecord();
          const keyRecord = isIntact(key) ? key : undefined;
          closeImages(...opened);
          // Empty the existing image files only now, when both targets have passed their checks.
          for (const [i, { path, bytes }] of targets.entries()) {
            const dev = opened[i] as BlockDevice;
            if (!dev.isBlockDevice && !made.includes(path)) opened[i] = emptied(dev, bytes);
          }
          const [meta, data] = opened as [BlockDevice, BlockDevice | undefined];
          restoreVolume(
            reader,
            { meta, keyRecord, ...data && { data } },
            (blocks) => line.show(blocks),
          );
          done = true;
        } finally {
          line.clear();
          for (const dev of opened) dev.close();
          if (file !== "-") input.close();
          if (!done) { for (const path of made) removeFile(path); }
        }
      });
  },
};

function openInput(path: string): { readSync(into: Uint8Array): number | null; close(): void } {
  if (path === "-") return Deno.stdin;
  try {
    return Deno.openSync(runtimePath(path));
  } catch (e) {
    throw failedTo(`open '${path}'`, errnoOf(e));
  }
}

function isSameFile(a: string, b: string): boolean {
  try {
    const x = Deno.statSync(runtimePath(a)), y = Deno.statSync(runtimePath(b));
    return x.dev === y.dev && x.ino === y.ino;
  } catch (e) {
    if (e instanceof Deno.errors.NotFound) return false;
    throw failedTo(`open '${a}' and '${b}'`, errnoOf(e));
  }
}

const errnoOf = (e: unknown): number => errnoOfFailure(e) ?? EIO;

/**
 * Opens a device or image to restore to. A missing file is created and added to `made`. Refuses a
 * device that is too small, or that holds something which `force` does not cover.
 */
async function openTarget(
  path: string,
  bytes: number,
  force: number,
  made: string[],
): Promise<BlockDevice> {
  let isFile = true;
  try {
    isFile = Deno.statSync(runtimePath(path)).isFile;
  } catch (e) {
    if (!(e instanceof Deno.errors.NotFound)) throw failedTo(`open '${path}'`, errnoOf(e));
    try {
      createFile(path);
    } catch (why) {
      throw failedTo(`make '${path}'`, errnoOf(why));
    }
    made.push(path);
  }
  if (made.includes(path)) truncateFile(path, bytes);
  // An existing file may have any size, because `emptied` enlarges it after all checks have passed.
  const dev = openDevice(path, { write: true, exclusive: true, minBytes: 0 });
  try {
    if (dev.isReadOnly()) throw new FsError(EROFS, `${path}: is read-only`);
    if (!isFile) mustHold(dev, bytes);
    await checkOverwrite(dev, force);
    return dev;
  } catch (e) {
    dev.close();
    throw e;
  }
}

/**
 * Empties an existing image file, so that none of its old contents remain in the new volume, and
 * enlarges it to at least `bytes`.
 */
function emptied(dev: BlockDevice, bytes: number): BlockDevice {
  // `dev` holds a lock on the image, which keeps other scoutfs processes out during the truncation.
  const path = dev.name, size = Math.max(bytes, Deno.statSync(runtimePath(path)).size);
  truncateFile(path, 0);
  truncateFile(path, size);
  if (size === dev.size) return dev;
  dev.close();
  return openDevice(path, { write: true, exclusive: true });
}
