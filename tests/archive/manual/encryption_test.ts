/** The life of a target's keys, by the manual. */

import { procedureTest, shown } from "./procedure.ts";
import { unpackingLoop } from "./unpacking.ts";

procedureTest(
  "the examples of encryption",
  `
  seq 100000 >report
  ${shown("encryption#set-it-up")}
  is "$(grep -rl report /srv/vault || true)" ""
  mkdir unpacked
  (cd unpacked; ${unpackingLoop("compressed and encrypted", "/srv/vault", "../safe.key")})
  cmp report unpacked/report
  ${shown("encryption#if-the-agents-key-is-lost", {}, {}, { exit: 1 })}
  cmp report $MNT/report
  ${shown("encryption#add-or-change-a-key")}
  cd $top
  ${shown("encryption#retire-a-key-or-convert-a-target")}
  sed -i '/^.target.vault]/,/^$/d' $TOML; rm /etc/scoutfs/archive.key $MNT/report
  archive restore $MNT/report; archive stage $MNT/report; cmp report $MNT/report
  down
`,
);
