/**
 * The `sh` examples of the manual, run as they stand. Pages with more than a few have tests of their
 * own, and those of the archive are in tests/archive/manual.
 */

import assert from "node:assert/strict";
import { adminTest } from "../helpers/admin.ts";
import { freePort } from "../helpers/ports.ts";
import { filesBelow, root } from "../house/imports.ts";

const examplesOf = (page: string): string[] =>
  [...Deno.readTextFileSync(root + page).matchAll(/```sh\n([^]*?)```/g)].map(([, text]) => text);

/** These have test files of their own. */
const tested = new Set([
  "docs/developers/offline-data.md",
  "docs/filesystem/fencing.md",
  "docs/one-host.md",
  "docs/tutorial.md",
]);

function script(page: string, first = 0): string {
  tested.add(page);
  return examplesOf(page).slice(first).join("").replaceAll("/mnt/vol", "$MNT")
    .replaceAll(/\b(META|DATA)\b/g, "$$$1");
}

adminTest(
  "the examples of making, mounting and growing, and of the README",
  `
  mkdir own; cd own; MNT=$PWD/mnt DATA=data.img OPTIONS=metadev_path=meta.img,quorum_slot_nr=0
  ${script("docs/filesystem/mounting.md")}
  released; up; is $(cat mnt/file) hello
  ${script("docs/filesystem/sizing.md")}
  is $(scoutfs statfs -s total_data_blocks mnt) $((2 ** 31 / 4096))
  down; export TMPDIR=$PWD; cd '${root}'
  # The first two are the quick start and the tests.
  ${script("README.md", 2).replace("npx --yes deno@2.9.11", Deno.execPath())}
  released
`,
);

adminTest(
  "the examples of tags, quotas and troubleshooting",
  `
  up; chmod 777 mnt; top=$PWD
  { ${script("docs/filesystem/tags-and-quotas.md")} } >$top/printed
  grep -qx $(stat -c %i report) $top/printed; grep -q '15\\.0\\.1000 = 1, 1' $top/printed
  touch $(seq 499); setfattr -n scoutfs.totl.files.15.0.1000 -v 1 $(seq 499); sync .
  eventually '! setpriv --reuid 1000 touch more$RANDOM 2>$top/refusal'; grep -q quota $top/refusal
  cd $top
  ${script("docs/filesystem/troubleshooting.md")}
  logged "log_requests is now 10000"; down
`,
);

adminTest(
  "the examples of checking, dumping and mounting a snapshot",
  `
  up; echo kept >mnt/file; sync mnt/file
  COPY_META=copy.meta COPY_DATA=copy.data; cp --sparse=always $META copy.meta; cp --sparse=always $DATA copy.data
  down
  ${script("docs/filesystem/fsck.md")}
  scoutfs fsck -n copy-meta.img copy-data.img
  ${script("docs/filesystem/cluster.md").replaceAll("COPY_", "$$COPY_")}
  scoutfs mount -o metadev_path=copy.meta,quorum_slot_nr=0 copy.data mnt; is $(cat mnt/file) kept; down
`,
);

adminTest(
  "the examples of upgrading, keys and file locks",
  `
  scoutfs mkfs -A -f -V 1 -Q 0,127.0.0.1,${freePort()} $META $DATA
  ${script("docs/filesystem/upgrading.md")}
  ${script("docs/filesystem/security.md").replaceAll("/etc/scoutfs", "$PWD/etc")}
  is $(cat $SCOUTFS_RUNTIME_DIR/fs/scoutfs/*/format_version) 2; logged "cluster key"
  { ${script("docs/filesystem/file-locks.md")} } | grep -w 1
  down
`,
);

Deno.test("every page with examples has a test", () => {
  const pages = filesBelow("docs", ".md").filter((page) => !/^docs\/(spec|archive)\//.test(page));
  assert.deepEqual(pages.filter((page) => !tested.has(page) && examplesOf(page).length > 0), []);
});
