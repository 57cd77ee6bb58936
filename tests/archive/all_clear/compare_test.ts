/** The receipt of `compare`, for a real original and a model volume. */

import assert from "node:assert/strict";
import * as fs from "node:fs";
import { dirname } from "node:path";
import { identityOf } from "../../../archive/host/compare/identity.ts";
import { receiptFor } from "../../../archive/host/compare/receipt.ts";
import { ROOT } from "../../../archive/service/query/access.ts";
import { counterpartsOf } from "../../../archive/service/query/counterparts.ts";
import { OriginalReader } from "../../../archive/transfer/read/original.ts";
import { S_IFDIR, S_IFLNK } from "../../../format/linux.ts";
import { Rig } from "../agent/rig.ts";
import { allClear } from "./table.ts";

/** A directory with two files, which the volume has at "shoot". */
class Card {
  readonly dir = Deno.makeTempDirSync();
  viewer = ROOT;

  constructor(readonly rig: Rig) {
    for (const name of ["one", "sub/two"]) this.add(name);
  }

  at = (name: string) => `${this.dir}/${name}`;

  add(name: string) {
    fs.mkdirSync(dirname(this.at(name)), { recursive: true });
    fs.writeFileSync(this.at(name), this.rig.file(`shoot/${name}`).data);
  }

  ask = async (names: string[]) => {
    const served = { archive: await this.rig.archive(), mount: "/mnt" };
    return await Array.fromAsync(counterpartsOf(served, this.viewer, { path: "shoot", names }));
  };

  /** "receipt", or the problems. `afterReading` runs when both files were found equal. */
  async compare(
    {
      afterReading = () => {},
      counterparts = this.ask,
      original = this.dir,
      isOtherStorage = true,
    } = {},
  ): Promise<string> {
    const problems: string[] = [];
    let equal = 0;
    const receipt = await receiptFor({
      original,
      isOtherStorage,
      reader: new OriginalReader(this.rig.hashers),
      counterparts,
      tell({ name, result, reason }) {
        if (result !== "equal") problems.push(`${name} ${result}: ${reason}`);
        else if (++equal === 2) afterReading();
      },
    });
    assert.equal(receipt === null, problems.length > 0);
    return receipt === null ? problems.sort().join("\n") : "receipt";
  }
}

type Case = (card: Card, rig: Rig) => unknown;

const cardTest = (title: string, body: Case) =>
  Deno.test(title, async () => {
    const rig = await Rig.make(["a", "b"]), card = new Card(rig);
    try {
      await rig.once();
      assert.equal(await card.compare(), "receipt");
      await body(card, rig);
    } finally {
      fs.rmSync(card.dir, { recursive: true });
    }
  });

const refusedAfter = (change: Case, words: RegExp): Case => async (card, rig) => {
  await change(card, rig);
  assert.match(await card.compare(), words);
};

const refusedIfLater = (change: Case, words: RegExp): Case => async (card, rig) =>
  assert.match(await card.compare({ afterReading: () => void change(card, rig) }), words);

/** Leaves the size and the mtime as they were. */
function overwrite(path: string) {
  const { atime, mtime, ctimeMs } = fs.statSync(path);
  while (fs.statSync(path).ctimeMs === ctimeMs) fs.writeFileSync(path, "other", { flag: "r+" });
  fs.utimesSync(path, atime, mtime);
}

/** Moves `moved` aside, has a new file copied at `trial`, and then undoes both. */
const triedOut = (moved: string, trial: string, refusal: RegExp): Case => async (card, rig) => {
  const { disk } = rig;
  disk.rename(disk.at(moved), disk.at("aside"));
  await rig.copy({}, [rig.file(trial).ino]);
  disk.rename(disk.at(moved), disk.at("discarded"));
  disk.rename(disk.at("aside"), disk.at(moved));
  assert.match(await card.compare(), refusal);
  await rig.once();
  assert.equal(await card.compare(), "receipt");
  // The old copy is no reason to refuse a path that has merely changed since the new point.
  disk.rename(disk.at(moved), disk.at("aside"));
  disk.rename(disk.at("aside"), disk.at(moved));
  assert.equal(await card.compare(), "receipt");
};

