/**
 * The checksums of data. A real host computes them in other threads (targets/hashing/).
 *
 * A *fingerprint* tells whether bytes are the same that this process has hashed before, at a small
 * part of SHA-256's cost. It means nothing to another process, and is never stored.
 */

import { createHash } from "node:crypto";
import { type ChainLink, PortableSha256, type ResumeSha256 } from "./sha256_chain.ts";

/** One hash function at work in the calling thread. */
export interface Digest extends Disposable {
  update(data: Uint8Array): void;
  /** In hexadecimal. */
  finish(): string;
}

/** What is about to be hashed. */
export interface HashJob {
  /** Only a hint: Infinity stands for much. */
  readonly length: number;
  /** Asks for `chunks`. */
  readonly chunkBytes?: number | undefined;
  /** Makes those the lines of a chained table. */
  readonly isChained?: boolean | undefined;
  /** The data is one chunk, and `sha256` is to be its line in a chained table. */
  readonly link?: ChainLink | undefined;
  readonly wantsFingerprint?: boolean;
}

export interface Checksums {
  readonly sha256: string;
  /** The lines of the table, one for each chunk; at least one. */
  readonly chunks?: string[] | undefined;
  /** Absent also if the data is small, or the host has no fingerprints. */
  readonly fingerprint?: string | undefined;
}

/**
 * `Hasher.update` does not copy a part of this size or more, but waits until it is hashed. Give it such
 * parts only if the next one is read meanwhile.
 */
export const IN_PLACE_BYTES = 8 << 20;

export interface Hasher extends Disposable {
  /** Await it before the next call, and before `data` changes. Hashing may go on after that. */
  update(data: Uint8Array): void | Promise<void>;
  finish(): Checksums | Promise<Checksums>;
}

export interface Hashers {
  /** How many of them can each have a processor. */
  readonly atOnce: number;
  begin(job: HashJob): Hasher;
  /** Leave `data` unchanged until it has ended. Several calls can run side by side. */
  sha256Of(data: Uint8Array, link?: ChainLink): string | Promise<string>;
  beginSha256(link?: ChainLink): Digest;
  /** Only for data that one of these hashers has given a fingerprint. */
  beginFingerprint?(): Digest;
}

export class RuntimeDigest implements Digest {
  readonly #hash;

  constructor(algorithm: "sha256" | "md5" = "sha256") {
    this.#hash = createHash(algorithm);
  }

  update(data: Uint8Array): void {
    this.#hash.update(data);
  }

  finish(): string {
    return this.#hash.digest("hex");
  }

  [Symbol.dispose](): void {}
}

/** `finish` returns the line that a chunk has in a chained table. */
export function linkDigest(resume: ResumeSha256, { from, isLast }: ChainLink): Digest {
  const hash = resume(from);
  return {
    update: (data) => hash.update(data),
    finish: () => isLast ? hash.finish() : hash.state(),
    [Symbol.dispose]() {},
  };
}

/** A hash function that gives a line for each chunk. */
export interface TableHash {
  update(data: Uint8Array): void;
  endChunk(isLast: boolean): string;
}

/** Each line is the checksum of its chunk alone. */
export function separateTable(begin: () => Digest): TableHash {
  let digest = begin();
  return {
    update: (data) => digest.update(data),
    endChunk(isLast) {
      using ended = digest;
      if (!isLast) digest = begin();
      return ended.finish();
    },
  };
}

export function chainedTable(resume: ResumeSha256): TableHash {
  const hash = resume(null);
  return {
    update: (data) => hash.update(data),
    endChunk: (isLast) => isLast ? hash.finish() : hash.state(),
  };
}

/** Ends a chunk every `chunkBytes`. */
export class ChunkDigests {
  readonly #lines: string[] = [];
  #filled = 0;

  constructor(private readonly hash: TableHash, private readonly chunkBytes = Infinity) {}

  update(data: Uint8Array): void {
    for (let at = 0; at < data.length;) {
      if (this.#filled === this.chunkBytes) {
        this.#lines.push(this.hash.endChunk(false));
        this.#filled = 0;
      }
      const part = data.subarray(at, at + this.chunkBytes - this.#filled);
      this.hash.update(part);
      this.#filled += part.length;
      at += part.length;
    }
  }

  finish(): string[] {
    return [...this.#lines, this.hash.endChunk(true)];
  }
}

class LocalHasher implements Hasher {
  constructor(
    /** Null if the table is chained, and so ends with the checksum. */
    private readonly whole: Digest | null,
    private readonly chunks: ChunkDigests | null,
  ) {}

  update(data: Uint8Array): void {
    this.whole?.update(data);
    this.chunks?.update(data);
  }

  finish(): Checksums {
    const chunks = this.chunks?.finish();
    return { sha256: this.whole?.finish() ?? chunks!.at(-1)!, chunks };
  }

  [Symbol.dispose](): void {}
}

/** Hashers that use no other thread. */
export function localHashers(
  resume: ResumeSha256,
  beginSha256 = (link?: ChainLink): Digest => link ? linkDigest(resume, link) : new RuntimeDigest(),
): Hashers {
  return {
    atOnce: 1,
    begin({ chunkBytes, isChained, link }) {
      if (!chunkBytes) return new LocalHasher(beginSha256(link), null);
      const table = isChained ? chainedTable(resume) : separateTable(beginSha256);
      return new LocalHasher(isChained ? null : beginSha256(), new ChunkDigests(table, chunkBytes));
    },
    sha256Of(data, link) {
      const digest = beginSha256(link);
      digest.update(data);
      return digest.finish();
    },
    beginSha256,
  };
}

export const inThisThread: Hashers = localHashers((from) => new PortableSha256(from));
