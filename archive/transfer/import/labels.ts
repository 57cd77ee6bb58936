/**
 * Recognizes a target that lies inside an import's source, and would be deleted with the source.
 * Paths cannot show that, because a bucket or a file server can have many names. So an import
 * records a hash of each label that it finds in the source, and `status` compares these hashes with
 * the labels of the configured targets. A target's key is recognized in the same way, among the
 * files that have the key file's name.
 *
 * Invariants:
 * - Labels are compared as they are stored, so an encrypted target is recognized too.
 * - Of files with a key's name, only the key's hash is recorded. Others may be guessable secrets.
 * - A label that was found but cannot be read is a problem of the import, even if it is excluded.
 */

import { Buffer } from "node:buffer";

import { rethrowIfFatal } from "../../base/errors.ts";
import type { SourceListing } from "../../base/import_source.ts";
import { escaped, type Tables, unescaped } from "../../base/tables.ts";
import type { Target } from "../../base/target.ts";
import { LABELS } from "../../stored/catalog/documents.ts";
import { nullIfLost } from "../../stored/catalog/objects.ts";
import { sha256Of } from "../../stored/pack/manifest.ts";
import { join } from "../history/paths.ts";
import type { ImportContext } from "./context.ts";

/** A target keeps its first label for ever, and that label contains random ids. */
const FIRST_LABEL = LABELS.key(1);
const MOST_LABEL_BYTES = 64 << 10;
/** A label begins as JSON, as an age file, or with the magic number of a compressed object. */
const BEGINNINGS = ['{"format":', "age-encryption", "\x5c\x2a\x4d\x18"];

type LabelRow = { readonly path: string; readonly isSeen: number };

const isLabelPath = (path: string): boolean => `/${path}`.endsWith(`/${FIRST_LABEL}`);

const hashOfLabel = (bytes: Uint8Array): string => sha256Of(bytes).slice(0, 16);

/** Returns the hash by which `SourceLabels` knows the target, or null if the label is missing. */
export async function labelHashOf(target: Target): Promise<string | null> {
  const stored = (target.raw ?? target).read(FIRST_LABEL);
  const chunks = await Array.fromAsync(stored, (chunk) => new Uint8Array(chunk)).catch(nullIfLost);
  return chunks && hashOfLabel(Buffer.concat(chunks));
}

/** Returns the hash by which `SourceLabels` knows the target's key, or null if it has none. */
export async function keyHashOf(target: Target): Promise<string | null> {
  const key = await target.keyFile?.() ?? null;
  return key && hashOfLabel(key.bytes);
}

/** Collects the labels and keys in a directory tree or a bucket. Paths are relative to the source's root. */
export class SourceLabels {
  readonly #keyNames = new Set<string>();
  readonly #keyHashes = new Set<string>();

  constructor(
    private readonly context: ImportContext,
    private readonly tables: Tables,
    private readonly listing: SourceListing,
  ) {
    tables.define("CREATE TABLE labels(id INTEGER PRIMARY KEY, path TEXT UNIQUE, isSeen)");
  }

  /** Call it before `notice`. */
  async learnKeys(): Promise<void> {
    for (const target of this.context.archive.targets.values()) {
      const key = await target.keyFile?.() ?? null;
      if (key === null) continue;
      this.#keyNames.add(key.name);
      this.#keyHashes.add(hashOfLabel(key.bytes));
    }
  }

  /**
   * Records `path` if it may be a target's label or key. A directory source does not list the contents of an
   * excluded path, so for such a path this records where a label would be if the path were a
   * target's root, and where a key would be directly in it.
   */
  notice(path: string, isExcluded: boolean): void {
    const note = (at: string) =>
      this.tables.run(
        "INSERT OR IGNORE INTO labels(path, isSeen) VALUES(?, ?)",
        escaped(at),
        +(at === path),
      );
    if (isLabelPath(path) || this.#keyNames.has(path.slice(path.lastIndexOf("/") + 1))) note(path);
    if (!isExcluded || !("directory" in this.listing.address)) return;
    for (const name of [FIRST_LABEL, ...this.#keyNames]) note(join(path, name));
  }

  /** Reads the labels at the noted paths, and returns their hashes. */
  async hashes(): Promise<string[]> {
    const hashes = new Set<string>();
    for (const row of this.tables.paged<LabelRow>("SELECT * FROM labels WHERE 1", "id")) {
      this.context.archive.signal.throwIfAborted();
      const path = unescaped(row.path);
      try {
        const label = await this.#read(path, row.isSeen === 1);
        if (label !== null) hashes.add(hashOfLabel(label));
      } catch (e) {
        const what =
          `cannot tell whether ${this.listing.name}/${path} is the label or key of a target`;
        this.context.problem(null, `${what}: ${rethrowIfFatal(e).message}`);
      }
    }
    return [...hashes];
  }

  /**
   * Returns the contents of the file at `path`, or null if it is neither label nor key. `isSeen` is false for a
   * path below an excluded one.
   */
  async #read(path: string, isSeen: boolean): Promise<Uint8Array | null> {
    // Users exclude directories because these cannot be entered, or are not directories at all.
    const location = await this.listing.find(path).catch((e) =>
      isSeen ? Promise.reject(e) : rethrowIfFatal(e) && null
    );
    if (location === null || location.size > MOST_LABEL_BYTES) return null;
    await using reader = this.context.archive.openSource(this.listing.address);
    await using file = await reader.open(location);
    const bytes = Buffer.alloc(location.size);
    await file.read(bytes, 0);
    if (!isLabelPath(path)) return this.#keyHashes.has(hashOfLabel(bytes)) ? bytes : null;
    const text = bytes.toString("latin1");
    return BEGINNINGS.some((beginning) => text.startsWith(beginning)) ? bytes : null;
  }
}
