/** Quotas: the keeper's counting on a model, and refusals on a real mount. */

import assert from "node:assert/strict";
import { mock } from "node:test";
import { setLimits } from "../../../../archive/stored/state/quotas.ts";
import { TreeIndex } from "../../../../archive/stored/tree/tree_index.ts";
import { formatRule, parseRule } from "../../../../cli/terminal/quota.ts";
import { adminTest } from "../../../helpers/admin.ts";
import { Rig } from "../../agent/rig.ts";
import { ask } from "../../service/query/asking.ts";

Deno.test("the keeper has a rule just while a limit is reached, and leaves other rules alone", async () => {
  const rig = await Rig.make(), { disk } = rig, foreign = "  1 15,L,- 0,L,- 7,U,S I 500 C";
  const rules = () => [...disk.quotaRules.values()].map(formatRule).filter((r) => r !== foreign);
  const own = (path: string, size: number) =>
    Object.assign(disk.edit(rig.file(path, size).ino), { uid: 7, gid: 8 }).ino;
  await rig.env().volume.changeQuotaRule("add", parseRule(foreign));
  disk.link(own("a", 6000), disk.at("d/again"));
  await rig.release({ wait: true });
  await setLimits(await rig.archive(), { kind: "user", id: "7" }, { bytes: 10_000, files: 5 });
  await setLimits(await rig.archive(), { kind: "group", id: "8" }, { files: 2 });
  await rig.whileRunning(async (monitor) => {
    await rig.sleep(15_000);
    assert.deepEqual(rules(), []);
    own("b", 4000);
    await rig.sleep(11_000);
    assert.deepEqual(rules(), [
      "255 1095910219,L,- 1,L,- 7,U,S D 10000 -",
      "255 1095910219,L,- 2,L,- 8,G,S I 2 -",
    ]);
    disk.remove(disk.at("b"));
    await rig.sleep(11_000);
    assert.deepEqual([rules(), disk.quotaRules.size, [...monitor.alerts]], [[], 1, []]);
  });
  const shown = async (uid: number) =>
    (await ask(await rig.archive(), { kind: "quota", path: "" }, { uid, gids: [8] })).quotas;
  const group = {
    kind: "group",
    id: "8",
    limits: { files: 2, bytes: null },
    used: null,
    reached: [],
  };
  assert.deepEqual(await shown(9), [group]);
  assert.deepEqual((await shown(7)).map((quota) => quota.used), [{ files: 1, bytes: 6000 }, null]);
});

Deno.test("the totals that quota rules go by outlast the keeper's care for its tallies", async () => {
  const rig = await Rig.make(), { disk } = rig;
  disk.edit(rig.file("a", 6000).ino).uid = 7;
  await setLimits(await rig.archive(), { kind: "user", id: "7" }, { bytes: 1000, files: 5 });
  await rig.once();
  rig.step = (what) => assert.doesNotMatch(what, /^remove .*totl.*1095910219/);
  await rig.once();
});

Deno.test("the keeper gives a tree the project that its top gets after the quota, and reads no other", async () => {
  const rig = await Rig.make(), { disk } = rig;
  const paths = ["r/f", "r/sub/deep/f", "r/nested/f", "free/f", "outside"];
  const files = paths.map((path) => rig.file(path, 1000).ino);
  const parentOf = (ino: number) => disk.get(ino).links[0].parent;
  await setLimits(await rig.archive(), { kind: "project", id: "10" }, { bytes: 2000 });
  await rig.whileRunning(async (monitor) => {
    await rig.sleep(15_000);
    for (const [i, project] of [[0, 10n], [2, 11n], [3, 12n]] as const) {
      disk.edit(parentOf(files[i])).project = project;
    }
    await rig.sleep(11_000);
    assert.deepEqual(files.map((ino) => disk.get(ino).project), [10n, 10n, 0n, 0n, 0n]);
    assert.deepEqual([disk.quotaRules.size, [...monitor.alerts]], [1, []]);
    const listings = mock.method(TreeIndex.prototype, "entriesIn");
    rig.file("r/sub/new", 1);
    await rig.sleep(30_000);
    const count = listings.mock.callCount();
    listings.mock.restore();
    assert.equal(count, 0);
  });
});

