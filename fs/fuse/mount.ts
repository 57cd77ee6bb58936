/**
 * Creates and removes the kernel's side of a mount. Root calls mount(2), and ordinary users go
 * through libfuse. In both cases our own code speaks the FUSE protocol on the descriptor.
 *
 * Call `checkMountable`, then `kernelMount`, and then serve its `fd`. The session ends when
 * somebody runs umount(8), or when the mount calls `unmount`.
 */

import { statfs } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { EBUSY, EIO, ENODEV, ENOENT, EPERM, strerror } from "../../format/errno.ts";
import { O_PATH } from "../../format/linux.ts";
import { textOfBytes } from "../../format/text.ts";
import { mountFlags, securityOptions } from "../engine/generic_options.ts";
import { FsError } from "../io/errors.ts";
import { type BlockingCalls, SYS } from "../sys/blocking_calls.ts";
import { runtimeDir } from "../sys/host_dirs.ts";
import {
  closeFd,
  cString,
  errno,
  F_GETFL,
  F_SETFL,
  libc,
  O_CLOEXEC,
  O_NONBLOCK,
  O_RDWR,
  sysError,
} from "../sys/libc.ts";
import {
  isOurs,
  mountAt,
  type MountEntry,
  type MountIdentity,
  MountWatch,
} from "../sys/mount_table.ts";
import { realPath, resolvePath, runtimePath } from "../sys/paths.ts";
import { runTool } from "../sys/programs.ts";
import { checkRequestTimeout } from "./connection_limits.ts";
import { readLimitOptions } from "./init.ts";
import { openLibfuse, sessionMount } from "./libfuse.ts";

const { symbols: calls } = Deno.dlopen("libc.so.6", {
  mkdtemp: { parameters: ["buffer"], result: "pointer" },
  rmdir: { parameters: ["buffer"], result: "i32" },
});

const MS_RDONLY = 1, MS_LAZYTIME = 1 << 25;
const MNT_DETACH = 2, AT_FDCWD = -100;

export interface MountRequest {
  mountpoint: string;
  /** What /proc/mounts shows as the source. */
  source: string;
  /**
   * The part of the type after `fuse.`. Commands treat only the default, `scoutfs`, as a volume.
   */
  subtype?: "scoutfs" | "scoutfs-past" | "scoutfs-sync";
  /**
   * True to mount with the type `fuseblk`. The kernel then forwards umount to us (and sync, from
   * Linux 6.18 on), and waits for our answer.
   */
  blockDevice: boolean;
  readOnly: boolean;
  /** The generic mount options (engine/generic_options.ts). */
  options?: readonly string[];
}

/** Checks what a mount needs, and changes nothing. Throws an FsError with a one-line message. */
export function checkMountable(mountpoint: string): void {
  // The trailing slash makes the lookup fail unless the path is a directory.
  const real = resolvePath(mountpoint && `${mountpoint}/`, `mount point ${mountpoint}`);
  // Refuse only a mount of ours. Mounting over another filesystem is allowed, such as an automount
  // point or a container's volume.
  if (isOurs(mountAt(real))) {
    throw new FsError(EBUSY, `mount point ${mountpoint}: something is mounted there already`);
  }
  checkFuse();
}

/** Checks that this user can mount FUSE filesystems on this host. Throws FsError. */
export function checkFuse(): void {
  const fd = libc.open(cString("/dev/fuse"), O_RDWR | O_CLOEXEC, 0);
  if (fd < 0) {
    const code = errno();
    const hint = code === ENOENT || code === ENODEV
      ? "the kernel has no FUSE; try modprobe fuse"
      : code === EPERM || code === 13
      ? "only root may open it; run as root"
      : "";
    throw new FsError(code, `/dev/fuse: ${strerror(code)}${hint === "" ? "" : ` (${hint})`}`);
  }
  libc.close(fd);
  checkRequestTimeout();
  if (Deno.uid() === 0) return;
  openLibfuse();
  if (!usersMayAllowOthers()) {
    throw new FsError(
      EPERM,
      "not root: other users can mount only where /etc/fuse.conf has user_allow_other",
    );
  }
}

/** Returns our mount at `mountpoint`, if there is one, without sending it any request. */
export function ownMountAt(mountpoint: string): MountEntry | undefined {
  // Resolve the parent directory separately, because the C library may fail to resolve the path of
  // a dead mount.
  const entry = mountAt(realPath(join(realPath(dirname(mountpoint)), basename(mountpoint))));
  return isOurs(entry) ? entry : undefined;
}

