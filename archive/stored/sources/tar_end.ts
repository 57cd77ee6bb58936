/** What may follow the last member of a tar file. tar passes over anything there in silence. */

import type { Bytes } from "../../base/bytes.ts";
import { DamageError } from "../../base/errors.ts";

const PIXZ_MAGIC = Uint8Array.fromHex("a64c322ed614aedb"), OFFSET_BYTES = 8;

/** For a tar file that ends where a header is due. Nothing tells whether members are missing. */
export const lacksEnd = (at: number): DamageError =>
  new DamageError(`it has no end mark at byte ${at}: it is cut off, or its maker wrote none`);

/** pixz lists each member's name and offset, and last an empty name. Returns whether the bytes do. */
function* pixzIndex(): Generator<void, boolean, number> {
  for (const byte of PIXZ_MAGIC) if ((yield) !== byte) return false;
  for (let isLast = false; !isLast;) {
    for (isLast = true; (yield) !== 0;) isLast = false;
    for (let i = 0; i < OFFSET_BYTES; i++) yield;
  }
  return true;
}

/** Throws unless `rest` has only zeros and an index: anything else would be lost with the source. */
export async function requireEnd(rest: Bytes, membersEnd: number): Promise<void> {
  const failure = new DamageError(`its members end at byte ${membersEnd}, but other data follows`);
  let index: ReturnType<typeof pixzIndex> | null = null;
  while (!await rest.isAtEnd()) {
    for (const byte of rest.upTo(Infinity)) {
      if (index === null && byte === 0) continue;
      if (index === null) (index = pixzIndex()).next();
      const { done, value: isIndex } = index.next(byte);
      if (done && !isIndex) throw failure;
      if (done) index = null;
    }
  }
  if (index !== null) throw failure;
}
