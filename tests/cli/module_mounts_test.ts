/**
 * `status` and `stats` on a mount of the kernel module. A mount of ours plays it: its control files
 * and its line in the table of mounts are rewritten as interfaces §3.3 and §4 have them.
 */

import { adminTest } from "../helpers/admin.ts";

adminTest(
  "status and stats know a mount of the kernel module",
  String.raw`
  up; ours=$(echo $SCOUTFS_RUNTIME_DIR/fs/scoutfs/*); rid=$(<$ours/rid)
  mount -t tmpfs sysfs /sys/fs; dir=/sys/fs/scoutfs/$(basename $ours)
  mkdir -p $dir/{mount_options,counters,fence} /sys/fs/scoutfs/f.000000.r.ending bound empty
  cp -r $ours/{fsid,rid,quorum} $dir; echo 250:7 >$dir/data_device_maj_min
  printf %s $META >$dir/mount_options/metadev_path; echo 12 >$dir/counters/btree_lookup
  { echo "90 1 250:7 /d $PWD/bound rw - scoutfs $DATA rw,acl"
    echo "91 1 250:7 / $MNT rw - scoutfs $DATA rw,acl"; } >table
  there() {
    SCOUTFS_RUNTIME_DIR=$PWD/empty sh -c 'mount --bind table /proc/$$/mountinfo; exec scoutfs "$@"' - "$@"
  }
  has "$(there status)" "^$MNT  fsid .*leader .* $rid +mounted .this mount.*ok: all is well"
  has "$(there status --json bound/)" '"mountpoint":"'$MNT'".*"health":"ok"'
  fails 3 'no ScoutFS volume is mounted there' there status empty
  has "$(there stats $MNT)" "^$MNT  f.*runs the server.  btree_lookup  12$"
  has "$(there stats --json)" '"data":"'$DATA'".*"pid":null,"leads":true,"btree_lookup":12}$'
  fails 1 'of the kernel module' there top $MNT
  down`,
);
