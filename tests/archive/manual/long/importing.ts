/** A directory, tar files and streams are imported. s3.ts has the bucket. */

import { procedureTest, shown } from "../procedure.ts";

procedureTest(
  "importing: a directory until it can go, and tar files",
  String.raw`
  ssh() { "$2" "$3" "$4" "$5" "$6"; }
  for i in $(seq 40); do fill /srv/old/projects/$((i % 4))/$i 100K; done
  for year in 2018 2019 2020; do fill source/$year/scan.tif 1M; tar -cf /srv/old/$year.tar -C source $year; done
  gzip /srv/old/2018.tar; fill source/2017/scan.tif 1M; bsdtar -acf /srv/old/scans.zip -C source 2017
  fill /srv/data/readings 1M; targets main; archive init
  ${shown("importing#import-a-directory")}
  ${shown("importing#know-when-the-source-can-go/1")}
  archive copy -r $MNT/projects; echo more >>/srv/old/projects/1/1
  ${shown("importing#repeat-an-import")}
  archive copy -r $MNT/projects; archive import /srv/old/projects $MNT/projects; archive run --once
  ${shown("importing#know-when-the-source-can-go/2")}
  ${shown("importing#know-when-the-source-can-go/3")}
  mv /srv/old/projects gone; archive stage -r $MNT/projects; diff -r gone $MNT/projects
  mv gone /srv/old/projects; rm -r $MNT/projects; (cd /srv/old/projects; sha256sum */*) >SHA256SUMS
  ${shown("importing#check-files-against-lists")}
  ${shown("importing#import-tar-files")}
  ${shown("importing#import-compressed-files-and-streams")}
  archive stage -r $MNT/{projects,scans}
  diff -r /srv/old/projects $MNT/projects; diff -r source $MNT/scans; diff -r /srv/data $MNT/data
  down
`,
);
