/** The examples of docs/archive/archiving.md, in order, with other places for the mount and the archive. */

import assert from "node:assert/strict";
import { adminTest } from "../helpers/admin.ts";

const page = Deno.readTextFileSync(new URL("../../docs/archive/archiving.md", import.meta.url));
const [setUp, cycle, undelete, recover, unpack, join, ...rest] = [
  ...page.matchAll(/```sh\n([^]*?)```/g),
]
  .map(([, script]) =>
    script.replaceAll("/mnt/vol", "$MNT").replaceAll("/srv/archive", "$TOP/archive")
      .replace("--mount", "--spool $TOP/spool --mount")
      .replace(/^scoutfs archive \w+/gm, "$& -c $TOP/archive.toml")
  );
assert.equal(rest.length, 3);

adminTest(
  "the examples of the archive's manual",
  `
  TOP=$PWD; cp --sparse=always $META new-meta; cp --sparse=always $DATA new-data
  staged() { scoutfs archive stage -c archive.toml "$1"; cmp report "$1"; }
  up; mkdir mnt/project out; seq 100000 | tee report >mnt/project/report
  ${setUp}
  ${cycle}
  cmp report mnt/project/report
  ${undelete}
  staged mnt/project/report; staged mnt/then/project/report
  down; mv new-meta $META; mv new-data $DATA; up
  ${recover}
  staged mnt/project/report
  pack=$(grep -l '^99999$' archive/packs/*/*.tar | tail -1); repaired=\${pack%.tar}.1.tar
  cp $pack $repaired; echo spoilt | dd of=$pack bs=1 seek=50000 conv=notrunc
  (cd out; ${unpack}${join})
  mv $repaired $pack
  cmp report out/project/report
  ${rest.join("")}
  down; scoutfs fsck -n $META $DATA
`,
);
