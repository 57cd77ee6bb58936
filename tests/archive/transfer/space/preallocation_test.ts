/** Every block of the data device counts for its owner, is named by `status`, and goes where it may. */

import assert from "node:assert/strict";
import { spaceStatus } from "../../../../archive/service/status/space_status.ts";
import { Database } from "../../../../archive/base/database.ts";
import { enforceQuotas } from "../../../../archive/transfer/space/quota_rules.ts";
import { setLimits } from "../../../../archive/stored/state/quotas.ts";
import { markingDamaged } from "../../../../archive/stored/state/damage.ts";
import type { Archive } from "../../../../archive/stored/state/home.ts";
import { FOREVER, PINS } from "../../../../archive/stored/state/queues.ts";
import { adminTest } from "../../../helpers/admin.ts";
import { Rig } from "../../agent/rig.ts";
import { BLOCK, type Node } from "../../model/disk.ts";
import { rule } from "../../model/site.ts";
import { infoOf } from "../../model/volume.ts";

const RULES = [rule("scratch/", []), { ...rule("keep/", ["a"]), release: false }, rule("", ["a"])];

/** Sizes are in blocks. */
function own(rig: Rig, path: string, uid: number, size: number, more: Partial<Node> = {}): number {
  const { ino } = rig.file(path, size * BLOCK), { unwritten = 0, behindEnd = 0 } = more;
  const preallocated = { unwritten: unwritten * BLOCK, behindEnd: behindEnd * BLOCK };
  Object.assign(rig.disk.edit(ino), { uid, ...more, ...preallocated });
  return ino;
}

const preallocatedOf = ({ disk }: Rig, inos: number[]) =>
  inos.map((ino) => ((disk.get(ino).unwritten ?? 0) + (disk.get(ino).behindEnd ?? 0)) / BLOCK);

async function holders(rig: Rig): Promise<string[]> {
  const { kinds, otherBytes } = await spaceStatus(await rig.archive());
  assert.equal(otherBytes, 0);
  return kinds.map(({ kind, owners }) =>
    `${kind} ${owners.map(({ uid, bytes }) => `${uid}:${bytes / BLOCK}`)}`
  );
}

Deno.test("status gives each block to one kind and one owner, also after changes", async () => {
  const rig = await Rig.make(["a"], { rules: RULES }), { disk } = rig;
  own(rig, "scratch/a", 1, 7), own(rig, "scratch/b", 2, 8), own(rig, "keep/c", 1, 14);
  own(rig, "pinned/d", 3, 13);
  disk.link(own(rig, "e", 1, 11, { behindEnd: 6 }), disk.at("again"));
  const damaged = own(rig, "f", 2, 10), removed = own(rig, "g", 4, 5, { behindEnd: 4 });
  await rig.once();
  disk.edit(disk.lookup(disk.at("pinned"))!).xattrs.set(...PINS.entry(FOREVER));
  await rig.env().volume.change([markingDamaged(infoOf(disk.get(damaged)))]);
  own(rig, "new", 5, 8, { unwritten: 5 }), own(rig, ".archive/left/over", 6, 3, { behindEnd: 1 });
  disk.opened.add(removed);
  disk.remove(disk.at("g"));
  assert.deepEqual(await holders(rig), [
    ...["no_copies 2:8,1:7", "kept_by_rule 1:14", "pinned 3:13", "copied 1:11", "damaged 2:10"],
    ...["unlinked 4:9", "uncopied 5:8", "behind_end 1:6", "unwritten 5:5", "archive 6:4"],
  ]);
  disk.close(removed);
  await rig.release({ wait: true });
  assert.deepEqual(await holders(rig), [
    ...["no_copies 2:8,1:7", "kept_by_rule 1:14", "pinned 3:13", "damaged 2:10", "archive 6:4"],
  ]);
});

