/**
 * The volume's side of `compare`, which compares an original tree with its copy in the volume. For
 * each path, reports the *counterpart*: the inode at that path, its checksums, and whether it could
 * be restored from the targets.
 *
 * Invariants:
 * - A user learns only about files that she may read, by paths that she could have found herself.
 * - No file's data is read, from the volume or from a target.
 */

import { EACCES } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { ElsewhereTarget } from "../../base/elsewhere.ts";
import { DamageError, rethrowIfFatal } from "../../base/errors.ts";
import { batchesOf } from "../../stored/catalog/inode_set.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { PackReader } from "../../stored/copies/pack_reader.ts";
import { safetyOf } from "../../stored/copies/safety.ts";
import { copiesText, SAFETY_TEXT } from "../../stored/copies/safety_text.ts";
import { type SurveyedFile, surveyFiles } from "../../stored/copies/survey.ts";
import type { Piece } from "../../stored/pack/manifest.ts";
import { clipped, MAX_RANGES } from "../../stored/pack/sparse_map.ts";

import type { Archive } from "../../stored/state/home.ts";
import { isDirectory, isFile } from "../../stored/state/inodes.ts";
import { requireOwned } from "../../stored/state/ownership.ts";
import type { PackRecord } from "../../stored/state/pack_records.ts";
import { stampForStaging } from "../../stored/state/stamp.ts";
import type { PieceWithRanges } from "../../transfer/read/original.ts";
import { resolveLines } from "./paths.ts";
import { rightsOf } from "../../stored/state/rights.ts";
import { RecordedNames } from "./recorded_names.ts";
import { mayList, mayRead, pathError, type Viewer } from "./access.ts";

const BATCH = 1024;

type Shown = "ino" | "mode" | "size" | "rdev" | "target" | "mtime" | "ctime";

/** Describes the inode at one path. Sent to the client as JSON. */
export interface Counterpart extends Pick<InodeInfo, Shown> {
  /** Set only for a regular file whose current contents have a copy. */
  readonly pieces?: readonly PieceWithRanges[];
  /** Set only for a directory that the user may list. */
  readonly isEmpty?: boolean;
  /** Why the inode could not be restored from the targets alone; null if it could. */
  readonly shortfall: string | null;
}

export interface NoCounterpart {
  readonly errno: number;
  readonly error: string;
}

/**
 * Builds counterparts, and checks that the targets hold their packs. The result for each pack is
 * cached, so create a new instance for each batch.
 */
class PackPresence {
  readonly #absences = new Map<string, string | null>();
  readonly #owned = new Map<string, boolean>();

  constructor(
    private readonly copies: Copies,
    private readonly viewer: Viewer,
    private readonly names: RecordedNames,
  ) {}

