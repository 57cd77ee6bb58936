/** mount(8) and umount(8) with the installed helpers. */

import { adminTest } from "../helpers/admin.ts";

adminTest(
  "mount(8) mounts by the helper that the program installs",
  `own_system; scoutfs install-mount-helper
  mount -t scoutfs -o $OPTIONS $DATA mnt; touch mnt/a; down
  fails 32 nonsense mount -t scoutfs -o nonsense $DATA mnt
  fails 1 usage /sbin/mount.scoutfs $DATA
  # At boot: no home directory, no network, nothing of what whoever installed it had.
  for bare in 'HOME=/nowhere DENO_DIR=/proc/nowhere' '-u HOME -u PATH' 'HOME=/proc PATH=/bin'; do
    unshare -n sh -c "ip link set lo up; cd /
      exec env $bare /sbin/mount.scoutfs $DATA $MNT -o rw,nosuid,user=nobody,$OPTIONS"
    kill $(server); released
  done
  # A device that is not there yet is no error where fstab says so.
  fails 0 '^$' mount -t scoutfs -o nofail,$OPTIONS /dev/absent mnt
  fails 0 '^$' mount -t scoutfs -o nofail,metadev_path=PARTLABEL=absent $DATA mnt
  fails 32 'No such file' mount -t scoutfs -o $OPTIONS /dev/absent mnt
  scoutfs install-mount-helper --remove
  is "$(ls /sbin/ /usr/local/lib | sed -n /scoutfs/p)" ""
  for name in mount.scoutfs umount.fuse.scoutfs fsck.scoutfs; do
    mkdir $name.d; echo '#!/bin/sh' >$name.d/$name
    fails 1 'was not installed by scoutfs' scoutfs install-mount-helper -d $name.d
    is "$(ls $name.d)" $name
  done`,
);

adminTest(
  "when umount has returned everything is in the images, with and without a loop device",
  `install_helpers; round=0
  for way in "0 $MNT" "0 mnt/" "0 $DATA" "1 $MNT"; do
    set -- $way; round=$((round + 1))
    SCOUTFS_LOOP=$1 up; pid=$(server)
    head -c $((round * 7))M /dev/urandom | tee expected >mnt/file
    # What the process does later does not count.
    umount $2; kill -9 $pid 2>/dev/null || true; eventually "ended $pid"
    up; cmp expected mnt/file; down
  done
  is "$(cat /run/mount/utab)" ""`,
);

adminTest(
  "without a loop device umount refuses a busy mount, and umount -f writes nothing more",
  `install_helpers; SCOUTFS_LOOP=0 up
  echo kept >mnt/kept
  fails 32 busy umount $MNT <mnt/kept
  fails 1 'no ScoutFS volume is mounted there' scoutfs umount layers
  sync mnt/kept; echo lost >mnt/lost
  umount -f mnt; logged 'unmounted by force'
  up; is "$(ls mnt)" kept; down`,
);

for (
  const [what, loop, blockDevices] of [
    ["images", 1, false],
    ["images without a loop device", 0, false],
    ["block devices", 1, true],
  ] as const
) {
  adminTest(
    `the line of /proc/mounts works in fstab, and so does a remount: ${what}`,
    `install_helpers; export SCOUTFS_LOOP=${loop}
    up nodev,allow_from=127.0.0.0/8,lock_idle_count=77,assume_fenced; echo text >mnt/file; mount -o remount,ro mnt
    fails 1 'Read-only file system' scoutfs set-attr-x -p 7 mnt/file
    line=$(grep " $MNT " /proc/mounts); echo "$line" >fstab; down
    fails 1 '' grep assume_fenced state/last/*
    mount -T fstab $MNT
    is "$(grep " $MNT " /proc/mounts | cut -d' ' -f2-)" "\${line#* }"
    is "$(cat mnt/file mnt/.scoutfs/mount_options/lock_idle_count | xargs)" "text 77"
    fails 32 'unknown mount option "nonsense"' mount -o remount,rw,nonsense mnt
    fails 32 'Read-only file system' mount -o remount,noexec,lock_idle_count=99 mnt
    fails 32 'takes a new mount' mount -o remount,noexec,allow_from=127.0.0.9 mnt
    for word in sync dirsync; do fails 32 'take a new mount' mount -o remount,noexec,$word mnt; done
    fails 1 '' grep " $MNT .*noexec" /proc/mounts
    mount -o remount,rw,allow_from=127.0.0.0/8,noatime,lock_idle_count=88 mnt
    is "$(cat mnt/.scoutfs/mount_options/lock_idle_count)" 88
    scoutfs set-attr-x -p 7 mnt/file
    touch -d @1000 mnt/file; cat mnt/file; is $(stat -c %X mnt/file) 1000
    mount -o remount,strictatime mnt
    touch -a -d @4000000000 mnt/file; cat mnt/file; test $(stat -c %X mnt/file) -lt 4000000000
    down
    fails 32 'metadev_path=PATH is required' mount -t scoutfs $DATA mnt`,
    { loop: blockDevices },
  );
}

adminTest(
  "a mount that began with sync or dirsync can be remounted with it",
  `install_helpers
  for word in sync dirsync; do up $word; mount -o remount,noexec,$word mnt; down; done`,
);
