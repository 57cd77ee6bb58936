/** The examples of the archive's main pages, with other places for the mount and the archive. */

import assert from "node:assert/strict";
import { adminTest } from "../helpers/admin.ts";
import { examplesOf } from "./pages.ts";

const examples = (page: string): string[] =>
  examplesOf(page).map((script) =>
    script.replaceAll("/mnt/vol", "$MNT").replaceAll("/srv/archive", "$TOP/archive")
      .replace("--mount", "--spool $TOP/spool --mount")
      .replace(/^scoutfs archive \w+/gm, "$& -c $TOP/archive.toml")
  );
const all = (page: string): string => examples(page).join("");

const [init, rescan, ...ofDraining] = examples("changing-the-configuration");
assert.equal(ofDraining.length, 2, "reclaim/manual_test.ts runs these");

adminTest(
  "the examples of the archive's manual",
  `
  TOP=$PWD; cp --sparse=always $META new-meta; cp --sparse=always $DATA new-data
  staged() { scoutfs archive stage -c archive.toml "$1"; cmp report "$1"; }
  up; mkdir mnt/project out; seq 100000 | tee report >mnt/project/report
  ${all("setting-up")}
  ${all("copying-and-releasing")}
  cmp report mnt/project/report
  ${all("restoring-files")}
  staged mnt/project/report; staged mnt/then/project/report
  down; mv new-meta $META; mv new-data $DATA; up
  ${all("restoring-a-volume")}
  staged mnt/project/report
  pack=$(grep -l '^99999$' archive/packs/*/*.tar | tail -1); repaired=\${pack%.tar}.1.tar
  cp $pack $repaired; echo spoilt | dd of=$pack bs=1 seek=50000 conv=notrunc
  (cd out; ${all("reading-without-scoutfs")})
  mv $repaired $pack
  cmp report out/project/report
  ${all("verifying")}${init}${rescan}${all("monitoring")}
  down; scoutfs fsck -n $META $DATA
`,
);