allClear<Case>("compare: equal", cardTest, {
  nothing: {
    "a disk below the top is not mounted": refusedAfter(
      (card) => fs.rmSync(card.at("sub/two")),
      /^sub failed: its original is empty/,
    ),
    "both sides have only directories": refusedAfter(async (card, rig) => {
      for (const name of ["one", "sub/two"]) {
        fs.rmSync(card.at(name));
        rig.disk.remove(rig.disk.at(`shoot/${name}`));
      }
      await rig.once();
    }, /nothing was compared/),
  },
  names: {
    "another card has the same names, sizes and times": refusedAfter(
      (card) => overwrite(card.at("one")),
      /^one different: it has other contents$/,
    ),
    async "a folder gets the name that another folder had at the last restore point"(card, rig) {
      const { disk } = rig,
        move = (from: string, to: string) => disk.rename(disk.at(from), disk.at(to));
      move("shoot", "incoming");
      rig.file("shoot/one");
      await rig.once();
      move("shoot", "other");
      move("incoming", "shoot");
      const refusal = /^one unsafe: no restore point on a has it yet\nsub.two unsafe: /;
      assert.match(await card.compare(), refusal);
      rig.places.b.fault = "away";
      await rig.once();
      rig.places.b.fault = null;
      assert.match(await card.compare(), /^one unsafe: no restore point on b has it yet/);
      await rig.once();
      assert.equal(await card.compare(), "receipt");
    },
    "another file is copied under the name of a file that is moved aside and back": triedOut(
      "shoot/one",
      "shoot/one",
      /^one unsafe: no restore point on a has it yet$/,
    ),
    "another file is copied under its path while its folder is moved aside": triedOut(
      "shoot/sub",
      "shoot/sub/two",
      /^sub.two unsafe: no restore point/,
    ),
    "a file is copied under the name of a folder that is moved aside and back": triedOut(
      "shoot/sub",
      "shoot/sub",
      /^sub.two unsafe: no restore point/m,
    ),
    "a folder is copied under the name of a file that is moved aside and back": triedOut(
      "shoot/one",
      "shoot/one/below",
      /^one unsafe: no restore point on a has it yet$/,
    ),
    async "only one target has the restore point at which a file was moved aside"(card, rig) {
      const { disk } = rig;
      disk.rename(disk.at("shoot/one"), disk.at("aside"));
      rig.places.b.fault = "away";
      await rig.once();
      rig.places.b.fault = null;
      disk.rename(disk.at("aside"), disk.at("shoot/one"));
      assert.match(await card.compare(), /^one unsafe: no restore point/);
    },
    async "a file gets a second name in its folder"(card, { disk }) {
      disk.link(disk.lookup(disk.at("shoot/one"))!, disk.at("shoot/again"));
      fs.renameSync(card.at("one"), card.at("again"));
      assert.match(await card.compare(), /^again unsafe: no restore point/);
    },
    "the volume has a link in place of a directory": refusedAfter((_, { disk }) => {
      disk.rename(disk.at("shoot/sub"), disk.at("shoot/real"));
      disk.create(disk.at("shoot/sub"), { mode: S_IFLNK | 0o777, target: "real" });
    }, /^sub different: it has another type$/),
    async "a filesystem of unknown kind shows a file with contents as empty"(card, rig) {
      await rig.copy({}, [rig.file("shoot/stub", 0).ino]);
      const pair = { original: "/proc/version", counterparts: () => card.ask(["stub"]) };
      assert.match(await card.compare({ ...pair, isOtherStorage: false }), /cannot tell/);
      assert.match(await card.compare(pair), /other contents/);
    },
    "the original is seen through each kind of filesystem"() {
      const time = { sec: 5, nsec: 7 }, ours = { ino: 9, mtime: time, ctime: time };
      const cut = { sec: 5, nsec: 0 };
      const seen = (type: string) =>
        ([[9n, time], [9n + 2n ** 60n, cut], [10n, time]] as const)
          .map(([exactIno, at]) => identityOf(type, { exactIno, mtime: at, ctime: at }, ours))
          .join();
      for (const type of ["xfs", "exfat"]) assert.equal(seen(type), "distinct,distinct,distinct");
      for (const type of ["nfs4", "scoutfs", "fuseblk.scoutfs", "overlay"]) {
        assert.equal(seen(type), "same,unknown,distinct");
      }
      for (const type of ["cifs", "fuse.sshfs", "9p"]) {
        assert.equal(seen(type), "same,same,unknown");
      }
    },
  },
  meanwhile: {
    "a file appears": refusedIfLater(
      (card) => fs.writeFileSync(card.at("sub/new"), ""),
      /new missing/,
    ),
    "a file that was read is overwritten": refusedIfLater(
      (card) => overwrite(card.at("one")),
      /has changed meanwhile/,
    ),
    "the counterpart is removed": refusedIfLater(
      (_, { disk }) => disk.remove(disk.at("shoot/one")),
      /^one missing/,
    ),
    async "the counterpart is rewritten, and copied"(card, rig) {
      let calls = 0;
      const counterparts = async (names: string[]) => {
        if (++calls === 2) await rig.copy({}, [rig.file("shoot/one").ino]);
        return await card.ask(names);
      };
      assert.match(await card.compare({ counterparts }), /has changed meanwhile/);
    },
  },
  undone: {
    "a target loses its restore points": refusedAfter((_, { places: { b } }) => {
      for (const key of [...b.objects.keys()]) {
        if (key.startsWith("catalog/")) b.objects.delete(key);
      }
    }, /^one unsafe: its restore point on b cannot be read/),
    "a target goes back to before the copy": refusedAfter(
      (_, { places: { b } }) => b.objects.delete(b.packs()[0]),
      /^one unsafe: .*\bb\b.*bad/,
    ),
  },
  twoAtOnce: {
    "two files of one size change places": refusedIfLater((_, { disk }) => {
      for (const [from, to] of [["one", "x"], ["sub/two", "one"], ["x", "sub/two"]]) {
        disk.rename(disk.at(`shoot/${from}`), disk.at(`shoot/${to}`));
      }
    }, /^one unsafe: no restore point/),
  },
  trickle: {
    async "a release, and new files in the folders above, do not withhold it"(card, rig) {
      await rig.release({ wait: true });
      for (const path of ["top", "shoot/note", "shoot/sub/note"]) rig.file(path);
      assert.equal(await card.compare(), "receipt");
    },
    async "new files beside the counterparts do not withhold it"(card, rig) {
      const afterReading = () => void rig.file("shoot/sub/note");
      assert.equal(await card.compare({ afterReading }), "receipt");
    },
  },
  slow: {
    "a target does not answer": refusedAfter(
      (_, rig) => rig.places.a.fault = "away",
      /target a cannot confirm its copy/,
    ),
  },
  host: {
    "a target is not mounted": refusedAfter((_, rig) => rig.places.b.fault = "unmounted", /unsafe/),
    "one target's path shows the other's disk": refusedAfter(
      (_, { places: { a, b } }) => a.objects.forEach((bytes, key) => b.objects.set(key, bytes)),
      /target b cannot confirm its copy/,
    ),
    "a target gives the sizes of its packs, but not its label": refusedAfter(
      (_, { places: { b } }) => b.objects.delete("labels/0000000001"),
      /target b cannot confirm its copy/,
    ),
    "the answer breaks off": (card) =>
      assert.rejects(
        card.compare({ counterparts: (names) => card.ask(names.slice(1)) }),
        /incomplete/,
      ),
  },
  advice: {
    async "a new file waits for its copy, and every new name for a point"(card, rig) {
      const { disk } = rig;
      card.add("new");
      fs.symlinkSync("one", card.at("link"));
      fs.mkdirSync(card.at("empty"));
      disk.create(disk.at("shoot/link"), { mode: S_IFLNK | 0o777, target: "one" });
      disk.create(disk.at("shoot/empty"), { mode: S_IFDIR | 0o755 });
      assert.match(await card.compare(), /new unsafe: short of copies/);
      await rig.copy();
      assert.match(
        await card.compare(),
        /^empty unsafe: no restore .*\nlink unsafe: no restore .*\nnew unsafe: no restore .*$/,
      );
      await rig.once();
      assert.equal(await card.compare(), "receipt");
    },
  },
});

cardTest("a user learns nothing of what she may not read", async (card, { disk }) => {
  for (const name of ["one", "sub"]) {
    disk.edit(disk.lookup(disk.at(`shoot/${name}`))!).mode &= ~0o77;
  }
  card.viewer = { uid: 7, gids: [] };
  const [dir, ...others] = await card.ask(["sub", "one", "sub/two", "sub/none", "../.archive"]);
  assert.ok(!("isEmpty" in dir));
  assert.deepEqual(others.map(Object.values), [
    ...Array(3).fill([13, "Permission denied"]),
    [2, "No such file or directory"],
  ]);
});
