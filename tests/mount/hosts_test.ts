/** Hosts as they are: namespaces, memory pressure, odd devices, little space, processes that die. */

import { adminTest } from "../helpers/admin.ts";

adminTest(
  "callers outside the mount's pid namespace get a result or a refusal, never more rights",
  `server() { :; } # The record's pid is one of the other namespace.
  fails 1 'not that of this pid namespace' unshare -pf scoutfs mount -f -o $OPTIONS $DATA $MNT
  chmod 755 .; mount --bind . .; cd $PWD; mount --make-shared .
  unshare -pf --kill-child --propagation unchanged --mount-proc scoutfs mount -f -o $OPTIONS $DATA $MNT 2>log &
  eventually 'grep -qs ": mounted" log'
  powerless() { setpriv --bounding-set -all --inh-caps -all "$@"; }
  rule='1 15,L,- 0,L,- 7,U,S I 9 C'
  echo text >mnt/f
  fails 1 'not permitted' powerless scoutfs set-attr-x -t 1 mnt/f
  fails 1 'not permitted' unshare -Ur scoutfs set-attr-x -t 1 mnt/f
  fails 1 'not permitted' powerless scoutfs quota-add mnt -r "$rule"
  fails 1 'not permitted' powerless setfattr -n scoutfs.hide.a mnt/f
  fails 1 'not permitted|denied' powerless cat mnt/.scoutfs/ino/$(stat -c %i mnt/f)
  scoutfs quota-add mnt -r "$rule"; fails 1 'exists' scoutfs quota-add mnt -r "$rule"
  scoutfs set-attr-x -t 1 mnt/f; fails 1 'not permitted' rm mnt/f
  fails 1 'not permitted' powerless scoutfs release -V 1 mnt/f
  is "$(getfattr -m trusted mnt/f)" ""
  for command in df quota-list stats; do fails 1 'another pid namespace' scoutfs $command mnt; done
  fails 1 'another pid namespace' powerless scoutfs df mnt
  mkdir mnt/d; chown 4321:50 mnt/d; setfacl -m u:7:r mnt/d
  for way in '50 2775' '51 775'; do
    set -- $way; setpriv --reuid 4321 --regid 4321 --groups $1 chmod 2775 mnt/d
    is $(stat -c %a mnt/d) $2
  done
  scoutfs umount mnt; wait $!`,
);

adminTest(
  "root of a user namespace has its rights over the files that it maps, and no others",
  `chmod 755 .; up; touch mnt/in mnt/out; chown 100007:100050 mnt/in; chown 100007:50 mnt/out
  unshare -U sleep 200 & box=$!
  eventually '[ $(cat /proc/$box/comm) = sleep ]'
  for map in uid_map gid_map; do echo '0 100000 1000' >/proc/$box/$map; done
  inside() { nsenter -t $box -U "$@"; }
  inside chmod 2775 mnt/in; inside setfacl -m u:9:r mnt/in; is $(stat -c %a mnt/in) 2775
  inside chmod 2775 mnt/out; is $(stat -c %a mnt/out) 775
  fails 1 'not permitted' inside setfattr -n scoutfs.hide.a mnt/in
  down`,
);

adminTest(
  "a mount is spared by the OOM killer, or its log says that it is not",
  `up
  if (echo -1000 >/proc/self/oom_score_adj) 2>/dev/null || [ $(cat /proc/self/oom_score_adj) -lt 0 ]
  then test $(cat /proc/$(server)/oom_score_adj) -lt 0
  else logged 'not protected from .*the OOM killer'; fi
  down`,
);

adminTest(
  "mount -s ignores unknown options, but no wrong value",
  `install_helpers
  fails 32 'is not between' mount -s -t scoutfs -o $OPTIONS,lock_idle_count=1 $DATA mnt
  mount -s -t scoutfs -o soft,$OPTIONS,retry=3,lock_idle_count=77 $DATA mnt
  mount -s -o remount,intr,lock_idle_count=88 mnt
  is $(cat mnt/.scoutfs/mount_options/lock_idle_count) 88
  fails 32 'takes a new mount' mount -s -o remount,archive_root_only mnt; down`,
);

