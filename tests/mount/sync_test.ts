/** What `sync` has returned from survives a crash, on every kernel, and a dead mount holds no `sync` up. */

import { adminTest } from "../helpers/admin.ts";
import { kernelHasLimit, whyLimited } from "../helpers/kernel_limits.ts";

const HAS_RELAY = !kernelHasLimit("syncWithoutDevice");

const WORDS = `
  crash() { local pid=$(server); kill -9 $pid; eventually "ended $pid"; umount -lc $MNT; }
  relay() { shell_of $(server) /sync; }
`;

/** Stores to more scattered pages than the kernel writes out at once, and keeps the mapping. */
const STORES = `
import mmap, os, time
fd = os.open("mnt/mapped", os.O_RDWR | os.O_CREAT); os.posix_fallocate(fd, 0, 16 << 20)
pages = mmap.mmap(fd, 0)
for at in range(0, 16 << 20, 8192): pages[at] = 1
open("stored", "w").close(); time.sleep(600)`;

/** Calls follow each other within a tick of the kernel's clock. */
const APPENDS = `
import os
fd = os.open("mnt/log", os.O_WRONLY | os.O_CREAT)
def commits(): return os.stat("meta.img").st_mtime_ns, open("meta.img", "rb").read(128 << 10)
for i in range(20):
    before = commits(); os.write(fd, b"%d\\n" % i); os.sync()
    assert commits() != before, i`;

for (const loop of [1, 0]) {
  const unless = loop === 1 ? null : whyLimited("syncWithoutDevice");
  adminTest(
    `sync commits, each time and with mapped files (loop device: ${loop})`,
    `${WORDS} export SCOUTFS_LOOP=${loop}; up commit=3600
    python3 -c '${APPENDS}'
    python3 -c '${STORES}' & eventually '[ -e stored ]'
    sync; crash; kill $!; wait $! || true; up
    seq 0 19 | cmp - mnt/log; is $(tr -d '\\0' <mnt/mapped | wc -c) 2048
    down; is "$(ls -A run | grep sync)" ""`,
    { unless },
  );

  adminTest(
    `sync -f commits (loop device: ${loop})`,
    `${WORDS} export SCOUTFS_LOOP=${loop}
    for path in mnt mnt/f; do
      up commit=3600; echo $path >mnt/f; sync -f $path; crash
      up; is "$(cat mnt/f)" $path; down
    done`,
  );
}

// A newer kernel's sync(2) passes the relay by, but a syncfs(2) of the relay itself does not.
const RELAYED = `${WORDS} export SCOUTFS_AS_KERNEL=6.1 SCOUTFS_LOOP=0
  relayed() { ${HAS_RELAY ? "sync" : "sync -f /proc/$(relay)/fd/1"}; }`;

adminTest(
  "a killed mount lets a waiting sync go on, even if its shells are killed with it",
  `${RELAYED}
  for victims in '$pid' '$(child_of $pid) $pid'; do
    up; pid=$(server); shell=$(relay); echo text >mnt/f; freeze $pid
    relayed 2>/dev/null & waiter=$!
    sleep .5; fails 1 '' ended $waiter
    eval kill -9 $victims; eventually "ended $pid && ended $shell && ended $waiter"
    sync; umount -lc $MNT
  done`,
);

adminTest(
  "the relay of sync is started again when its shell is killed, and ends with the mount",
  `${RELAYED}
  up commit=3600; first=$(relay); kill -9 $first
  eventually 'ended $first && [ -n "$(relay)" ]'
  echo kept >mnt/f; relayed; crash
  up; is "$(cat mnt/f)" kept; shell=$(relay); down; eventually "ended $shell"`,
);

adminTest(
  "a mount for which sync or umount would not wait is refused, unless that is chosen",
  `${WORDS} own_system; rm -f /sbin/umount.fuse.scoutfs; mount --bind /dev/null /dev/loop-control
  fails 1 'no loop device, and .*umount does not wait .*install-mount-helper.*set SCOUTFS_LOOP=0' up
  released; fails 1 '' grep " $MNT " /proc/mounts
  SCOUTFS_LOOP=0 up; logged 'warning: .*umount does not wait'; scoutfs umount mnt; released
  SCOUTFS_EXECUTABLE=$(command -v scoutfs) scoutfs install-mount-helper >/dev/null
  ${
    HAS_RELAY
      ? 'up commit=3600; echo kept >mnt/f; sync; crash; up; is "$(cat mnt/f)" kept; down'
      : "fails 1 'sync does not wait for it \\(Linux 6.18 or newer\\); ' up"
  }`,
);

adminTest(
  "a mount is refused if umount cannot be told to call the helper, unless that is chosen",
  `install_helpers; mount --bind /dev/null /dev/loop-control
  printf '#!/bin/sh\\necho unknown option >&2; exit 1\\n' >no-fake; chmod +x no-fake
  mount --bind no-fake $(command -v mount)
  fails 1 'no loop device, and umount does not wait .*unknown option.*set SCOUTFS_LOOP=0' up
  released; fails 1 '' grep " $MNT " /proc/mounts; scoutfs fsck -n $META $DATA
  SCOUTFS_LOOP=0 up; logged 'warning: .*umount does not wait'; scoutfs umount mnt; released`,
  { unless: whyLimited("syncWithoutDevice") },
);

/** Turns auditing on, with a rule for one unused call. The kernel then notes every path's xattrs. */
const AUDIT = `
import socket, struct
link = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 9)
def ask(kind, body):
    link.send(struct.pack("IHHII", 16 + len(body), kind, 5, 0, 0) + body)
    assert struct.unpack_from("i", link.recv(4096), 16) == (0,)
ask(1001, struct.pack("10I", 1, 1, *[0] * 8))
ask(1011, struct.pack("260I", 4, 2, 0, *[0] * 5, 1 << 3, *[0] * 251))`;

// Audit rules apply to the whole kernel, so this test comes last, and runs only in a guest.
adminTest(
  "a host with audit rules can mount, and sync commits",
  `${WORDS} python3 -c '${AUDIT}'
  up commit=3600; echo kept >mnt/f; sync; crash; up; is "$(cat mnt/f)" kept; down`,
  { unless: Deno.env.has("SCOUTFS_IN_GUEST") ? null : "needs a guest of `deno task kernels`" },
);
