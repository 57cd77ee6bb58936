/** Reclaiming, draining and verifying with the model of a tape library. */

import assert from "node:assert/strict";
import { agentOf } from "../../../../archive/agent.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { drain } from "../../../../archive/upkeep/reclaim/drain.ts";
import { reclaim } from "../../../../archive/upkeep/reclaim/reclaim.ts";
import { verifyDue } from "../../../../archive/upkeep/verify/scrub.ts";
import { restore } from "../../../../archive/transfer/restore/restore.ts";
import type { Archive } from "../../../../archive/stored/state/home.ts";
import { tapesOf } from "../../../../archive/base/media.ts";
import { rule } from "../../model/site.ts";
import { TapeSite } from "../../stored/targets/tape/site.ts";

function use(site: TapeSite, target: string): void {
  const catalog = { ...site.policy.catalog, targets: [target], keepMs: 10 * DAY_MS };
  site.set({ catalog, rules: [rule("", [target])] });
}

/** In a process of its own, which leaves the drive to the next. */
async function run<T>(site: TapeSite, command: (archive: Archive) => Promise<T>): Promise<T> {
  return await command(await site.archive()).finally(() => site.endAll());
}

const once = (site: TapeSite) => site.once().finally(() => site.endAll());

Deno.test("drained onto tape and repacked there, a kept point restores from the tapes alone", async () => {
  await using site = await TapeSite.begin({ targets: ["a", "lto"] });
  use(site, "a");
  const [, , kept, live] = site.files(4, 50_000),
    remove = (i: number) => site.disk.remove(site.disk.at(`d/${1e6 + i}`));
  await once(site);
  for (const i of [0, 1]) remove(i);
  await once(site);
  use(site, "lto");
  assert.deepEqual((await run(site, (archive) => drain(archive, { target: "a" })))!.left, []);
  delete site.places.a;
  site.now += 9 * DAY_MS;
  await once(site);
  const at = site.now++, counts: number[][] = [];
  remove(2);
  for (let pass = 0; pass < 2; pass++) {
    site.now += 2 * DAY_MS;
    const { repack, remove } = (await run(site, (archive) => reclaim(archive, {})))!;
    counts.push([repack.length, remove.length]);
  }
  assert.deepEqual(counts, [[1, 0], [0, 1]]);
  await once(site);
  await site.loseAll();
  await site.admin((admin) => admin.rebuild([]));
  await site.endAll();
  assert.equal((await restore(site.env(), { all: true, at }, () => {})).problems, 0);
  await site.endAll();
  await site.stage();
  assert.deepEqual([...site.contents().values()], [kept.data, live.data]);
});

Deno.test("an unread cartridge stops reclaiming and is told by a restore; one that is away is not verified", async () => {
  await using site = await TapeSite.begin();
  site.files(1, 5000);
  await once(site);
  const outOfReach = <T extends Pick<Archive, "targets">>(env: T): T => {
    const answers = {
      unread: () => Promise.resolve(["A02"]),
      isAtHand: () => Promise.resolve(false),
    };
    Object.assign(tapesOf(env.targets.get("lto")!)!, answers);
    return env;
  };
  await assert.rejects(run(site, (archive) => reclaim(outOfReach(archive), {})), /not read .*A02/);
  site.now += 90 * DAY_MS;
  for (
    const [adapt, reads] of [[outOfReach<Archive>, 0], [(archive: Archive) => archive, 1]] as const
  ) {
    await run(site, async (archive) => {
      await verifyDue(agentOf(adapt(archive)));
      assert.deepEqual(
        [archive.monitor.done.verified.files, archive.monitor.alerts.size],
        [reads, 0],
      );
    });
  }
  site.disk = site.newDisk();
  assert.equal((await restore(outOfReach(site.env()), { all: true }, () => {})).problems, 1);
  assert.equal(await (await site.archive()).home.get("partial"), true);
});
