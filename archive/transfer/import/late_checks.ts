/**
 * Checks a file that is already in the volume against a list of checksums. `files.ts` calls it when
 * a repeated import gives a list that the file was not created with. A new file needs no such
 * check, because its checksums are compared when its data is first read from the source.
 *
 * Invariants:
 * - The check covers the contents that the volume has. The source's file stands in for them only if
 *   it provably has the same contents, or if the volume does not have the source's contents.
 * - A failed check is a problem in every later run, until the file is replaced, matches a list, or
 *   is accepted with `--drop-checksums`.
 */

import { ENODATA } from "../../../format/errno.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { DamageError, rethrowIfFatal } from "../../base/errors.ts";
import type { SourceAddress, SourceFile } from "../../base/import_source.ts";
import type { Archive } from "../../stored/state/home.ts";
import { type Origin, originOf } from "../../stored/state/origin.ts";
import { trustedStamp } from "../../stored/state/stamp.ts";
import { checkListed, ListedChecksums } from "../read/origins.ts";
import { FAILED, listedHashOf } from "./baseline.ts";
import type { ImportContext, WantedFile } from "./context.ts";
import { hasContentsOf } from "./rewrites.ts";

const ADVICE = "put the right file into the source, remove this one and repeat the import, " +
  "or accept it with --drop-checksums";

type Listed = Pick<Origin, "path" | "size" | "checksums">;

/** Reads the file from the volume, and throws unless it is online and has the listed checksums. */
export async function checkInVolume({ volume, signal }: Archive, ino: number, listed: Listed) {
  await using file = await volume.open(ino);
  const whole = {
    async read(into: Uint8Array, offset: number) {
      if (await file.read(into, offset).catch(nullFor(ENODATA)) !== null) return;
      throw new FsError(ENODATA, "it is offline, and cannot be checked until it is staged");
    },
    async *dataRanges() {
      yield { offset: 0, length: listed.size };
    },
  };
  await checkListed(whole, listed, () => signal.throwIfAborted());
}

/** Whether the file's stamp alone confirms the listed checksums, so that no data must be read. */
function isConfirmedByStamp(info: InodeInfo, { checksums = {} }: Listed): boolean {
  const pieces = trustedStamp(info)?.pieces ?? [];
  return pieces.length === 1 && pieces[0].map === undefined &&
    Object.entries(checksums).every(([name, digits]) =>
      name === "sha256" && digits === pieces[0].sha256
    );
}

export interface KeptFile {
  readonly info: InodeInfo;
  /** The value of `listed` in the file's baseline. */
  readonly listed?: string | undefined;
  /** True if a user has written to the file since the import. */
  readonly isWritten?: boolean;
  /** True if the file's data in a stream was already read, and so cannot be read again. */
  readonly isConsumed?: boolean;
}

export class LateChecks {
  constructor(private readonly context: ImportContext, private readonly address: SourceAddress) {}

  /** Checks the file if that is due, and returns the new value of `listed` for its baseline. */
  async run(file: WantedFile, kept: KeptFile): Promise<string | undefined> {
    const { context } = this, { path, origin } = file, wanted = listedHashOf(origin?.checksums);
    if (wanted === undefined) {
      if (kept.listed !== FAILED) return kept.listed;
      if (context.dropsChecksums) return undefined;
      const advice = "repeat the import with the list, or accept the file with --drop-checksums";
      context.problem(path, `an earlier import could not confirm its listed checksum: ${advice}`);
      return FAILED;
    }
    if (wanted === kept.listed || wanted === listedHashOf(originOf(kept.info)?.checksums)) {
      return wanted;
    }
    try {
      await this.#check(origin!, file.data, kept);
      return wanted;
    } catch (e) {
      const { message } = rethrowIfFatal(e);
      context.problem(path, e instanceof DamageError ? `${message}: ${ADVICE}` : message);
      return FAILED;
    }
  }

  async #check(origin: Origin, data: WantedFile["data"], kept: KeptFile): Promise<void> {
    const { archive } = this.context, { info, isWritten, isConsumed } = kept;
    await using reader = archive.openSource(this.address);
    const open = (): SourceFile | Promise<SourceFile> => data?.open() ?? reader.open(origin);
    if (isWritten || originOf(info) !== null) {
      await using file = await open();
      return await checkListed(file, origin, () => archive.signal.throwIfAborted());
    }
    if (isConfirmedByStamp(info, origin)) return;
    // An offline file is not staged for this, because that may load a tape or cost money.
    if (info.offlineBlocks > 0 && !(data && isConsumed)) {
      const checksums = new ListedChecksums(origin);
      const update = (bytes: Uint8Array, offset: number) => checksums.update(bytes, offset);
      if (await hasContentsOf(archive, info, open, update)) return checksums.finish();
    }
    await checkInVolume(archive, info.ino, origin);
  }
}