/**
 * Resolves to true if the mount's process has exited. This sends a request, so it can take long if
 * the mount is alive but busy.
 */
export const isDead = ({ target }: MountEntry): Promise<boolean> =>
  statfs(runtimePath(target)).then(() => false, (e: { code?: string }) => e.code === "ENOTCONN");

/**
 * Detaches a dead mount of ours from `mountpoint`, if there is one. Programs that still use the
 * dead mount keep getting errors.
 */
export async function removeDeadMount(mountpoint: string): Promise<void> {
  const entry = ownMountAt(mountpoint);
  if (entry === undefined || !await isDead(entry)) return;
  const why = await unmountPath(entry.target, { lazy: true });
  if (why !== null) throw new FsError(EBUSY, `mount point ${mountpoint}: ${why}`);
}

/** Whether ordinary users may mount with `allow_other`, which we always use. */
function usersMayAllowOthers(): boolean {
  try {
    return /^\s*user_allow_other\b/m.test(Deno.readTextFileSync("/etc/fuse.conf"));
  } catch {
    return false;
  }
}

/**
 * Unmounts `path`, and returns null or the reason for the failure. This always runs in another
 * process. umount(2) waits for the filesystem's answers, so a thread of the mount's own process
 * that called it would survive `kill -9`.
 */
export function unmountPath(path: string, { lazy = false, force = false }): Promise<string | null> {
  if (Deno.uid() !== 0 && !force) return runTool("fusermount3", [lazy ? "-uz" : "-u", path]);
  // The option -i skips the unmount helpers, and -c keeps umount from resolving the path.
  return runTool("umount", [`-ic${lazy ? "l" : ""}${force ? "f" : ""}`, path]);
}

/** A kernel mount of ours. */
export class KernelMount implements MountIdentity {
  /** The nonblocking descriptor on which requests are read and answered. */
  readonly fd: number;
  /** The original mount point, as an absolute path without symbolic links. */
  readonly mountpoint: string;
  readonly device: string;
  readonly source: string;
  readonly #type: string;
  readonly #watch: MountWatch;

  constructor(fd: number, entry: MountEntry) {
    this.fd = fd;
    this.mountpoint = entry.target;
    this.device = entry.device;
    this.source = entry.source;
    this.#type = entry.type;
    this.#watch = new MountWatch(entry);
  }

  /**
   * Lists the current mount points in our namespace. The mount may have been moved, bound elsewhere
   * too, or detached.
   */
  places(): readonly MountEntry[] {
    return this.#watch.entries();
  }

  /**
   * Unmounts every mount point, and returns null or the reason for the failure. With `lazy` the
   * mount is detached at once, and is served until its last use ends.
   */
  async unmount(lazy: boolean): Promise<string | null> {
    for (const { target } of this.places().toReversed()) {
      const isThere = () => this.places().some((m) => m.target === target);
      const why = isThere() && mountAt(target)?.device === this.device
        ? await unmountPath(target, { lazy })
        : `another mount covers ${target}`;
      if (why !== null && isThere()) return why;
    }
    return null;
  }

  /** Closes the descriptors, for a process that keeps running after the session has ended. */
  destroy(): void {
    this.#watch.close();
    closeFd(this.fd);
  }

  /**
   * Lets the kernel read ahead and write back in pieces of 1 MiB: a FUSE mount starts with 128 KiB
   * and strict limits. If sysfs is not writable, the mount is merely slower.
   */
  tune(): void {
    // A `fuseblk` mount's directory in sysfs has a suffix, because the plain MAJOR:MINOR names the
    // directory of the block device itself.
    const name = this.#type.startsWith("fuseblk") ? `${this.device}-fuseblk` : this.device;
    const settings = { read_ahead_kb: "1024", strict_limit: "0", max_ratio: "100" };
    for (const [setting, value] of Object.entries(settings)) {
      try {
        Deno.writeTextFileSync(`/sys/class/bdi/${name}/${setting}`, value);
      } catch {
        // This host lacks the setting, or does not let us change it.
      }
    }
  }
}

/** Mounts, or throws FsError. Calls on the filesystem then block until `fd` is served. */
export function kernelMount(request: MountRequest): KernelMount {
  const mountpoint = resolvePath(request.mountpoint);
  const fd = connect({ ...request, mountpoint });
  const entry = mountAt(mountpoint);
  if (entry !== undefined && isOurs(entry)) return new KernelMount(fd, entry);
  closeFd(fd);
  throw new FsError(EIO, `mount point ${mountpoint}: unmounted or covered while mounting`);
}

