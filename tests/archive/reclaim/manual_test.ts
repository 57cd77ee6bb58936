/** The examples of reclaiming and draining on a real mount, with times of a millisecond. */

import assert from "node:assert/strict";
import { adminTest } from "../../helpers/admin.ts";
import { examplesOf } from "../pages.ts";

const [reclaim, , , copy, drain, ...rest] = ["reclaiming", "changing-the-configuration"]
  .flatMap(examplesOf)
  .map((script) => script.replace(/^scoutfs archive \w+/gm, "$& -c archive.toml"));
assert.equal(rest.length, 0);

adminTest(
  "the examples of reclaiming and draining",
  `
  configure() {
    cat >archive.toml <<END
mount = "$MNT"
spool = "$PWD/spool"
settle = "0"
catalog = { keep = "1ms", targets = ["$1"] }
reclaim = { grace = "1ms" }
target = { old = { directory = "$PWD/old" }, new = { directory = "$PWD/new" } }
rule = { copies = ["$1"] }
END
  }
  archive() { scoutfs archive "$@" -c archive.toml; }
  bytes() { cat /dev/null $(find $1 -name '*.tar') | wc -c; }
  up; configure old; archive init
  seq 50000 | tee kept >mnt/kept; head -c 3M /dev/urandom >mnt/dead
  archive run --once; archive release mnt/kept; rm mnt/dead; archive run --once
  (${reclaim}) | tee said-first
  grep 'will repack 1 pack' said-first; grep 'will merge' said-first
  test $(bytes old) -gt 3000000
  archive reclaim --json | grep '"kind":"done".*"remove":\\[{"pack"'
  test $(bytes old) -lt 400000

  (${copy}) | grep 'copied 1 pack'
  test $(bytes old) = $(bytes new)
  configure new
  (${drain}) | grep 'old can be taken out'
  test $(bytes old) = 0
  archive status | tee status; grep 'copies *1 pack.*last read' status
  rm -r old mnt/kept
  archive restore mnt/kept; archive stage mnt/kept; cmp kept mnt/kept
  down; scoutfs fsck -n $META $DATA
`,
);