Deno.test("saying what holds the space takes the same steps among few and many files", async () => {
  const { lists } = Database.prototype, costs: string[] = [];
  let rows = 0, steps = 0;
  Database.prototype.lists = function (...args) {
    const found = lists.apply(this, args);
    rows += 1 + found.length;
    return found;
  };
  for (const files of [10, 100]) {
    const rig = await Rig.make(["a"], { rules: RULES });
    for (let i = 0; i < files; i++) own(rig, `${i % 2 ? "keep" : "scratch"}/${i}/f`, 1, 1);
    await rig.once();
    await holders(rig);
    rig.step = () => void steps++;
    rows = steps = 0;
    assert.equal((await holders(rig)).length, 2);
    costs.push(`${steps} steps, ${rows} rows`);
  }
  Database.prototype.lists = lists;
  assert.equal(costs[1], costs[0]);
});

Deno.test("status builds no large index of the tree unless it is asked to", async () => {
  const rig = await Rig.make(), archive = await rig.archive();
  async function* walk() {
    for (;;) yield new Array(1024).fill({ seq: 1, ino: 1 });
  }
  const large: Archive = { ...archive, volume: { ...archive.volume, walk } };
  await assert.rejects(spaceStatus(large, { ifCheap: true }), /far behind: run .*--space/);
  assert.deepEqual((await spaceStatus(archive, { ifCheap: true })).kinds, []);
});

Deno.test("a quota counts reserved, nameless and partly filled blocks, and frees speculative ones", async () => {
  const rig = await Rig.make(), { disk } = rig, archive = await rig.archive();
  const count = async () =>
    (await enforceQuotas(archive)).map(({ used, allocatedBytes, reached }) =>
      `${used.bytes} ${allocatedBytes / BLOCK} ${reached}`
    );
  for (const id of ["1", "2", "3", "4", "5"]) {
    await setLimits(archive, { kind: "user", id }, { bytes: 8 * BLOCK });
  }
  const reserved = own(rig, "reserved", 1, 0, { behindEnd: 8 }), removed = own(rig, "gone", 2, 8);
  for (let i = 0; i < 8; i++) disk.edit(rig.file(`tiny${i}`, 1).ino).uid = 3;
  const ahead = [own(rig, "a", 4, 5, { behindEnd: 3 }), own(rig, "b", 5, 3, { behindEnd: 1 })];
  disk.opened.add(removed);
  disk.remove(disk.at("gone"));
  assert.deepEqual(await count(), ["0 8 bytes", "0 8 bytes", "8 8 bytes", "20480 8 ", "12288 4 "]);
  assert.deepEqual(preallocatedOf(rig, [reserved, ...ahead]), [8, 0, 1]);
  disk.close(removed);
  assert.deepEqual(await count(), ["0 8 bytes", "0 0 ", "8 8 bytes", "20480 5 ", "12288 4 "]);
});

Deno.test("speculative blocks are freed for a group and a project at their limits, and for no other", async () => {
  const rig = await Rig.make(), archive = await rig.archive();
  await setLimits(archive, { kind: "group", id: "7" }, { bytes: 8 * BLOCK });
  await setLimits(archive, { kind: "project", id: "9" }, { bytes: 8 * BLOCK });
  const inos = [{ gid: 7 }, { project: 9n }, { gid: 9, project: 7n }]
    .map((account, i) => own(rig, `f${i}`, 7, 5, { ...account, behindEnd: 3 }));
  assert.deepEqual((await enforceQuotas(archive)).flatMap(({ reached }) => reached), []);
  assert.deepEqual(preallocatedOf(rig, inos), [0, 0, 3]);
});

Deno.test("a quota counts the reservation of a file that is changed in every transaction", async () => {
  const rig = await Rig.make(), { disk } = rig, archive = await rig.archive();
  await setLimits(archive, { kind: "user", id: "1" }, { bytes: 8 * BLOCK });
  const ino = own(rig, "f", 1, 1);
  for (let i = 0; i < 2; i++) await enforceQuotas(archive);
  rig.step = () => void (disk.edit(ino).behindEnd = 100 * BLOCK);
  assert.deepEqual((await enforceQuotas(archive))[0].reached, ["bytes"]);
});

