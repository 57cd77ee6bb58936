/** `scoutfs metadump`: saves a volume's metadata in a compact file, to be sent or kept. */

import { FormatError } from "../format/bytes.ts";
import { EEXIST, EINVAL, EIO } from "../format/errno.ts";
import { evidenceOfUse } from "../fs/check/in_use.ts";
import type { Device } from "../fs/io/device.ts";
import { FsError } from "../fs/io/errors.ts";
import { useFastCrc32c } from "../fs/sys/crc.ts";
import { openDevice } from "../fs/sys/device.ts";
import { createFile, removeFile, renameFile, runtimePath } from "../fs/sys/paths.ts";
import { dumpVolume } from "../fs/volume/dump/dump.ts";
import { readSuperBlock } from "../fs/volume/open.ts";
import { type CommandSpec, failedTo, UsageError } from "./terminal/command.ts";
import { CountLine } from "./terminal/count_line.ts";
import { errnoOfFailure, tryPrintError } from "./terminal/output.ts";
import { formatSize } from "./terminal/sizes.ts";
import { printable } from "../format/text.ts";

export const command: CommandSpec = {
  setup(c) {
    c.argument("[meta-device]", "metadata device or image file")
      .argument("[file]", "where to write the dump, - for standard output")
      .option("-a, --all", "also free blocks that still hold metadata of this volume")
      .option("-d, --data <device>", "keep the super block of the data device too")
      .option("-f, --force", "replace FILE if it exists")
      .option(
        "-o, --obscure",
        "replace names, xattr values and symlink targets (lengths and hashes stay)",
      )
      .action(async (path, file, options) => {
        if (path === undefined || file === undefined) {
          throw new UsageError("must provide metadata device and file arguments");
        }
        await useFastCrc32c();
        const meta = openDevice(path, { write: false });
        const data = options.data === undefined
          ? undefined
          : openDevice(options.data, { write: false });
        const out = openOutput(
          file,
          options.force === true,
          [path, ...(options.data === undefined ? [] : [options.data])],
        );
        const line = new CountLine("dumped");
        let done = false;
        try {
          warnIfMounted(meta);
          const seqBefore = superSeqOf(meta);
          const result = dumpVolume(meta, out.write, {
            ...(data === undefined ? {} : { data }),
            unreferenced: options.all === true,
            ...(options.obscure === true
              ? { obscure: crypto.getRandomValues(new Uint8Array(16)) }
              : {}),
            time: Math.floor(Date.now() / 1000),
            warn: (text) => {
              line.clear();
              tryPrintError(printable(text));
            },
            onBlock: (blocks) => line.show(blocks),
          });
          done = true;
          line.clear();
          const lost = result.unreadable === 0 ? "" : `, ${result.unreadable} could not be read`;
          const extra = result.unreferenced === 0
            ? ""
            : `, ${result.unreferenced} of them not referenced`;
          tryPrintError(
            `${result.blocks} blocks${extra} in ${formatSize(result.bytes)}${lost}`,
          );
          // Keep such a dump, since it may be the best there is, but let no script rely on it.
          const hasChanged = superSeqOf(meta) !== seqBefore;
          if (hasChanged) tryPrintError("the volume has changed during the dump: unmount it first");
          if (hasChanged || result.unreadable > 0) Deno.exitCode = 1;
        } finally {
          line.clear();
          out.close(done);
          data?.close();
          meta.close();
        }
      });
  },
};

interface OutputFile {
  write(bytes: Uint8Array): void;
  /** Closes the output. Unless `complete` is true, a partly written file is removed. */
  close(complete: boolean): void;
}

/**
 * Opens the dump's destination. A dump to a regular file is written to FILE.part and renamed when
 * it is complete, so an existing FILE stays intact until then. A block device is refused, because
 * naming one here is a mistake that would destroy its contents.
 */
function openOutput(path: string, force: boolean, sources: readonly string[]): OutputFile {
  if (path === "-") {
    return { write: (bytes) => writeAll(Deno.stdout, bytes, "standard output"), close: () => {} };
  }
  const old = statOf(path);
  if (old?.isBlockDevice === true) {
    throw new FsError(EINVAL, `${path}: is a block device: a dump is written to a file`);
  }
  if (old !== null && sources.some((source) => isSame(old, statOf(source)))) {
    throw new FsError(EINVAL, `${path}: is the device that is to be dumped`);
  }
  if (old?.isFile === true && !force) {
    throw new FsError(EEXIST, `${path}: already exists: -f replaces it`);
  }
  // A pipe or a terminal cannot be replaced by a rename, so it is written directly.
  const making = old === null || old.isFile ? `${path}.part` : path;
  let file: Deno.FsFile;
  try {
    // Never overwrite an existing FILE.part: it could be the image that is being dumped.
    if (making !== path) createFile(making, { mustBeNew: true });
    file = Deno.openSync(runtimePath(making), { write: true });
  } catch (e) {
    if (errnoOf(e) === EEXIST) {
      throw new FsError(
        EEXIST,
        `${making}: exists: another dump is being written, or one was interrupted: then remove it`,
      );
    }
    throw failedTo(`write '${making}'`, errnoOf(e));
  }
  return {
    write: (bytes) => writeAll(file, bytes, `'${making}'`),
    close(complete) {
      if (complete && making !== path) file.syncSync();
      file.close();
      if (making === path) return;
      if (complete) renameFile(making, path);
      else removeFile(making);
    },
  };
}

const errnoOf = (e: unknown): number => errnoOfFailure(e) ?? EIO;

function statOf(path: string): Deno.FileInfo | null {
  try {
    return Deno.statSync(runtimePath(path));
  } catch (e) {
    if (e instanceof Deno.errors.NotFound) return null;
    throw failedTo(`open '${path}'`, errnoOf(e));
  }
}

const isSame = (a: Deno.FileInfo, b: Deno.FileInfo | null): boolean =>
  b !== null && a.dev === b.dev && a.ino === b.ino;

function writeAll(
  to: { writeSync(p: Uint8Array): number },
  bytes: Uint8Array,
  name: string,
): void {
  try {
    for (let rest = bytes; rest.length > 0;) rest = rest.subarray(to.writeSync(rest));
  } catch (e) {
    throw failedTo(`write ${name}`, errnoOf(e));
  }
}

/** Returns the number of the server's last commit, or null if the super block is lost. */
function superSeqOf(meta: Device): number | null {
  try {
    return readSuperBlock(meta).seq;
  } catch (e) {
    if (e instanceof FsError || e instanceof FormatError) return null;
    throw e;
  }
}

function warnIfMounted(meta: Device): void {
  if (evidenceOfUse(meta).length > 0) {
    tryPrintError(
      `${
        printable(meta.name)
      }: warning: the volume may be mounted; the dump of a changing volume can ` +
        `be inconsistent`,
    );
  }
}
