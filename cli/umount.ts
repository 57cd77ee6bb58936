/**
 * `scoutfs umount`. Without options, it succeeds only once the mount's last commit is durable. With
 * `-f`, it makes sure that the mount writes nothing more. For a mount without a block device,
 * umount(8) and the kernel ensure neither. This command does, provided that it can see the mount's
 * record in the runtime directory.
 */

import { EBUSY, EIO, EPERM, strerror } from "../format/errno.ts";
import { textOfBytes } from "../format/text.ts";
import { HIDDEN_NAME } from "../fs/fuse/hidden_tree.ts";
import { unmountPath } from "../fs/fuse/mount.ts";
import { FsError } from "../fs/io/errors.ts";
import { runtimeDir } from "../fs/sys/host_dirs.ts";
import { closeFd, cString, errno, libc, O_CLOEXEC, O_RDONLY } from "../fs/sys/libc.ts";
import { isOurs, mountAt } from "../fs/sys/mount_table.ts";
import { realPath } from "../fs/sys/paths.ts";
import { controlDir } from "./mount/control_tree.ts";
import { pause, pauseUntil } from "../fs/sys/pause.ts";
import { stillInUse } from "./mount/record.ts";
import { liveRecords, type MountRecord, recordAt, scoutfsAt } from "../fs/live/mount_records.ts";
import { whileForced } from "./mount/umount_helper.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { openReceipt, saysCommitted } from "./mount/receipt.ts";

/**
 * How long to wait, after a mount's last commit, for it to release its devices. The wait is limited
 * because the mount may first have to wait for the other members of its cluster.
 */
const RELEASE_MS = 1000;
/** How long to wait for the mount's process to notice the unmount. */
const NOTICE_MS = 60_000;

export const command: CommandSpec = {
  setup(c) {
    c.argument("[mountpoint]", "where the volume is mounted")
      .option("-f, --force", "throw away what is not committed, and write nothing more")
      .option("-l, --lazy", "detach at once; the mount ends when its last user has")
      .action(async (given, { force = false, lazy = false }) => {
        if (given === undefined) throw new UsageError("must provide a mount point");
        const ending = force ? await endingMountAt(given) : undefined;
        const why = ending === undefined
          ? await unmount(scoutfsAt(given).target, { force, lazy })
          : await kill(ending);
        if (why !== null) throw new FsError(why.includes("busy") ? EBUSY : EIO, why);
      });
  },
};

/**
 * Finds a mount that has left the mount point, and has not made its last commit. umount(8) waits for that
 * commit, but the mount is no longer in the mount table, so `umount -f` cannot find it.
 */
async function endingMountAt(given: string): Promise<MountRecord | undefined> {
  const path = realPath(given.replace(/(?<=.)\/+$/, ""));
  if (isOurs(mountAt(path))) return undefined;
  for (const record of liveRecords(runtimeDir())) {
    const isUncommitted = record.phase === "serving" || record.phase === "unmounted";
    if (record.mountpoint !== path || !isUncommitted) continue;
    if (await stillInUse(record) === null) return record;
  }
  return undefined;
}

function kill(record: MountRecord): Promise<string | null> {
  try {
    Deno.kill(record.pid, "SIGKILL");
  } catch (e) {
    if (e instanceof Deno.errors.PermissionDenied) {
      throw new FsError(EPERM, `process ${record.pid}: ${strerror(EPERM)}`);
    }
    if (!(e instanceof Deno.errors.NotFound)) throw e; // It has ended meanwhile.
  }
  return untilGone(record);
}

/** Waits for the mount's process to end. Returns null, or a message if it does not. */
async function untilGone(record: MountRecord): Promise<string | null> {
  await pauseUntil(() => current(record) === undefined, NOTICE_MS);
  return current(record) === undefined ? null : `process ${record.pid} has not ended`;
}

/** Unmounts `path`. Returns null on success, and otherwise the reason for the failure. */
async function unmount(
  path: string,
  how: { force: boolean; lazy: boolean },
): Promise<string | null> {
  const record = recordAt(runtimeDir(), path);
  if (how.force && record !== undefined) {
    return await whileForced(controlDir(runtimeDir(), record.name), async () => {
      const why = await unmountPath(path, how);
      // A forced unmount aborts the connection even if the mount is busy. The mount then detaches
      // itself.
      if (why !== null && !why.includes("busy")) return why;
      return await untilGone(record);
    });
  }
  if (how.force || how.lazy) return await unmountPath(path, how);
  return await unmountDurably(path, record);
}

/**
 * Unmounts `path`, and returns null or the reason why that failed. Throws if it has unmounted
 * without proof that all changes are durable.
 */
async function unmountDurably(path: string, record?: MountRecord): Promise<string | null> {
  using receipt = record === undefined ? null : openReceipt(controlDir(runtimeDir(), record.name));
  let doubt = commit(path);
  const lost = doubt === null && scoutfsAt(path).root === "/" ? lostWrites(path) : 0;
  const why = await unmountPath(path, { force: false, lazy: false });
  if (why !== null) return why;
  if (record !== undefined && await untilEnded(record) && receipt !== null) {
    doubt = saysCommitted(receipt) ? null : `process ${record.pid} did not confirm its last commit`;
  }
  if (lost > 0) {
    const what = `${lost} acknowledged ${lost === 1 ? "write was" : "writes were"} lost`;
    throw new FsError(EIO, `${path}: unmounted, but ${what}; the mount's log names the inodes`);
  }
  if (doubt === null) return null;
  throw new FsError(EIO, `${path}: unmounted, but the last changes may be lost: ${doubt}`);
}

/**
 * Commits with fdatasync(2), and returns null or the error's text. This is the only proof of
 * durability if the mount cannot confirm its last commit, for example when the filesystem stays
 * mounted elsewhere, or when we cannot see the mount's record.
 */
function commit(path: string): string | null {
  const fd = libc.open(cString(path), O_RDONLY | O_CLOEXEC, 0);
  if (fd < 0) return strerror(errno());
  const why = libc.fdatasync(fd) === 0 ? null : strerror(errno());
  closeFd(fd);
  return why;
}

/**
 * Returns the number of acknowledged writes that later failed, which a successful commit does not
 * reveal. Returns 0 if the counter cannot be read, as in a bind mount of a subdirectory. Lost
 * writes then show only in the mount's confirmation of its last commit (mount/receipt.ts).
 */
function lostWrites(path: string): number {
  const fd = libc.open(
    cString(`${path}/${HIDDEN_NAME}/counters/write_lost`),
    O_RDONLY | O_CLOEXEC,
    0,
  );
  if (fd < 0) return 0;
  const text = new Uint8Array(32), length = libc.read(fd, text, text.length);
  closeFd(fd);
  return Number(textOfBytes(text.subarray(0, Math.max(0, length))));
}

/**
 * Waits for the mount's last commit, however long that takes. Returns false if the mount keeps
 * serving, for example because a container still uses it.
 */
async function untilEnded(record: MountRecord): Promise<boolean> {
  const end = performance.now() + NOTICE_MS;
  while (current(record)?.phase === "serving") {
    if (performance.now() > end || await stillInUse(record) !== null) return false;
    await pause(100);
  }
  await pauseUntil(() => current(record)?.phase !== "unmounted", Infinity);
  await pauseUntil(() => current(record) === undefined, RELEASE_MS);
  return true;
}

const current = ({ name }: MountRecord): MountRecord | undefined =>
  liveRecords(runtimeDir()).find((r) => r.name === name);
