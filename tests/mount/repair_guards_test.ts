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
  fails 1 "fsck on $HOSTNAME has not finished repairing this volume.*run it again" up
  fails 8 "fsck on $HOSTNAME is repairing.*--force" elsewhere scoutfs fsck -p $META $DATA
  scoutfs fsck --undo-apply undo $META $DATA; fails 1 '' scoutfs fsck -p $META $DATA
  up; is "$(cat mnt/f)" text; down`,
);

/** `mark HOST` leaves what a killed fsck on that host would. */
const MARK = String.raw`
  mark() { "$DENO" eval "import { openDevice } from '$CHECKOUT/fs/sys/device.ts';
    import { setRepairMark } from '$CHECKOUT/fs/volume/repair_mark.ts';
    setRepairMark(openDevice('$META', {}), openDevice('$DATA', { write: true }), '$1');"
    fails 1 "fsck on $1 " up
  }`;

adminTest(
  "each way past the mark that the messages name works, and no other",
  String.raw`${MARK}
  mark $HOSTNAME; fails 4 "mounts are refused.*fsck on $HOSTNAME" scoutfs fsck -n $META $DATA
  scoutfs fsck -p $META $DATA; scoutfs fsck -n $META $DATA
  mark other; fails 1 'fsck on other .*fsck -p --force' up assume_fenced
  scoutfs fsck -p --force $META $DATA; up; down
  mark $HOSTNAME; fails 1 'slot' up assume_fenced,quorum_slot_nr=9; fails 1 assume_fenced up
  up assume_fenced; logged 'unfinished repair'; down; up; down
  # A new volume is not bound by the mark of the one before it.
  mark other; scoutfs mkfs -f -A -Q 0,127.0.0.1,1 $META $DATA
  scoutfs fsck -n $META $DATA; scoutfs fsck -p $META $DATA`,
);

adminTest(
  "the mark outlasts a run that leaves problems, and the files can still be salvaged",
  String.raw`${MARK}
  up; echo text >mnt/f; touch mnt/bad; ino=$(stat -c %i mnt/bad); down
  "$DENO" eval "import { openDevice } from '$CHECKOUT/fs/sys/device.ts';
    import { Surgeon } from '$CHECKOUT/tests/helpers/damage/repair_support.ts';
    new Surgeon(openDevice('$META', { write: true })).editInode($ino, (i) => i.flags = 0x4000);"
  mark other
  fails 4 'mounts are refused.*assume_fenced' scoutfs fsck -p --force $META $DATA
  fails 4 'mounts are refused.*assume_fenced' scoutfs fsck -p $META $DATA
  fails 1 "fsck on $HOSTNAME .*assume_fenced" up
  up ro,assume_fenced; is "$(cat mnt/f)" text; down`,
);

adminTest(
  "a repair whose write fails leaves the mark",
  String.raw`
  up; echo text >mnt/f; sync mnt/f
  pid=$(server); kill -9 $pid; eventually "ended $pid"; umount -l mnt
  cut_short() (trap '' XFSZ; ulimit -f 128; scoutfs fsck -p $META $DATA)
  fails 9 'mounts are refused.*assume_fenced' cut_short
  fails 1 "fsck on $HOSTNAME " up
  fails 1 '' scoutfs fsck -p $META $DATA; up; is "$(cat mnt/f)" text; down`,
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
