/** Reclaiming and draining by the manual, with times of a millisecond. */

import { procedureTest, shown } from "./procedure.ts";

procedureTest(
  "the examples of reclaiming and draining",
  `
  use() {
    targets old new
    setting "catalog = { keep = '1ms', targets = ['$1'] }" "rule = { copies = ['$1'] }" "reclaim.grace = '$2'"
  }
  bytes() { cat /dev/null $(find /srv/$1 -name '*.tar') | wc -c; }
  use old 7d; archive init
  seq 50000 | tee kept >$MNT/kept; fill $MNT/dead 3M; archive run --once
  fill $MNT/alone 1M; archive run --once
  archive release $MNT/kept; rm $MNT/{dead,alone}; archive run --once
  ${shown("reclaiming#reclaim-by-hand/1")}
  test $(bytes old) -gt 4000000; use old 1ms
  archive reclaim --dry-run --json | grep '"remove":\\[{"pack"'
  ${shown("reclaiming#reclaim-by-hand/2")}
  test $(bytes old) -lt 400000

  ${shown("changing-the-configuration#empty-a-target/1")}
  test $(bytes old) = $(bytes new); use new 1ms
  ${shown("changing-the-configuration#empty-a-target/2")}
  test $(bytes old) = 0
  archive status | tee status; grep 'copies *1 pack.*last read' status
  targets new; rm -r /srv/old $MNT/kept
  archive restore $MNT/kept; archive stage $MNT/kept; cmp kept $MNT/kept
  down; scoutfs fsck -n $META $DATA
`,
);
