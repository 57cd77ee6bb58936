/** Changes of targets, and what verifying finds and repairs. */

import { settingsOf } from "../examples.ts";
import { procedureTest, shown } from "../procedure.ts";

procedureTest(
  "repairs: a target is added, lost, rots and goes back, and so does a file",
  String.raw`
  targets main; archive init; project; archive run --once
  sed -i '/^.target/,$d' $TOML; echo '${
    settingsOf("changing-the-configuration#add-a-target")
  }' >>$TOML
  ${shown("changing-the-configuration#changing-rules-and-targets")}
  ${shown("changing-the-configuration#add-a-target")}
  ${shown("changing-the-configuration#apply-changed-rules")}
  rm -r /srv/new; mkdir /srv/new
  ${shown("changing-the-configuration#replace-a-lost-target")}
  archive run --once; pack_of_report new

  ${shown("verifying#rehearse-a-restore")}
  spoil $(pack_of_report archive) 50000
  ${shown("verifying#when-a-rehearsal-fails", { exit: 1 })}
  ${shown("verifying#check-and-repair-copies/2")}
  archive rehearse main
  ${shown("verifying#what-the-agent-verifies")}

  cp -a /srv/new backup; fill $MNT/draft/report 1M; archive run --once; rm -r /srv/new; mv backup /srv/new
  fails 2 critical archive status
  ${shown("recovery#a-target-has-gone-back")}
  archive status >status

  down; spoil $DATA $(grep -obazP '(?<=\n)99999\n100000\n$' $DATA | cut -d: -f1 | head -1); up
  fails 1 differ cmp report $MNT/project/report
  ${shown("verifying#data-that-has-rotted-on-the-volume", { exit: 1 })}
  ${shown("verifying#repair-a-damaged-file")}
  cmp report $MNT/project/report

  echo more >>$MNT/project/results.csv
  ${shown("restoring-files#if-a-file-is-in-the-way", { exit: 1 })}
  cd $MNT
  ${shown("restoring-files#deletions-and-renames")}
  cd $top; test -s $MNT/final/report; rm -r /var/spool/scoutfs/*.index
  ${shown("indexes#the-index-of-the-catalog")}

  lose_volume; targets nas; archive init --format 1
  ${shown("../filesystem/upgrading#the-archives-format")}
  down
`,
);
