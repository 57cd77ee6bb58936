/**
 * The checksums of data. A real host computes them in other threads (targets/hashing/).
 *
 * A *fingerprint* tells whether bytes are the same that this process has hashed before, at a small
 * part of SHA-256's cost. It means nothing to another process, and is never stored.
 */

import { createHash } from "node:crypto";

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
  readonly wantsFingerprint?: boolean;
}

export interface Checksums {
  readonly sha256: string;
  /** The SHA-256 of each chunk; at least one. */
  readonly chunks?: string[] | undefined;
  /** Absent also if the data is small, or the host has no fingerprints. */
  readonly fingerprint?: string | undefined;
}

export interface Hasher extends Disposable {
  /** Await it before the next call, and before `data` changes. Hashing may go on after that. */
  update(data: Uint8Array): void | Promise<void>;
  finish(): Checksums | Promise<Checksums>;
}

export interface Hashers {
  begin(job: HashJob): Hasher;
  /** Leave `data` unchanged until it has ended. Several calls can run side by side. */
  sha256Of(data: Uint8Array): string | Promise<string>;
  beginSha256(): Digest;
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

/** Begins a new digest every `chunkBytes`. */
export class ChunkDigests {
  readonly #sums: string[] = [];
  #digest: Digest;
  #filled = 0;

  constructor(private readonly begin: () => Digest, private readonly chunkBytes = Infinity) {
    this.#digest = begin();
  }

  update(data: Uint8Array): void {
    for (let at = 0; at < data.length;) {
      if (this.#filled === this.chunkBytes) {
        this.#endChunk();
        [this.#digest, this.#filled] = [this.begin(), 0];
      }
      const part = data.subarray(at, at + this.chunkBytes - this.#filled);
      this.#digest.update(part);
      this.#filled += part.length;
      at += part.length;
    }
  }

  finish(): string[] {
    this.#endChunk();
    return this.#sums;
  }

  #endChunk(): void {
    using digest = this.#digest;
    this.#sums.push(digest.finish());
  }
}

class LocalHasher implements Hasher {
  readonly #whole = new RuntimeDigest();
  readonly #chunks: ChunkDigests | null;

  constructor({ chunkBytes }: HashJob) {
    this.#chunks = chunkBytes ? new ChunkDigests(() => new RuntimeDigest(), chunkBytes) : null;
  }

  update(data: Uint8Array): void {
    this.#whole.update(data);
    this.#chunks?.update(data);
  }

  finish(): Checksums {
    return { sha256: this.#whole.finish(), chunks: this.#chunks?.finish() };
  }

  [Symbol.dispose](): void {}
}

export const inThisThread: Hashers = {
  begin: (job) => new LocalHasher(job),
  sha256Of: (data) => createHash("sha256").update(data).digest("hex"),
  beginSha256: () => new RuntimeDigest(),
};