Deno.test("when nothing can be released, preallocated space goes as far as that is needed and safe", async () => {
  const rig = await Rig.make(["a"], { rules: RULES, settleMs: 3_600_000 }), { disk } = rig;
  const hollow = (path: string) => {
    const ino = own(rig, path, 1, 0, { unwritten: 20 });
    disk.truncate(ino, 20 * BLOCK);
    return ino;
  };
  const inos = [
    own(rig, "scratch/ahead", 1, 30, { behindEnd: 30 }),
    own(rig, "scratch/reserved", 1, 1, { behindEnd: 10 }),
    ...["hollow", "keep/hollow", "scratch/hollow"].map(hollow),
  ];
  rig.now += 7_200_000;
  inos.push(own(rig, "scratch/busy", 1, 1, { behindEnd: 10 }));
  await rig.once();
  assert.deepEqual(preallocatedOf(rig, inos), [30, 10, 20, 20, 20, 10]);
  rig.set({ release: { above: 0.9, downTo: 0.85 } });
  disk.capacity = disk.usedBytes;
  assert.equal(await rig.once(), "");
  assert.deepEqual(preallocatedOf(rig, inos), [0, 10, 20, 20, 20, 10]);
  disk.capacity = 10 * BLOCK;
  await rig.whileRunning(() => rig.sleep(120_000));
  assert.deepEqual(preallocatedOf(rig, inos), [0, 0, 0, 20, 20, 10]);
});

Deno.test("a file that is open for writing keeps its reservation, however late it was opened", async () => {
  const rig = await Rig.make(["a"], { rules: RULES }), { disk } = rig;
  const inos = ["early", "late"].map((name) => own(rig, `scratch/${name}`, 1, 1, { behindEnd: 9 }));
  inos.push(own(rig, "hollow", 1, 0, { unwritten: 20 }));
  disk.truncate(inos[2], 20 * BLOCK);
  const open = new Set([inos[0], inos[2]]);
  disk.writers.add(open);
  disk.capacity = BLOCK;
  rig.now += 60_000;
  rig.before(/^freeBehindEnd$/, () => open.add(inos[1]));
  await rig.once();
  assert.deepEqual(preallocatedOf(rig, inos), [9, 9, 20]);
  open.clear();
  await rig.once();
  assert.deepEqual(preallocatedOf(rig, inos), [0, 0, 0]);
});

adminTest(
  "on a mount, reserved and nameless blocks count, are named and go; a replaced file is read to its end",
  String.raw`
  . '${new URL("../../../cli/archive.sh", import.meta.url).pathname}'
  chmod 755 .; configure nas; printf '%s\n' '[[rule]]' "path = 'scratch'" 'copies = []' '[[rule]]' >>$TOML
  archive init; install -d -o 1234 $MNT/own
  quota() { scoutfs archive -c $TOML quota "$@"; }
  as_user touch $MNT/own/f; as_user fallocate -n -l 20M $MNT/own/f
  has "$(quota set --user 1234 --bytes 1M)" '0.00 B +1.00 MiB +1 +-  full: no writing; 20.00 MiB allocated'
  refused 'quota exceeded' as_user fallocate -n -l 30M $MNT/own/f
  head -c 2M original >$MNT/open; chown 1234 $MNT/open; exec 3<$MNT/open; rm $MNT/open
  has "$(archive du $MNT)" '20.00 MiB  [^ ]*/own.* 2.00 MiB  .open files without a name.* 22.00 MiB  total'
  has "$(archive status --space --json)" '"kind":"unlinked","files":1,"bytes":2097152,"owners":..[^}]*"uid":1234'
  exec 3<&-; eventually '[[ $(quota) = *"20.00 MiB allocated"* ]]'

  yes abcdefg | head -c 44M >film || true; cp film $MNT/film; archive release --wait $MNT/film
  fallocate -l 60M $MNT/scratch; fallocate -l 40M $MNT/hollow; sync $MNT
  has "$(archive status || true)" 'held by +100.00 MiB  preallocated within files: root 100.00 MiB.* 20.00 MiB  preallocated behind ends: '
  archive run --once; has "$(archive du $MNT/own)" ' 0.00 B  total'
  has "$(archive du $MNT)" ' 60.00 MiB  total'; fallocate -l 100M $MNT/scratch
  start_agent; cmp -n 40M $MNT/hollow /dev/zero
  { cp original $MNT/new; mv $MNT/new $MNT/film; cmp film; } <$MNT/film; stop_agent
  down; scoutfs fsck -n $META $DATA
`,
  { dataBytes: 128 << 20 },
);
