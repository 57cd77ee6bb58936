/** Mounts that are moved, bound elsewhere, covered, or detached while they are used. */

import { adminTest } from "../helpers/admin.ts";

adminTest(
  "a mount that was moved is found, and SIGTERM unmounts it and nothing else",
  `up; pid=$(server); mkdir 'new place' bound mnt/part
  mount --move mnt 'new place'; mount -t tmpfs other mnt; mount --bind 'new place/part' bound
  has "$(scoutfs stats 'new place')" '/new place  f.*requests'
  has "$(scoutfs stats --json)" '"mountpoint":"[^"]*/new place"'
  fails 1 'no ScoutFS volume is mounted there' scoutfs stats mnt
  fails 1 "in use: mounted at .*/new place by process $pid; for a second node .* loop devices" up
  scoutfs fsck --online 'new place'
  eventually 'logged "moved to"'
  is "$(cat run/fs/scoutfs/*/mount_options/quorum_slot_nr)" 0
  mount -t tmpfs cover bound
  kill $pid; eventually 'logged "another mount covers .*/bound; it goes on"'
  # The mount keeps trying, and may have ended before the second signal.
  umount bound; kill $pid || ended $pid; eventually "ended $pid"
  is "$(grep " $PWD/" /proc/mounts | cut -d' ' -f1)" other`,
);

adminTest(
  "after umount -l the next mount says who uses and who serves the old one",
  `for use in 'exec sleep 600 <mnt/sleep' 'cd mnt; exec sleep 600' 'exec mnt/sleep 600'; do
    up; cp /bin/sleep mnt
    sh -c "$use" & user=$!
    eventually "grep -qx sleep /proc/$user/comm"
    umount -l mnt
    fails 1 "unmounted here, still used by process $user .sleep.; served by process $(server)" up
    kill $(server); eventually "logged 'it goes on, still used by process $user'"
    kill $user; released
  done`,
);

for (const end of ["umount -l mnt", "kill $pid"]) {
  adminTest(
    `${end} ends the waits for offline data, and then the mount`,
    `up; pid=$(server); offline mnt/a; offline mnt/b
    fails 1 'Input/output error' cat mnt/a & reader=$!
    fails 1 'Input/output error' dd if=/dev/zero of=mnt/b count=1 conv=notrunc & writer=$!
    eventually '[ $(waiters) = 2 ]'
    ${end}
    eventually "ended $pid"; wait $reader; wait $writer
    scoutfs fsck -n $META $DATA`,
  );
}

adminTest(
  "waits for offline data go on in a mount that lives in another namespace",
  `up; offline mnt/a; head -c 8192 /dev/zero >archived
  version=$(scoutfs stat -s data_version mnt/a)
  unshare -m cmp mnt/a archived & reader=$!
  eventually '[ $(waiters) = 1 ]'
  scoutfs umount mnt; sleep 1.2
  nsenter -t $reader -m scoutfs stage -V $version $PWD/archived $MNT/a
  wait $reader; released`,
);

adminTest(
  "a mount is in its starter's process group, as automounters need, only until it is usable",
  `group() { cut -d' ' -f5 /proc/$1/stat; }
  # Without a slot it waits for a server.
  scoutfs mount -o metadev_path=$META $DATA mnt & starter=$!
  eventually 'logged "no server yet"'
  is $(group $(child_of $starter)) $(group $$)
  kill $starter; eventually "flock -n $META true && flock -n $DATA true"
  up; is $(group $(server)) $(server); down`,
);