adminTest(
  "a project's quota refuses a user who is within her own, and offline bytes count",
  String.raw`
  . '${new URL("../../../cli/archive.sh", import.meta.url).pathname}'
  chmod 755 .; configure nas; archive init
  quota() { scoutfs archive -c $TOML quota "$@"; }
  install -d -o 1234 $MNT/own $MNT/project; scoutfs set-attr-x -p 5 $MNT/project
  as_user cp original $MNT/project/f; archive release --wait $MNT/project/f
  has "$(quota set --user 1234 --bytes 1G --files 3)" 'user 1234 +2.86 MiB +1.00 GiB +1 +3$'
  has "$(quota set --project 5 --bytes 2M)" 'full: no writing'
  refused 'quota exceeded' as_user cp original $MNT/project/g
  as_user cp original $MNT/own/f; archive run --once
  refused 'quota exceeded' as_user touch $MNT/own/g
  archive stage $MNT/project/f; cmp original $MNT/project/f
  has "$(quota)" 'user 1234 .* 3 +3  full: no creating.*project 5'
  quota set --user 1234 --bytes none --files none; as_user touch $MNT/own/g
  rm $MNT/project/f; archive run --once; as_user cp original $MNT/project/g
  refused 'user 0 can have no quota' quota set --user root --files 1k
  down; scoutfs fsck -n $META $DATA
`,
);

adminTest(
  "what is imported or moved into a project's directory counts for its quota",
  String.raw`
  . '${new URL("../../../cli/archive.sh", import.meta.url).pathname}'
  chmod 755 .; configure nas; archive init
  project() { scoutfs get-attr-x -p "$1" | tr -dc 0-9; }
  install -d -o 1234 $MNT/{own,lab,free}; scoutfs set-attr-x -p 5 $MNT/lab; scoutfs set-attr-x -p 6 $MNT/free
  mkdir -p old/sub; echo scan >old/sub/scan; archive import old $MNT/lab/old
  echo later >old/sub/later; archive import old $MNT/lab/old
  for path in old old/sub old/sub/{scan,later}; do is "$(project $MNT/lab/$path)" 5; done
  archive quota set --project 5 --bytes 4M
  as_user sh -c "cd $MNT/own; mkdir d; touch d/f linked stays late; ln linked twin; cp $PWD/original big"
  archive release --wait $MNT/own/big; ino=$(stat -c %i $MNT/own/big)

  as_user mv $MNT/own/stays $MNT/free; is "$(project $MNT/free/stays)" 0
  as_user mv $MNT/own/{big,d,linked} $MNT/lab
  for path in big d d/f linked; do is "$(project $MNT/lab/$path)" 5; done
  is "$(project $MNT/own/twin)" 0
  is "$(stat -c %i $MNT/lab/big)" $ino; is "$(online_blocks $MNT/lab/big)" 0
  refused 'cross-device' as_user ln $MNT/own/twin $MNT/lab/twin
  as_user ln $MNT/lab/linked $MNT/lab/d/twin
  has "$(archive quota set --project 5 --bytes 2M)" '2.86 MiB .* 5 .*full: no writing'
  refused 'quota exceeded' as_user mv $MNT/own/late $MNT/lab
  as_user mv $MNT/lab/big $MNT/lab/d
  archive quota set --project 5 --bytes none
  sleep 5 # The mount remembers so long that a project has a quota.
  as_user ln $MNT/own/twin $MNT/lab/twin
  down; scoutfs fsck -n $META $DATA
`,
);

adminTest(
  "a project's quota counts the tree that was there, and survives rm -rf .archive",
  String.raw`
  . '${new URL("../../../cli/archive.sh", import.meta.url).pathname}'
  configure nas; archive init; mkdir -p $MNT/p/sub $MNT/p/other
  for f in p/f p/sub/f p/other/f outside; do echo x >$MNT/$f; done
  scoutfs set-attr-x -p 7 $MNT/p; scoutfs set-attr-x -p 8 $MNT/p/other
  has "$(archive quota set --project 7 --files 2 2>&1)" '2 files in the project'
  fails 1 'quota exceeded' touch $MNT/p/sub/new; touch $MNT/p/other/new $MNT/new
  fails 1 'not permitted' rm -rf $MNT/.archive
  has "$(archive quota $MNT)" 'project 7 .* 2 *2  full'
  archive quota set --project 7 --files none; has "$(archive quota $MNT)" 'no quotas'
  is "$(scoutfs quota-list $MNT)" ""
  mkdir -p $MNT/r/sub; cp original $MNT/r/sub; archive quota set --project 10 --bytes 1M
  scoutfs set-attr-x -p 10 $MNT/r; archive run --once
  fails 1 'quota exceeded' cp original $MNT/r/sub/more; down
`,
);