export interface DetachedMount {
  /** The nonblocking descriptor on which requests are read and answered. */
  readonly fd: number;
  /**
   * Resolves with a descriptor of the root directory when the mount point is gone. Serve `fd`
   * meanwhile. Closing the descriptor sends no request.
   */
  readonly detached: Promise<number>;
}

/**
 * Mounts the filesystem of sync_relay.ts, and takes its mount point away again. It lasts while one of
 * its files is open. Throws FsError.
 */
export function detachedMount(blocking: BlockingCalls): DetachedMount {
  const path = cString(`${runtimeDir()}/.sync-XXXXXX`);
  if (calls.mkdtemp(path) === null) throw sysError(runtimeDir());
  const mountpoint = textOfBytes(path.subarray(0, -1)), subtype = "scoutfs-sync";
  let fd: number;
  try {
    const request = { mountpoint, source: subtype, subtype, blockDevice: false } as const;
    fd = connect({ ...request, readOnly: false }, MS_LAZYTIME);
  } catch (e) {
    calls.rmdir(path);
    throw e;
  }
  // Both calls run on another thread. If the host has audit rules, the kernel asks the filesystem
  // for the xattrs of each path that it resolves, and only this thread can answer.
  const detach = async (): Promise<number> => {
    const root = await blocking.call(SYS.openat, [AT_FDCWD, path, O_PATH | O_CLOEXEC, 0]);
    // A lazy unmount of a mount that is in use does not end it, so root needs no other process.
    const isGone = await blocking.call(SYS.umount2, [path, MNT_DETACH]) === 0;
    const why = isGone ? null : await unmountPath(mountpoint, { lazy: true });
    if (why !== null) {
      if (root >= 0) closeFd(root);
      throw new FsError(EIO, why);
    }
    calls.rmdir(path);
    if (root < 0) throw new FsError(-root, `${mountpoint}: ${strerror(-root)}`);
    return root;
  };
  return { fd, detached: detach() };
}

/** Mounts, and returns the connection's descriptor. Only root can add `rootFlags` to mount(2). */
function connect(request: MountRequest, rootFlags = 0): number {
  const fd = Deno.uid() === 0
    ? privilegedMount(request, rootFlags)
    : sessionMount(request.mountpoint, sessionOptions(request));
  setNonblocking(fd);
  return fd;
}

function privilegedMount(
  { mountpoint, source, subtype = "scoutfs", blockDevice, readOnly, options = [] }: MountRequest,
  moreFlags: number,
): number {
  const fd = libc.open(cString("/dev/fuse"), O_RDWR | O_CLOEXEC, 0);
  if (fd < 0) throw sysError("/dev/fuse");
  const data = [
    `fd=${fd}`,
    "rootmode=40000",
    "user_id=0",
    "group_id=0",
    "allow_other",
    "default_permissions",
    ...readLimitOptions(),
    ...(blockDevice ? ["blksize=4096"] : []),
    ...(usesSelinux() ? securityOptions(options) : []),
  ].join(",");
  const type = cString(`${blockDevice ? "fuseblk" : "fuse"}.${subtype}`);
  const flags = BigInt(mountFlags(options) | moreFlags | (readOnly ? MS_RDONLY : 0));
  if (libc.mount(cString(source), cString(mountpoint), type, flags, cString(data)) === 0) {
    return fd;
  }
  const code = errno();
  closeFd(fd);
  throw new FsError(code, `mounting ${source} at ${mountpoint}: ${strerror(code)}`);
}

function usesSelinux(): boolean {
  try {
    return Deno.statSync("/sys/fs/selinux/enforce").isFile;
  } catch {
    return false;
  }
}

/** The generic options that every version of libfuse accepts from ordinary users. */
const SESSION_OPTIONS = new Set(["nosuid", "nodev", "noexec", "noatime", "sync", "dirsync"]);

const sessionOptions = (request: MountRequest): string[] => [
  `fsname=${request.source.replaceAll(/[\\,]/g, "\\$&")}`,
  `subtype=${request.subtype ?? "scoutfs"}`,
  "allow_other",
  "default_permissions",
  ...readLimitOptions(),
  ...(request.readOnly ? ["ro"] : []),
  ...(request.options ?? []).filter((option) => SESSION_OPTIONS.has(option)),
];

function setNonblocking(fd: number): void {
  const flags = libc.fcntl(fd, F_GETFL, 0);
  libc.fcntl(fd, F_SETFL, flags | O_NONBLOCK);
}
