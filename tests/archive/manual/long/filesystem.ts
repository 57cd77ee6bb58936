/** The examples with output on the filesystem's pages. */

import { procedureTest, shown, wipeInode } from "../procedure.ts";

const varies = /\d[\d.]*( ?.?i?B)?/g;
/** Which tree has the block depends on whether the mount has merged its log. */
const BLOCK = /(?<=^error: ).*block \d+/g;

procedureTest(
  "filesystem: watching, trimming, upgrading, a reader who waits, and damage",
  String.raw`
  OPTIONS+=,noatime,trim_metadata; lose_volume
  ${shown("../filesystem/installing#install-one")}
  targets nas; archive init --format 1
  ${shown("../filesystem/upgrading#the-archives-format")}
  film=$MNT/film/2025/harbour.mov; fill $film 1M; archive release --wait $film
  as_user cat $film >seen & reader=$!
  ${shown("../filesystem/troubleshooting#a-reader-waits", { until: "alice" })}
  ${shown("../filesystem/monitoring#what-a-mount-is-doing", { varies })}
  start_agent; wait $reader; cmp seen $film; stop_agent

  mkdir $MNT/mail; for i in $(seq 400); do echo $i >$MNT/mail/$i; done; archive run --once
  ino=$(stat -c %i $MNT/mail/200)
  ${shown("../filesystem/devices#giving-free-space-back", { varies })}
  down; ${wipeInode("$ino")}
  up; fails 1 Input/output cat $MNT/mail/200
  ${shown("../filesystem/monitoring#damage", { until: "affects", varies: /\w*\d\w*/g })}
  down
  ${shown("../filesystem/fsck#checking-and-repairing-a-volume/2", { varies: BLOCK })}
`,
  { exchange: { "meta.img data.img": "$META $DATA" } },
);
