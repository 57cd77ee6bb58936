/** From setting an archive up to the loss of its volume, by the manual. */

import { procedureTest, shown } from "./procedure.ts";

procedureTest(
  "an archive is set up, gives files and its volume back, and is read by tar",
  `
  staged() { archive stage "$1"; cmp report "$1"; }
  project; fill $MNT/film/2025/harbour.mov 20M; fill $MNT/scans/map.tif 3M; fill $MNT/scans/plan.tif 1M
  ${shown("setting-up#create-the-archive")}
  ${shown("setting-up#try-it")}
  ${shown("copying-and-releasing#do-it-by-hand", {}, { exit: 1 })}
  yes $MNT/scans/map.tif | cmp -n 3M - $MNT/scans/map.tif
  ${shown("restoring-files#undelete-a-file")}
  ${shown("restoring-files#get-an-earlier-version-or-a-whole-tree")}
  staged $MNT/project/report; staged $MNT/then/project/report
  lose_volume
  ${shown("recovery#the-volume-is-lost", {}, {}, {}, {}, { until: "^ok" })}
  stop_agent
  ${shown("daily-work#where-the-bytes-are/1", { before: "archive release -r $MNT/project" })}
  pack=$(pack_of_report archive | tail -1); repaired=\${pack%.tar}.1.tar
  cp $pack $repaired; spoil $pack 50000
  mkdir out; cd out
  ${shown("leaving#unpack-the-packs")}
  ${shown("leaving#join-the-pieces-of-large-files")}
  cd $top; mv $repaired $pack; cmp report out/project/report
  ${shown("verifying#check-and-repair-copies/1")}
  down; scoutfs fsck -n $META $DATA
`,
);
