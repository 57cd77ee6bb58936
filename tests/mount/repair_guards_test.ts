/** What protects a volume during a repair: the mark that keeps others out, and the undo file. */

import { adminTest } from "../helpers/admin.ts";

adminTest(
  "a repair and an undo keep mounts out until they have ended",
  String.raw`
  up; echo text >mnt/f; sync mnt/f
  pid=$(server); kill -9 $pid; eventually "ended $pid"; umount -l mnt
  elsewhere() { unshare --uts bash -c 'echo other >/proc/sys/kernel/hostname; "$@"' - "$@"; }
  # Only the mark is written to the data device, and only if there is something to repair.
  touch -d @1 $DATA; fails 1 '' scoutfs fsck -p --undo undo $META $DATA
  test "$(stat -c %Y $DATA)" != 1
  touch -d @1 $DATA; scoutfs fsck -p $META $DATA; is "$(stat -c %Y $DATA)" 1
  # The undo fails at its first write to a tree, which lies beyond the limit.
  cut_short() (trap '' XFSZ; ulimit -f 128; scoutfs fsck --force --undo-apply undo $META $DATA)
  fails 8 'too large' cut_short
  fails 1 "fsck on $HOSTNAME is repairing this volume.*run it again" up
  fails 8 "fsck on $HOSTNAME is repairing.*--force" elsewhere scoutfs fsck -p $META $DATA
  scoutfs fsck --undo-apply undo $META $DATA; fails 1 '' scoutfs fsck -p $META $DATA
  up; is "$(cat mnt/f)" text; down
  # Each other way out that the messages name removes the mark too.
  mark() { "$DENO" eval "import { openDevice } from '$CHECKOUT/fs/sys/device.ts';
    import { setRepairMark } from '$CHECKOUT/fs/volume/repair_mark.ts';
    setRepairMark(openDevice('$META', {}), openDevice('$DATA', { write: true }), '$1');"
    fails 1 "fsck on $1 is repairing" up
  }
  mark $HOSTNAME; scoutfs fsck -p $META $DATA; up; down
  mark other; scoutfs fsck -p --force $META $DATA; up; down
  mark other; up assume_fenced; down; up; down`,
);

adminTest(
  "fsck -y saves an undo file unasked, or writes nothing",
  String.raw`
  up; echo text >mnt/f; sync mnt/f
  pid=$(server); kill -9 $pid; eventually "ended $pid"; umount -l mnt
  cp --sparse=always $META before; touch state/undo
  fails 8 'state/undo.*--undo FILE.*--no-undo' scoutfs fsck -y $META $DATA; cmp $META before
  rm state/undo; fails 1 "--undo-apply $PWD/state/undo/" scoutfs fsck -y $META $DATA
  scoutfs fsck -y $META $DATA; is "$(stat -c %a state/undo/*)" 600
  scoutfs fsck --undo-apply state/undo/* $META $DATA; cmp $META before
  rm -r state/undo; fails 1 '' scoutfs fsck -y --no-undo $META $DATA; test ! -e state/undo`,
);
