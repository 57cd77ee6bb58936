/** What a service manager needs of a mount: to start it after a crash, and to stop it while it is used. */

import { adminTest } from "../helpers/admin.ts";

for (const loop of [true, false]) {
  adminTest(
    `a mount replaces a dead one that is still held (block devices: ${loop})`,
    `up; exec 3>mnt/f; echo kept >&3; sync mnt/f
    pid=$(server); kill -9 $pid; eventually "ended $pid"
    up 3>&-
    is "$(grep " $MNT " /proc/mounts | cut -d' ' -f3)" fuseblk.scoutfs
    fails 1 'not connected' bash -c 'echo late >&3'
    is "$(cat mnt/f)" kept
    exec 3>&-
    # Nobody else gets the data device that the dead mount has let go.
    [ ! -b $DATA ] || eventually '! python3 -c "import os; os.open(\\"$DATA\\", os.O_EXCL)" 2>/dev/null'
    down`,
    { loop },
  );
}

adminTest(
  "SIGTERM commits a busy mount, which unmounts when its user has left",
  `up commit=3600; pid=$(server); exec 3>mnt/f; echo first >&3
  kill $pid; eventually 'logged "so far are committed" && logged "is busy"'
  kill -9 $pid; eventually "ended $pid"; exec 3>&-
  up; pid=$(server); is "$(cat mnt/f)" first
  exec 3<mnt/f; kill $pid; eventually '[ $(grep -c "is busy" run/mount.log) = 2 ]'
  exec 3<&-; eventually "ended $pid"; logged ': unmounted$'`,
);

adminTest(
  "after SCOUTFS_STOP_SECONDS users get errors, and what they were told is written is kept",
  `SCOUTFS_STOP_SECONDS=soon fails 64 'no number of seconds' up
  SCOUTFS_STOP_SECONDS=1 up commit=3600; pid=$(server)
  (exec 3>mnt/f; i=0; while echo $((++i)) >&3; do echo $i >>answered; done) & writer=$!
  eventually '[ -s answered ]'; kill $pid; wait $writer; eventually "ended $pid"
  logged ': unmounted$'
  up; cmp -n $(stat -c %s answered) answered mnt/f; down`,
);
