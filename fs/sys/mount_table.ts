/**
 * Reads the mount table from /proc/PID/mountinfo. Reading it sends no request to any filesystem.
 */

import { textOfBytes } from "../../format/text.ts";
import { closeFd, cString, libc, O_CLOEXEC, O_RDONLY, sysError } from "./libc.ts";

const POLLPRI = 2;

export interface MountEntry {
  readonly source: string;
  readonly target: string;
  /** The filesystem's directory that appears at `target`. It is "/" except in bind mounts. */
  readonly root: string;
  readonly type: string;
  /** MAJOR:MINOR of the mounted filesystem. */
  readonly device: string;
  /** The options of this particular mount, such as `ro`, `nosuid` and `relatime`. */
  readonly options: readonly string[];
  /** The options of the filesystem itself, such as `sync`. */
  readonly sharedOptions: readonly string[];
  /** Whether the filesystem itself is read-only, which affects all its mounts. */
  readonly readOnly: boolean;
}

/** Decodes a field of mountinfo or fstab, in which white space is written as octal escapes. */
export const unescapeField = (field: string): string =>
  field.replace(/\\([0-7]{3})/g, (_, octal: string) => String.fromCharCode(parseInt(octal, 8)));

/** Returns the mounts that a process sees. If several share a mount point, the last is on top. */
export function mountTable(pid: number | "self" = "self"): MountEntry[] {
  const lines = textOfBytes(Deno.readFileSync(`/proc/${pid}/mountinfo`)).split("\n").slice(0, -1);
  return lines.map((line) => {
    const fields = line.split(" ").map(unescapeField);
    const [, , device = "", root = "", target = "", options = ""] = fields;
    const [type = "", source = "", shared = ""] = fields.slice(fields.indexOf("-") + 1);
    const sharedOptions = shared.split(","), readOnly = sharedOptions[0] === "ro";
    return {
      source,
      target,
      root,
      type,
      device,
      options: options.split(","),
      sharedOptions,
      readOnly,
    };
  });
}

/** Returns the topmost mount at `target`, which must be an absolute path without symbolic links. */
export const mountAt = (target: string): MountEntry | undefined =>
  mountTable().findLast((m) => m.target === target);

/** Returns the later mount that hides `entry`, because it lies at the same path or above it. */
export const coverOf = (entry: MountEntry, table: readonly MountEntry[]): MountEntry | undefined =>
  table.slice(table.indexOf(entry) + 1)
    .find(({ target }) => `${entry.target}/`.startsWith(`${target}/`));

/**
 * Identifies a mounted filesystem. The device number alone is not enough, because the kernel reuses
 * it after an unmount.
 */
export type MountIdentity = Pick<MountEntry, "device" | "source">;

/** Whether the entry is a mount of a ScoutFS volume, or of a volume's restore points. */
export const isOurs = (entry: MountEntry | undefined): boolean =>
  /\.scoutfs(-past)?$/.test(entry?.type ?? "");

export const isMountOf = (entry: MountEntry, { device, source }: MountIdentity): boolean =>
  entry.device === device && entry.source === source && isOurs(entry);

/**
 * Tracks the mounts of one filesystem in our namespace. While the mount table is unchanged, a query
 * costs one system call.
 */
export class MountWatch {
  readonly #identity: MountIdentity;
  readonly #fd: number;
  /** A `struct pollfd` that detects changes of the mount table. */
  readonly #poll: Uint8Array<ArrayBuffer>;
  #entries: readonly MountEntry[] | null = null;

  constructor(identity: MountIdentity) {
    this.#identity = identity;
    this.#fd = libc.open(cString("/proc/self/mountinfo"), O_RDONLY | O_CLOEXEC, 0);
    if (this.#fd < 0) throw sysError("/proc/self/mountinfo");
    this.#poll = new Uint8Array(Int32Array.of(this.#fd, POLLPRI).buffer);
  }

  /** Returns the filesystem's current mounts, oldest first. */
  entries(): readonly MountEntry[] {
    if (libc.poll(this.#poll, 1, 0) !== 0) this.#entries = null;
    return this.#entries ??= mountTable().filter((m) => isMountOf(m, this.#identity));
  }

  close(): void {
    closeFd(this.#fd);
  }
}
