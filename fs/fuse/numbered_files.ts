/**
 * The files that the kernel knows as `.scoutfs/ino/NUMBER`. Nobody unlinks that name, and it would keep
 * a removed file from being deleted: so we have the kernel forget it.
 *
 * Invariant: no request and no lock waits for this, so it may wait for anything in the kernel.
 */

import { bytesOfText } from "../../format/text.ts";
import type { ServeContext } from "./handler.ts";

/** With so many, the kernel has to forget them all. */
const MAX_KNOWN = 1 << 16;

export class NumberedFiles {
  readonly #known = new Set<number>();
  /** One at a time: each takes a thread. */
  #dropped = Promise.resolve();

  /** `dir`: the node that the names are in. */
  constructor(private readonly context: ServeContext, private readonly dir: number) {
    const { fs } = context, evict = fs.onOrphanInUse;
    fs.refs.onUnlinked = (ino) => this.#drop(ino);
    fs.onOrphanInUse = (ino) => {
      this.#drop(ino);
      evict(ino);
    };
  }

  add(ino: number): void {
    if (this.#known.size === MAX_KNOWN) this.#known.forEach((old) => this.#drop(old));
    this.#known.add(ino);
  }

  #drop(ino: number): void {
    if (this.#known.delete(ino)) this.dropName(this.dir, ino);
  }

  /** Also for a name whose LOOKUP is about to be answered: its caller keeps what it finds. */
  dropName(dir: number, ino: number): void {
    const { notifier } = this.context;
    this.#dropped = this.#dropped.then(() => notifier.answered())
      .then(() => notifier.dropName(dir, bytesOfText(`${ino}`)));
  }
}
