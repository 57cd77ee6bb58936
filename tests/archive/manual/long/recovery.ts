/** A volume that has gone back, that fsck has repaired, and that is lost with its configuration. */

import { procedureTest, shown, wipeInode } from "../procedure.ts";

/** Which files share the wiped block depends on when the mount has committed. */
const varies = /\d[\d.]*( .?B)?/g;
/** A file at the block's edge may have lost only its stamp. A running agent would copy it again. */
const COPY_AGAIN = "archive run --once";

procedureTest(
  "recovery: from snapshots, after fsck, and without the configuration",
  String.raw`
  snapshot() { down; cp --sparse=always $META snapshot-meta; cp --sparse=always $DATA snapshot-data; up; }
  go_back() { down; cp --sparse=always snapshot-meta $META; cp --sparse=always snapshot-data $DATA; up; }
  # On a new volume whose free blocks are discarded, fsck finds no older copy of a block.
  OPTIONS+=,noatime,trim_metadata; lose_volume; targets main; archive init; mkdir $MNT/mail
  for i in $(seq 400); do echo $i >$MNT/mail/$i; done; archive run --once
  ino=$(stat -c %i $MNT/mail/200); fstrim $MNT; down
  ${wipeInode("$ino")}
  fails 1 . scoutfs fsck -y $META $DATA; up; test ! -e $MNT/mail/200
  # A file at the block's edge can keep its name without its contents, and is then in the way.
  archive restore --dropped --dry-run >listed 2>&1 || rm $(grep -oP '^error: \K\S+(?=: exists)' listed)
  ${shown("recovery#after-fsck", { exit: 1, varies }, { varies }, { varies, before: COPY_AGAIN })}
  archive stage -r $MNT/mail; is "$(cat $MNT/mail/*)" "$(seq 400 | sort)"
  rm -r $MNT/mail

  project; archive run --once
  snapshot; fill $MNT/home/alice/thesis 1M; fill $MNT/project/due/plan 1M; archive run --once; go_back
  ${shown("recovery#the-volume-has-gone-back/1")}
  test -s $MNT/home/alice/thesis; archive run --once
  snapshot; seq 1000 | tee later >$MNT/project/report; archive copy $MNT/project/report; go_back
  ${shown("recovery#the-volume-has-gone-back/2")}
  archive stage $MNT/later/project/report; cmp later $MNT/later/project/report; rm -r $MNT/later

  rm $TOML; lose_volume
  ${shown("recovery#if-the-configuration-is-lost-too")}
  ${shown("recovery#write-it-by-hand")}
  ${shown("recovery#restoring-a-large-volume")}
  find $MNT/{home,project} -printf '%p %m %s\n' | sort >tree; lose_volume
  ${shown("recovery#divide-the-work-between-nodes")}
  find $MNT/{home,project} -printf '%p %m %s\n' | sort | diff tree -
  archive stage $MNT/project/report; cmp later $MNT/project/report; down
`,
);
