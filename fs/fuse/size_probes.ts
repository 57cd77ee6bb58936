/**
 * Tells the kernel that a file has become shorter, for kernel_sizes.ts. No notification can lower
 * the kernel's size of a file, but the attributes in a reply can. So a helper thread calls statx(2)
 * on a temporary name for the file in `.scoutfs/size`. Our reply to the resulting LOOKUP carries
 * the true size, and statx returns the size that the kernel has after that reply.
 *
 * That LOOKUP does not help while programs append to the file without a pause, because after each
 * append the kernel computes its size from the old size at which that append began. In that case
 * the thread first calls utimensat(2) on another temporary name. The kernel runs that call between
 * two appends. We change nothing for that call, and answer with the true size.
 *
 * Invariant: each name is random and works for only one LOOKUP, so it gives nobody else access.
 */

import { ENOENT } from "../../format/errno.ts";
import { LOCK_READ } from "../../format/wire.ts";
import { waitAtMost } from "../io/env.ts";
import type { Time } from "../ops/attr.ts";
import { findInode } from "../ops/inode.ts";
import type { FuseRequest } from "./request.ts";
import type { Answer } from "./session.ts";
import { type BlocksContext, putKnownEntry } from "./shown_blocks.ts";

/** The directory's name in `.scoutfs`. */
export const PROBES = "size";
/**
 * How long we wait for the LOOKUP to arrive. Its path may lead through a directory that is locked
 * by a call which waits for us.
 */
const ARRIVAL_MS = 5000;
/** ARRIVAL_MS is counted in steps, so that one stall of the host does not use it all up. */
const STEP_MS = 100;

export interface SizeReader {
  /**
   * Looks `name` up in `.scoutfs/size`, and returns the kernel's size of what it finds, or null.
   */
  sizeAt(name: string): Promise<number | null>;
  /** Sets the access time of `name` in `.scoutfs/size`. Resolves even if the call fails. */
  touch(name: string, atime: Time): Promise<void>;
}

interface Probe {
  readonly ino: number;
  /** Called when the probe's LOOKUP arrives. The LOOKUP is answered when `answer` settles. */
  readonly arrived: (answer: Answer) => void;
}

export class SizeProbes {
  readonly #probes = new Map<string, Probe>();
  /**
   * The running calls of `setBetweenWrites`, by inode. Each call sets a random `atime`, by which
   * its SETATTR is recognized.
   */
  readonly #touches = new Map<number, { atime: Time; done: Promise<void> }>();
  readonly #warnings = new Set<string>();

  constructor(private readonly context: BlocksContext, private readonly kernel: SizeReader) {}

  /**
   * Starts a lookup of the file, and resolves when our reply is ready. The result's `size` is a
   * promise for the size that the kernel then reports. Returns null if the lookup did not reach us.
   */
  async start(ino: number): Promise<{ size: Promise<number | null> } | null> {
    const { clock } = this.context.fs, name = this.#newName();
    const arrival = Promise.withResolvers<void>();
    let answer = null as Answer | null;
    this.#probes.set(name, {
      ino,
      arrived: (given) => {
        answer = given;
        arrival.resolve();
      },
    });
    const size = this.kernel.sizeAt(name);
    let hasEnded = false;
    void size.then(async () => {
      hasEnded = true;
      arrival.resolve();
      await this.#forget(name);
    });
    for (let waited = 0; answer === null && !hasEnded && waited < ARRIVAL_MS; waited += STEP_MS) {
      await waitAtMost(clock, STEP_MS, arrival.promise);
    }
    if (answer === null) {
      this.warn(ino, "this process cannot reach the root of its own mount");
      return null;
    }
    await Promise.allSettled([answer]);
    return { size };
  }

  /**
   * Makes the kernel set the file's size while it holds the inode's lock, so that no write is under
   * way. This can take as long as a write waits for offline data or for space.
   */
  setBetweenWrites(ino: number): Promise<void> {
    const running = this.#touches.get(ino);
    if (running !== undefined) return running.done;
    const { random } = this.context.fs, name = this.#newName();
    const atime = { sec: Number(random.u64() >> 33n), nsec: Number(random.u64() % 10n ** 9n) };
    this.#probes.set(name, { ino, arrived: () => {} });
    const done = this.kernel.touch(name, atime).then(async () => {
      this.#touches.delete(ino);
      await this.#forget(name);
    });
    this.#touches.set(ino, { atime, done });
    return done;
  }

  /** Whether a SETATTR with this access time comes from `setBetweenWrites`. */
  isOwnTouch(ino: number, { sec, nsec }: Time): boolean {
    const own = this.#touches.get(ino)?.atime;
    return own?.sec === sec && own.nsec === nsec;
  }

  #newName(): string {
    const { random } = this.context.fs;
    return `${random.u64()}-${random.u64()}`;
  }

  /**
   * If the name was used, looks it up a second time, which fails and so makes the kernel drop it.
   * The cached name would keep a removed file from being deleted.
   */
  async #forget(name: string): Promise<void> {
    if (!this.#probes.delete(name)) await this.kernel.sizeAt(name);
  }

  /** Answers the LOOKUP of `name` in the directory. */
  lookUp(req: FuseRequest, name: string): Answer {
    const { fs } = this.context, probe = this.#probes.get(name);
    if (probe === undefined) return -ENOENT;
    this.#probes.delete(name);
    const { ino } = probe;
    const answer = fs.runner.run((op) => {
      const found = findInode(op, fs, ino, LOCK_READ);
      if (found === null) return -ENOENT;
      op.apply();
      fs.refs.addLookup(ino);
      req.undo = () => fs.refs.forget(ino, 1);
      return putKnownEntry(this.context, req.out.view, 0, ino, found.inode);
    }, req);
    probe.arrived(answer);
    return answer;
  }

  /** Warns that a size could not be lowered. Each distinct `why` is logged only once. */
  warn(ino: number, why: string): void {
    if (this.#warnings.has(why)) return;
    this.#warnings.add(why);
    this.context.fs.log(
      `warning: cannot tell the kernel that inode ${ino} has become shorter: ${why}`,
    );
  }
}
