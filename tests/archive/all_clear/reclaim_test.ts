/** Reclaiming deletes nothing that a file or a kept point needs. upkeep/reclaim/ has many more cases. */

import assert from "node:assert/strict";
import { DAY_MS } from "../../../archive/base/policy/units.ts";
import { readPointList } from "../../../archive/stored/catalog/point_list.ts";
import { PackInventory } from "../../../archive/stored/copies/inventory.ts";
import { keptPointsOf } from "../../../archive/stored/points/kept.ts";
import { DeletionMarks } from "../../../archive/stored/state/deletion_marks.ts";
import { PackRecords } from "../../../archive/stored/state/pack_records.ts";
import { DeposedError, takeTerm } from "../../../archive/stored/state/term.ts";
import { agentOf } from "../../../archive/agent.ts";
import { LiveSet } from "../../../archive/upkeep/live_set.ts";
import { Gate } from "../../../archive/upkeep/reclaim/gate.ts";
import { reclaim } from "../../../archive/upkeep/reclaim/reclaim.ts";
import { Unneeded } from "../../../archive/upkeep/reclaim/unneeded.ts";
import { rule } from "../model/site.ts";
import { TapeSite } from "../stored/targets/tape/site.ts";
import { before, KEEP, textOf, textsOf, Yard } from "../upkeep/reclaim/yard.ts";
import { allClear } from "./table.ts";

const declare = (title: string, body: () => Promise<void>) => Deno.test(title, body);

const untilRemoval = (y: Yard, id: string) =>
  y.until(({ remove }) => remove.some(({ pack }) => pack === id));

allClear("deleted nothing that is needed", declare, {
  nothing: {
    async "the catalog has lost all of its points"() {
      const y = await Yard.begin(), pack = await y.pack("x");
      y.remove("x");
      y.drop("catalog/");
      await y.days(KEEP);
      assert.ok(y.has(pack), "its manifest still tells of a version that is to be kept");
    },
    async "no file needs a marked pack, but a kept point does"() {
      const y = await Yard.begin(), mark = { id: await y.pack("x"), since: 0 };
      y.remove("x");
      await y.run();
      const agent = agentOf(await y.open()),
        pointList = await readPointList(agent.targets.get("a")!, agent.id);
      using live = new LiveSet(agent), inventory = new PackInventory(agent);
      await live.addPoints(keptPointsOf([pointList], y.policy.catalog, y.now)[0]);
      await inventory.take(["a"]);
      await new DeletionMarks(agent).mark(mark);
      const unused = { mark, replacedBy: null, isBegun: false };
      assert.equal(await Unneeded.prove(new Gate(agent), inventory, live, unused), null);
    },
  },
  names: {
    async "the same bytes are needed in another pack, where they have rotted"() {
      const y = await Yard.begin(["a", "b"]);
      y.set({ rules: [rule("w", ["b"]), rule("", ["a"])] });
      const first = await y.pack("v");
      await y.release();
      y.move("v", "w");
      await untilRemoval(y, first);
      y.places.b.spoil(y.keyOf(y.packOf("w"), "b"));
      await y.reclaim();
      assert.deepEqual(await y.texts(), { w: textOf("v") });
    },
  },
  meanwhile: {
    async "a file gets a stamp of the pack after the plan"() {
      const [y, pack] = await Yard.beforeRemoval(), other = y.fork();
      await other.restore({ paths: ["x"] });
      const { xattrs } = other.disk.tree().get("x")!;
      await reclaim(await y.open(), {}, () => y.disk.edit(y.put("z", "")).xattrs = new Map(xattrs));
      assert.ok(y.has(pack));
    },
    async "the new edition is lost after the plan"() {
      const [y, pack] = await Yard.beforeRepacking();
      await untilRemoval(y, pack);
      await reclaim(await y.open(), {}, () => y.drop(y.keyOf(y.packOf("y"))));
      assert.ok(y.has(pack));
    },
  },
  undone: {
    async "a file is restored and deleted again after the last look for files"() {
      const [y, pack] = await Yard.beforeRemoval();
      let hadX = 0;
      const thereAndBack = before(/^rename/, async () => {
        await y.restore({ paths: ["x"] });
        hadX = await y.point();
        y.remove("x");
      });
      await y.reclaim({}, thereAndBack);
      assert.equal((await new PackRecords(await y.open()).get(pack))?.copies.size, 1);
      assert.deepEqual(await y.textsAt(hadX), textsOf("x", "y"));
      assert.deepEqual(
        [await y.restore({ paths: ["x"] }), await y.texts()],
        [[], textsOf("x", "y")],
      );
    },
  },
  twoAtOnce: {
    async "two hosts remove the same pack"() {
      const [y, pack] = await Yard.beforeRemoval(["a", "b"]);
      await y.reclaim({}, before(/^a: remove packs/, () => y.reclaim()));
      assert.deepEqual([y.has(pack), await y.textsAt()], [false, textsOf("y")]);
    },
  },
  trickle: {
    async "a pack is stored during the pass"() {
      const [y] = await Yard.beforeRemoval();
      await y.reclaim({}, before(/^a: list packs/, () => y.pack("z")));
      await y.days(KEEP / 2);
      assert.deepEqual(await y.textsAt(), textsOf("y", "z"));
    },
  },
  slow: {
    async "a keeper goes on after another has taken over"() {
      const [y, pack] = await Yard.beforeRemoval(), archive = await y.open();
      const term = await takeTerm(archive), depose = before(/^search/, () => takeTerm(archive), 2);
      await assert.rejects(y.reclaim({ term }, depose), DeposedError);
      assert.deepEqual(
        [y.has(pack), await new DeletionMarks(archive).list("removing")],
        [true, []],
      );
    },
  },
  host: {
    async "the host is lost that had the later points of a tape"() {
      await using site = await TapeSite.begin({ targets: ["a", "lto"] });
      const catalog = { ...site.policy.catalog, targets: ["lto"], keepMs: DAY_MS };
      site.set({ catalog, rules: [rule("", ["a"])] });
      site.file("f");
      await site.once();
      site.disk.remove(site.disk.at("f"));
      for (let passes = 0; site.places.a.packs().length > 0; site.now += 4 * DAY_MS) {
        assert.ok(++passes < 9);
        await site.endAll();
        await reclaim(await site.archive(), { audits: true });
      }
      await site.loseAll();
      await site.admin((admin) => admin.rebuild([]));
      await site.endAll();
      assert.deepEqual(await site.restoreAll(), []);
    },
  },
  advice: {
    async "the clock has jumped, and is trusted"() {
      const y = await Yard.begin();
      await y.pack("x");
      y.now += 400 * DAY_MS;
      await y.assertRefused(/--trust-clock/);
      await y.reclaim({ trustsClock: true });
      await y.days(KEEP / 2);
      assert.deepEqual(await y.textsAt(), textsOf("x"));
    },
  },
});
