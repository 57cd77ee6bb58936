/**
 * How `scoutfs umount` learns that the last commit is durable. A mount removes its files whether it
 * ends well or not, so their absence proves nothing. It marks one of them after the commit, and the
 * command, which has opened that file before, can still read the mark.
 */

const pathIn = (controlDir: string): string => `${controlDir}/.committed`;

export function writeReceipt(controlDir: string, committed: boolean): void {
  // In place: a runtime directory that has filled up since needs no new block.
  using file = Deno.openSync(pathIn(controlDir), { write: true, create: true, mode: 0o644 });
  file.writeSync(Uint8Array.of(Number(committed)));
}

/** Null for a mount of an older version, which has none. */
export function openReceipt(controlDir: string): Deno.FsFile | null {
  try {
    return Deno.openSync(pathIn(controlDir));
  } catch (e) {
    if (e instanceof Deno.errors.NotFound) return null;
    throw e;
  }
}

export function saysCommitted(receipt: Deno.FsFile): boolean {
  const mark = new Uint8Array(1);
  receipt.readSync(mark);
  return mark[0] === 1;
}