adminTest(
  "every command that writes calls a read-only device so",
  `refused() { fails 1 "$device: is read-only" "$@" || { blockdev --setrw $device; false; }; }
  for device in $DATA $META; do
    blockdev --setro $device
    refused up
    refused scoutfs mkfs -f -A $META $DATA
    refused scoutfs change-format-version -F -V 2 $META $DATA
    if [ $device = $DATA ]; then refused scoutfs prepare-empty-data-device $META $DATA
    else refused up ro; refused scoutfs change-quorum-config -F -Q 0,127.0.0.1,9 $META; fi
    blockdev --setrw $device
  done`,
  { loop: true },
);

adminTest(
  "a device of 8 PiB or more is refused in words, and can be used in part",
  `mkdir huge; mount -t tmpfs huge huge
  for size in 8P 20P; do
    truncate -s $size huge/d
    fails 1 'huge/d: .* less than 8 PiB .* -d 8191T' scoutfs mkfs -f -A $META huge/d
  done
  fails 1 'less than 8 PiB .* -m 8191T' scoutfs mkfs -f -A huge/d $DATA
  fails 1 '8 PiB' scoutfs mkfs --size 20P huge/a huge/b
  DATA=huge/d; scoutfs mkfs -f -A -d 8191T $META $DATA
  SCOUTFS_LOOP=0 up; echo text >mnt/f
  fails 1 'less than 8 PiB' scoutfs resize-devices -d 9P mnt
  down; scoutfs fsck -n $META $DATA`,
);

adminTest(
  "df is below the documented alert when metadata runs out, and not long before",
  `used() { sync mnt; scoutfs df mnt | awk '$1 == "MetaData" { print $6 }'; }
  fill() { python3 -c '
import os, sys
for i in range(int(sys.argv[1])):
    os.mkdir(name := f"mnt/{sys.argv[1]}.{i}"); os.setxattr(name, "user.a", bytes(30000))' $1; }
  up; is $(stat -f -c %c mnt) 262144; fill 2000; test $(used) -lt 85
  fails 1 'No space' fill 99999; test $(used) -gt 90
  test $(stat -f -c %d mnt) -lt 104858 # What fits into a tenth of the device.
  is $(($(stat -f -c '%c - %d' mnt))) $(find mnt | wc -l); down`,
  { metaBytes: 512 << 20 },
);

adminTest(
  "scoutfs umount fails when the process dies between its fsync and the last commit",
  `own_system
  # Found before umount(8) itself: it runs after the command's fsync.
  printf '#!/bin/sh\necho late >$MNT/f; kill -9 $victim; exec /bin/umount "$@"\n' >dying
  for loop in 0 1; do
    SCOUTFS_LOOP=$loop up; echo kept >mnt/f; scoutfs umount mnt
    SCOUTFS_LOOP=$loop up; is $(cat mnt/f) kept; export victim=$(server)
    install dying /sbin/umount
    fails 1 'unmounted, but the last changes may be lost: process' scoutfs umount mnt
    rm /sbin/umount; fails 1 '' grep " $MNT " /proc/mounts
  done`,
);

adminTest(
  "fenced --kill succeeds only with proof of death, and kills no other process",
  `up; pid=$(server); record=$(grep -l startTime state/*/*.json); rid=$(basename $record .json)
  fails 1 'is not fenced' scoutfs fenced --kill 0123456789abcdef
  fails 64 'no rid' scoutfs fenced --kill ../x
  cp $record saved; sed -i 's/pid:/other:/' $record
  fails 1 'is not fenced' scoutfs fenced --kill $rid; touch mnt/alive
  # As a mount that is still joining, and hangs.
  cp saved $record; rm run/mounts/*; kill -STOP $pid
  scoutfs fenced --kill $rid; ended $pid; umount -l mnt
  sleep 200 & sed -i "s/:$pid,/:$!,/" $record
  scoutfs fenced --kill $rid; fails 1 '' ended $!`,
);
