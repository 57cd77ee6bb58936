/**
 * Stores the record of each import, as an attribute of an empty file in `.archive/imports` that is
 * under retention. Also reads the volume's totals that show how far an import has been copied.
 */

import * as v from "valibot";
import { EIO } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo, Link } from "../../../fs/live/volume.ts";
import type { NotChecked, SourceListing } from "../../base/import_source.ts";
import { ANY_OBJECT, COUNT, parseJson } from "../../base/json.ts";
import type { Amount } from "../../base/monitor.ts";
import { sha256Of } from "../pack/manifest.ts";
import { bytesOfText } from "../../../format/text.ts";
import { type Archive, ensureRecordFile, PREFIX, PRIVATE_DIRECTORY } from "./home.ts";
import { changeOne, describeOne, ensure } from "./inodes.ts";
import { IMPORT_TOTALS, MADE_TOTALS, NO_RULE_TOTALS, OVERWRITTEN_TOTALS } from "./origin.ts";

/** `traits` comes from `SourceListing.traitsOf`, and `head` is the file's `FileIdentity.head`. */
export type SampledFile = readonly [path: string, traits: string, head?: string];

/**
 * A sample of a source's contents, by which a later run recognizes the source (import/identity.ts).
 * Paths are relative to the source's root.
 */
export interface Holdings {
  readonly sample: readonly SampledFile[];
  /** Some of the source's files that could not be imported. */
  readonly leftOut: readonly string[];
  /**
   * A hash of the identities of the source's tar or zip files. If a source has such files but this
   * field is absent, `sample` lacks the sizes and times of the files inside them.
   */
  readonly files?: string | undefined;
}

/**
 * Compares the source with the volume at the end of a run. Here a "file" is any entry that is
 * neither a directory nor excluded.
 */
export interface ImportBalance {
  /** The number of files in the source. */
  readonly inSource: number;
  /** How many of the source's files the run has created or found in the volume. */
  readonly inVolume: number;
  /**
   * How many of `inVolume` the import did not create, and could not yet compare with the source.
   */
  readonly uncompared: number;
  /**
   * The count that `Imports.made` is expected to return. A lower count means that an imported file
   * has been removed. This field is 0 if the targets already had all the files, since removing one
   * is then harmless.
   */
  readonly made: number;
  /** The value that `made` had before it was set to 0. It is needed if the targets lose a pack. */
  readonly stored?: number;
  /**
   * The value of `Imports.overwritten` when the run began. The run has already reported the
   * overwritten files that this value covers.
   */
  readonly overwritten?: number;
  readonly notChecked: readonly NotChecked[];
}

export interface ImportRecord extends Pick<SourceListing, "name" | "scope" | "address"> {
  readonly nr: number;
  /** The directory into which the last run imported, relative to the volume's root. */
  readonly to: string;
  /**
   * When the last run ended. A run that changes nothing keeps the time of the previous run, if that
   * run finished and had the same `to`. Null during a run, or after an interrupted run.
   */
  readonly ended: number | null;
  /** When the last run began, if that run found nothing new or read tar or zip files. */
  readonly checked?: number | undefined;
  /** The number of problems in the last run, such as entries that it could not import. */
  readonly problems: number;
  /**
   * A sample by which a later run recognizes the source. Absent at the start of the first run, and
   * in the records of older versions.
   */
  readonly holds?: Holdings | undefined;
  /** The last run's counts of files. Absent during a run, and in the records of older versions. */
  readonly account?: ImportBalance | undefined;
  /** Hashes of the targets' labels that the last run found in the source (import/labels.ts). */
  readonly labels?: readonly string[] | undefined;
  /**
   * Set while a list of checksums has left files unconfirmed, because its run had problems or was
   * interrupted, or because such a file was replaced. Each run without a list then has a problem.
   */
  readonly awaitsList?: true | undefined;
}

const FOLDER = "imports", RECORD = `${PREFIX}import`;

