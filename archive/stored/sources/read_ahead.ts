/** Keeps several requests under way for a reader who goes on: one does not fill a long line. */

import type { SourceFile } from "../../base/import_source.ts";

const MOST_AHEAD = 6;

/** Each read that follows the one before it asks for one more of its length ahead. */
export function readingAhead(size: number, read: SourceFile["read"]): SourceFile["read"] {
  let ahead: { offset: number; length: number; data: Promise<Uint8Array> }[] = [];
  let next = -1, wanted = 0;
  const fetch = (offset: number, length: number) => {
    const buffer = new Uint8Array(length), data = read(buffer, offset).then(() => buffer);
    data.catch(() => {}); // Thrown where it is awaited, if it is needed at all.
    return { offset, length, data };
  };
  return async (into, offset) => {
    const { length } = into, isFetched = ahead[0]?.offset === offset && ahead[0].length === length;
    const own = isFetched ? ahead.shift()! : fetch(offset, length);
    if (!isFetched) ahead = [];
    wanted = offset === next ? Math.min(wanted + 1, MOST_AHEAD) : 0;
    next = offset + length;
    for (let at; ahead.length < wanted && (at = next + ahead.length * length) < size;) {
      ahead.push(fetch(at, Math.min(length, size - at)));
    }
    into.set(await own.data);
  };
}
