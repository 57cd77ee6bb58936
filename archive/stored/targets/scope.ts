/**
 * Decides whether a failed read concerns one object or its whole directory or bucket
 * (docs/archive/failures.md). The errno or HTTP status cannot decide this: a bad sector and a lost
 * server both give EIO, and a revoked access key and an object of another owner both give 403. So
 * this file tries the same call on other objects.
 *
 * Invariant: a failure is blamed on the object only if the same call then succeeds on another
 * object, and afterwards fails again on the first object. The failure then becomes a `DamageError`,
 * so the object is repaired like an object with wrong bytes. Every other failure is blamed on the
 * target, and implies nothing about the object.
 */

import { FsError } from "../../../fs/io/errors.ts";
import { DamageError, RefusedObjectError, rethrowIfFatal, TargetError } from "../../base/errors.ts";
import type { ReadOptions } from "../../base/target.ts";

export interface FailureClassifier {
  /**
   * Returns the first `count` keys that begin with `prefix`, or all such keys if there are fewer.
   */
  firstKeys(prefix: string, count: number): Promise<string[]>;
  /**
   * Returns false for a failure that can only concern the whole target, such as a timeout or
   * throttling.
   */
  mayBeOfObject(e: TargetError): boolean;
  /**
   * Returns whether an object's failure means lost bytes, rather than wrong permissions or a server
   * problem.
   */
  isLoss?(e: TargetError): boolean;
}

/**
 * A target's raw calls, whose failures `ScopedReader` then blames on the object or on the target.
 */
export interface Unscoped extends FailureClassifier {
  /**
   * Whether reads on this host can be served from a cache. If so, `ScopedReader` passes `uncached`
   * when it probes other objects. Otherwise that option is useless, and would only make the probes
   * wait longer for a throttling server.
   */
  readonly hasCache: boolean;
  read(key: string, options: ReadOptions): AsyncIterable<Uint8Array>;
  sizeOf(key: string): Promise<number>;
}

/** Up to this many other objects are tried, since some of them may be bad too. */
const WITNESSES = 4;
/**
 * How much to read again after a failure. A target returns its bytes in order, and fetches them in
 * steps of at most this size. So the failing position lies within this distance of the last byte
 * that was returned.
 */
const REREAD_BYTES = 8 << 20;

async function discard(chunks: AsyncIterable<Uint8Array>): Promise<void> {
  for await (const _ of chunks);
}

export class ScopedReader {
  constructor(private readonly target: Unscoped) {}

  async *read(key: string, options: ReadOptions = {}): AsyncIterable<Uint8Array> {
    const { target } = this;
    let offset = options.range?.offset ?? 0;
    const end = offset + (options.range?.length ?? Infinity);
    try {
      for await (const chunk of target.read(key, options)) {
        offset += chunk.length;
        yield chunk;
      }
    } catch (e) {
      const range = { offset, length: Math.min(end - offset, REREAD_BYTES) };
      const firstByte = { range: { offset: 0, length: 1 }, uncached: target.hasCache };
      throw await scoped(
        target,
        key,
        e,
        (one) => discard(target.read(one, one === key ? { ...options, range } : firstByte)),
      );
    }
  }

  sizeOf(key: string): Promise<number> {
    const call = (one: string) => this.target.sizeOf(one);
    return call(key).catch(async (e) => Promise.reject(await scoped(this.target, key, e, call)));
  }
}

/**
 * Given the failure `e` of `call` on the object `key`, returns the error to report: a `DamageError`
 * if only that object is affected, and otherwise `e`.
 */
export async function scoped(
  classifier: FailureClassifier,
  key: string,
  e: unknown,
  call: (key: string) => Promise<unknown>,
): Promise<unknown> {
  const isSuspect = (e: unknown): e is TargetError =>
    e instanceof TargetError && e.kind === "unavailable" && classifier.mayBeOfObject(e);
  if (!isSuspect(e)) return e;
  const others = await witnessesFor(classifier, key).catch(rethrowIfFatal);
  for (const other of others instanceof FsError ? [] : others) {
    const failure = await call(other).then(() => null, rethrowIfFatal);
    if (isSuspect(failure)) continue;
    if (failure !== null || !isSuspect(await call(key).catch(rethrowIfFatal))) break;
    const Failure = classifier.isLoss?.(e) ? DamageError : RefusedObjectError;
    return new Failure(`${e.message} (other objects can be read)`);
  }
  return e;
}

/**
 * Returns other objects to try. It prefers those in the same top-level folder as `key`, because
 * permissions and storage classes can differ between folders.
 */
async function witnessesFor(classifier: FailureClassifier, key: string): Promise<string[]> {
  for (const prefix of [key.slice(0, key.indexOf("/") + 1), ""]) {
    const others = (await classifier.firstKeys(prefix, WITNESSES)).filter((one) => one !== key);
    if (others.length > 0) return others;
  }
  return [];
}