/**
 * Derives an import's number from its source's key. The number has 48 bits, so that it can also be
 * a position in a queue. `others` counts the earlier sources that had the same key.
 */
export const importNumber = ({ key }: Pick<SourceListing, "key">, others: number): number =>
  parseInt(sha256Of(bytesOfText(others === 0 ? key : `${key}\0${others}`)).slice(0, 12), 16);

const IMPORT_RECORD = v.object({
  nr: COUNT,
  name: v.string(),
  address: ANY_OBJECT,
  scope: v.string(),
  to: v.string(),
  ended: v.nullish(COUNT),
  problems: COUNT,
});

/**
 * Parses an import's record. Returns null for a file that a crash has left without its attribute.
 */
function recordOf({ xattrs, links }: InodeInfo): ImportRecord | null {
  const text = xattrs.get(RECORD), record = parseJson<ImportRecord>(text ?? "null", IMPORT_RECORD);
  if (text === undefined || record !== null) return record;
  throw new FsError(EIO, `the record of import ${links[0]?.name} cannot be understood`);
}

export class Imports {
  constructor(private readonly archive: Archive) {}

  get #folder(): Link {
    return { parent: this.archive.home.ino, name: FOLDER };
  }

  async #find(nr: number): Promise<InodeInfo | null> {
    const { volume } = this.archive, parent = await volume.lookup(this.#folder);
    const ino = parent === null ? null : await volume.lookup({ parent, name: `${nr}` });
    return ino === null ? null : await describeOne(volume, ino);
  }

  async get(nr: number): Promise<ImportRecord | null> {
    const info = await this.#find(nr);
    return info && recordOf(info);
  }

  async all(): Promise<ImportRecord[]> {
    const { volume } = this.archive, dir = await volume.lookup(this.#folder);
    const records: ImportRecord[] = [];
    for await (const entries of dir === null ? [] : volume.list(dir)) {
      for (const { name } of entries) {
        const record = await this.get(+name);
        if (record !== null) records.push(record);
      }
    }
    return records.sort((a, b) => a.name < b.name ? -1 : 1);
  }

  /** Stores the record, and commits it together with all earlier changes on this node. */
  async put(record: ImportRecord): Promise<void> {
    const { volume } = this.archive, parent = await ensure(volume, this.#folder, PRIVATE_DIRECTORY);
    const ino = await ensureRecordFile(volume, { parent, name: `${record.nr}` });
    await changeOne(volume, { ino, set: [[RECORD, JSON.stringify(record)]] });
    await volume.sync();
  }

  async remove(nr: number): Promise<void> {
    const { volume } = this.archive, info = await this.#find(nr);
    if (info === null) return;
    await volume.setFields(info.ino, { retention: false });
    await volume.remove(info.links[0]);
  }

  /**
   * Counts the import's files that have no copy yet, except online files whose rule asks for none.
   * This reads one total from the volume, so the cost does not depend on the number of files.
   */
  uncopied(nr: number): Promise<Amount> {
    return this.#total(IMPORT_TOTALS, nr);
  }

  /** Counts the files that the import has created and that still exist. */
  async made(nr: number): Promise<number> {
    return (await this.#total(MADE_TOTALS, nr)).files;
  }

  /** Counts the import's files that have no copy, and whose rule asks for none. */
  async withoutRule(nr: number): Promise<number> {
    return (await this.#total(NO_RULE_TOTALS, nr)).files;
  }

  /**
   * Returns the sum of the inode numbers of the imported files that were overwritten before their
   * first copy. The sum changes when that set of files changes.
   */
  async overwritten(nr: number): Promise<number> {
    return (await this.#total(OVERWRITTEN_TOTALS, nr)).bytes;
  }

  async #total(first: bigint, nr: number): Promise<Amount> {
    for await (const totals of this.archive.volume.totals(first, BigInt(nr), BigInt(nr))) {
      for (const { count, total } of totals) return { files: Number(count), bytes: Number(total) };
    }
    return { files: 0, bytes: 0 };
  }
}
