/**
 * When reading moves an inode's access time, which the kernel leaves to a FUSE filesystem: by the
 * mount's relatime, strictatime, noatime and nodiratime, as the kernel's filesystems do.
 *
 * The new time is put into the cached inode and into no transaction (items-and-operations §22.2): it
 * is written when something else changes the inode, and reading makes nothing for an archive agent to
 * look at. A file is judged when it is opened, a directory or symbolic link when it is read.
 */

import type { Timespec } from "../../format/block.ts";
import { Inode } from "../../format/items.ts";
import type { Timers } from "../io/env.ts";

const DAY_SEC = 86_400;
const O_WRONLY = 1;
const O_ACCMODE = 3;
const O_NOATIME = 0o1000000;

export type AtimeRule = "never" | "relative" | "always";

/** The rule that the generic mount options ask for; the last one counts. */
export function atimeRule(options: readonly string[]): AtimeRule {
  let rule: AtimeRule = "relative";
  for (const option of options) {
    if (option === "noatime") rule = "never";
    else if (option === "strictatime") rule = "always";
    else if (/^(atime|relatime|nostrictatime)$/.test(option)) rule = "relative";
  }
  return options.includes("ro") ? "never" : rule;
}

interface Rules {
  readonly options: readonly string[];
  readonly files: AtimeRule;
  readonly directories: AtimeRule;
}

function rulesOf(options: readonly string[]): Rules {
  const files = atimeRule(options);
  const diratime = options.lastIndexOf("diratime") >= options.lastIndexOf("nodiratime");
  return { options, files, directories: diratime ? files : "never" };
}

const isAfter = (a: Timespec, b: Timespec): boolean =>
  a.sec > b.sec || (a.sec === b.sec && a.nsec > b.nsec);

export class AccessTimes {
  /** Files that were opened and not read since, whose time moves with the next read. */
  readonly #due = new Set<number>();
  readonly #clock: Pick<Timers, "realtime">;
  readonly #current: () => readonly string[];
  #rules: Rules;

  /** `current` gives the generic mount options, another array than `options` after a remount. */
  constructor(
    clock: Pick<Timers, "realtime">,
    options: readonly string[],
    current = () => options,
  ) {
    this.#clock = clock;
    this.#current = current;
    this.#rules = rulesOf(options);
  }

  /** A file is opened; true when its time moves with the next read, which has to reach us. */
  opened(ino: number, inode: Inode, flags: number): boolean {
    if ((flags & O_ACCMODE) === O_WRONLY || (flags & O_NOATIME) !== 0) return false;
    if (!this.#isDue("files", inode)) return false;
    this.#due.add(ino);
    return true;
  }

  /** Whether the file's time moves now that it is read: then `move` it. */
  takeDue(ino: number): boolean {
    return this.#due.size > 0 && this.#due.delete(ino);
  }

  /** A directory or symbolic link is read. */
  visited(inode: Inode, isDirectory: boolean): void {
    if (this.#isDue(isDirectory ? "directories" : "files", inode)) this.move(inode);
  }

  /** The inode was read now. */
  move(inode: Inode): void {
    const { sec, nsec } = this.#clock.realtime();
    inode.setTime(Inode.ATIME, sec, nsec);
  }

  /** The kernel does not know the inode any more. */
  forget(ino: number): void {
    if (this.#due.size > 0) this.#due.delete(ino);
  }

  #isDue(kind: "files" | "directories", inode: Inode): boolean {
    const options = this.#current();
    if (options !== this.#rules.options) this.#rules = rulesOf(options);
    const rule = this.#rules[kind];
    if (rule !== "relative") return rule === "always";
    const { atime } = inode;
    return !isAfter(atime, inode.mtime) || !isAfter(atime, inode.ctime) ||
      atime.sec + DAY_SEC <= this.#clock.realtime().sec;
  }
}