  /**
   * Returns the counterpart that describes the last inode of `line`. For a regular file, `file` is the
   * result of surveying it.
   */
  async about(line: readonly InodeInfo[], file: SurveyedFile | undefined): Promise<Counterpart> {
    const info = line.at(-1)!, { ino, mode, size, rdev, target, mtime, ctime } = info;
    const shown = { ino, mode, size, rdev, target, mtime, ctime };
    if (!isFile(info)) {
      const isListed = isDirectory(info) && mayList(this.viewer, rightsOf(info));
      const listing = isListed && { isEmpty: await this.#isEmpty(ino) };
      return { ...shown, ...listing, shortfall: await this.names.shortfallOf(line) };
    }
    if (!mayRead(this.viewer, rightsOf(info))) throw pathError(EACCES);
    const shortfall = file
      ? await this.#missingCopy(file) ?? await this.names.shortfallOf(line)
      : "its copies are not known";
    const stamp = stampForStaging(info);
    if (stamp?.size !== size) return { ...shown, shortfall: shortfall ?? "it has no copy yet" };
    return { ...shown, pieces: await this.#withRanges(ino, stamp.pieces), shortfall };
  }

  async #isEmpty(dir: number): Promise<boolean> {
    for await (const entries of this.copies.archive.volume.list(dir)) {
      if (entries.length > 0) return false;
    }
    return true;
  }

  async #missingCopy(file: SurveyedFile): Promise<string | null> {
    const { level, copies } = await safetyOf(this.copies, file);
    if (level !== "safe") return `${SAFETY_TEXT[level]}; copies: ${copiesText(copies)}`;
    // A file whose rule asks for no copy counts as safe. If it has no verified copy, report that
    // anyway, or the user might delete the original.
    const verified = copies.filter(({ state }) => state === "verified").map(({ target }) => target);
    if (verified.length === 0) return "no rule copies it";
    const wanted = file.rule!.copies;
    for (const record of await this.copies.packsOf(stampForStaging(file.info)!)) {
      for (const name of wanted.length > 0 ? wanted : verified) {
        const key = `${record!.id} ${name}`;
        if (!this.#absences.has(key)) this.#absences.set(key, await this.#absence(record!, name));
        if (this.#absences.get(key) !== null) return this.#absences.get(key)!;
      }
    }
    return null;
  }

  /**
   * Returns why the pack's copy on the target cannot be confirmed now, or null if it can. The
   * target's own error message is withheld, because not every user may see it.
   */
  async #absence(record: PackRecord, name: string): Promise<string | null> {
    // Trust the pack's record if only another host can reach this tape target. That host would not
    // read the copy from its tape either.
    if (this.copies.archive.targets.get(name) instanceof ElsewhereTarget) return null;
    const failure = await new PackReader(this.copies).requireCopy(record, name).catch(
      rethrowIfFatal,
    );
    if (failure === undefined && await this.#isOwned(name)) return null;
    return failure instanceof DamageError
      ? `its copy on ${name} is bad or missing`
      : `target ${name} cannot confirm its copy now`;
  }

  /**
   * Whether the target's label shows that it is this volume's, and the place that had this name. A
   * pack's size does not show that, since another target has packs of the same names. Nor does it
   * show that we have the encryption key.
   */
  async #isOwned(name: string): Promise<boolean> {
    if (!this.#owned.has(name)) {
      const found = await requireOwned(this.copies.archive, name).catch(rethrowIfFatal);
      this.#owned.set(name, !(found instanceof FsError));
    }
    return this.#owned.get(name)!;
  }

  async #withRanges(ino: number, pieces: readonly Piece[]): Promise<readonly PieceWithRanges[]> {
    if (!pieces.some(({ map }) => map)) return pieces;
    await using file = await this.copies.archive.volume.open(ino);
    const all = await Array.fromAsync(file.dataRanges());
    return pieces.map((piece) => {
      const ranges = clipped(all, { offset: piece.offset, length: piece.bytes });
      return piece.map && ranges.length <= MAX_RANGES ? { ...piece, ranges } : piece;
    });
  }
}

const failureOf = ({ errno, message }: FsError): NoCounterpart => ({ errno, error: message });

/**
 * Yields one result for each name, in order. A symbolic link at the end of `path` is followed, but
 * a link at the end of a name is not.
 */
export async function* counterpartsOf(
  { archive, mount }: { readonly archive: Archive; readonly mount: string },
  viewer: Viewer,
  { path, names }: { readonly path: string; readonly names: readonly string[] },
): AsyncIterable<Counterpart | NoCounterpart> {
  for (const batch of batchesOf(names, BATCH)) {
    const paths = batch.map((name) => ({ path: `${path}/${name}`, isListed: name !== "" }));
    const found = await resolveLines(archive, viewer, mount, paths);
    const infos = found.flatMap((line) => line instanceof FsError ? [] : line.at(-1)!);
    const files = new Map((await surveyFiles(archive, infos)).files.map((one) => [one.info, one]));
    using recorded = await RecordedNames.of(archive, viewer);
    const presence = new PackPresence(await Copies.of(archive), viewer, recorded);
    for (const one of found) {
      if (one instanceof FsError) {
        yield failureOf(one);
        continue;
      }
      yield await presence.about(one, files.get(one.at(-1)!)).catch((e) =>
        failureOf(rethrowIfFatal(e))
      );
    }
  }
}
