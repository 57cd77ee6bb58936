/** `kill -9` ends a mount and the kernel's connection, whatever its threads are waiting for. */

import { adminTest } from "../helpers/admin.ts";

/** So that a test which fails leaves nothing that hangs. Needs the mount's MAJOR:MINOR in $device. */
const SAFETY = `
  mkdir control; mount -t fusectl none control
  connection=control/$((\${device%:*} << 20 | \${device#*:}))
  exec 8>$connection/abort 9<$connection/waiting
  trap 'echo 1 >&8' EXIT
  pid=$(server); watchdog=$(shell_of $pid end_of_mount)
`;

/** INO_PATH, whose answer is to go into a mapping of the file. */
const ASKER = `
import ctypes, fcntl, mmap, os, struct, sys
fd = os.open(sys.argv[1], os.O_RDONLY)
pages = mmap.mmap(fd, 4096, mmap.MAP_PRIVATE)
pages.madvise(mmap.MADV_RANDOM)
address = ctypes.addressof(ctypes.c_char.from_buffer(pages))
fcntl.ioctl(fd, 0x4028e802, struct.pack("QQQQH6x", os.fstat(fd).st_ino, 0, 0, address, 4096))
`;

for (const loop of [1, 0]) {
  adminTest(
    `kill -9 ends a mount of which a thread waits for the mount itself (loop device: ${loop})`,
    `SCOUTFS_LOOP=${loop} up; device=$(mountpoint -d mnt); ${SAFETY}
    offline mnt/file
    python3 -c '${ASKER}' mnt/file & asker=$!
    eventually '[ $(waiters) = 1 ]'
    kill -9 $pid
    eventually "ended $pid && ended $asker && ended $watchdog"
    fails 2 'not connected' ls mnt/file
    fails 1 'last changes may be lost' scoutfs umount mnt/; up; down`,
  );
}

adminTest(
  "kill -9 ends a mount that is the last process of its namespace, as when a container is killed",
  `device=$(unshare -m sh -c 'scoutfs mount -o $OPTIONS $DATA $MNT && mountpoint -d $MNT'); ${SAFETY}
  kill -9 $watchdog; eventually "ended $watchdog"
  kill -9 $pid; eventually "ended $pid"
  # Whoever looks at the process in /proc holds its namespace for that long.
  eventually 'waiting=$(cat /proc/self/fd/9) && [ -z "$waiting" ]'`,
);

adminTest(
  "mount and watchdog hold nothing of their starter's, survive other signals, and end together",
  `flock lock scoutfs mount -o $OPTIONS $DATA mnt; flock -n lock true
  device=$(mountpoint -d mnt); ${SAFETY}
  eventually '[ "$(readlink /proc/$watchdog/cwd)" = / ]'
  is "$(ls /proc/$watchdog/fd | xargs)" "0 1"
  kill -STOP $pid; kill -CONT $pid; kill -HUP $pid; kill $watchdog
  echo alive >mnt/file; fails 1 '' ended $watchdog
  kill $pid; eventually "ended $pid"
  test ! -e /proc/$watchdog; logged ': unmounted$'`,
);

adminTest(
  "a mount may cover its own images, but not its records",
  `mv $META $DATA mnt
  scoutfs mount -o metadev_path=mnt/meta.img,quorum_slot_nr=0 mnt/data.img mnt
  is "$(ls mnt)" ""; down; mv mnt/*.img .
  SCOUTFS_STATE_DIR=$MNT/state fails 1 'would cover .*/mnt/state' up`,
);
