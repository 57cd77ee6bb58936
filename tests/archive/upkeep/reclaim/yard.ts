/** A scene whose points are kept for ten days and whose packs get three days of grace. */

import assert from "node:assert/strict";
import { verify } from "../../../../archive/upkeep/verify/verify.ts";
import { packOfKey } from "../../../../archive/stored/pack/manifest.ts";
import type { Policy } from "../../../../archive/base/policy/policy.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import {
  reclaim,
  type Reclaiming,
  type ReclaimOptions,
} from "../../../../archive/upkeep/reclaim/reclaim.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import { newestStamp } from "../../../../archive/stored/state/stamp.ts";
import { rule } from "../../model/site.ts";
import type { Step } from "../../model/volume.ts";
import { Scene } from "../../transfer/restore/scene.ts";

export const KEEP = 10, GRACE = 3;

/** Far more than a member's headers. */
export const textOf = (name: string): string => name.repeat(20_000 / name.length);
export const textsOf = (...names: string[]) => Object.fromEntries(names.map((n) => [n, textOf(n)]));

/** Does `act` once, before the `nth` step that matches. */
export const before = (pattern: RegExp, act: () => unknown, nth = 1): Step => async (what) => {
  if (pattern.test(what) && --nth === 0) await act();
};

/** Counts the most steps that match and are under way at once. All but the first wait for `expected`. */
export function overlapping(pattern: RegExp, expected: number) {
  const allHaveBegun = Promise.withResolvers<void>();
  let underWay = 0;
  const step: Step = async (what) => {
    if (!pattern.test(what)) return;
    const isFirst = counter.most === 0;
    counter.most = Math.max(counter.most, ++underWay);
    if (counter.most >= expected) allHaveBegun.resolve();
    if (!isFirst) await allHaveBegun.promise;
    // Gives one too many the time to begin.
    await new Promise((resolve) => setTimeout(resolve, 20));
    underWay--;
  };
  const counter = { most: 0, step };
  return counter;
}

/** A pack that goes between its store and its read-back is rightly a failure of that store. */
export function outsideStores(step: Step): Step {
  let unread: string | undefined;
  return (what) => {
    if (unread === undefined) {
      unread = /^.: store (packs\S+)/.exec(what)?.[1];
      return step(what);
    }
    if (what.includes(`read ${unread}`)) unread = undefined;
  };
}

export class Yard extends Scene {
  /** Of the last pass. */
  alerts = "";

  static override async begin(names = ["a"], format?: number): Promise<Yard> {
    const yard = new Yard(names), { catalog, reclaim } = yard.policy;
    yard.set({
      catalog: { ...catalog, keepMs: KEEP * DAY_MS },
      reclaim: { ...reclaim, graceMs: GRACE * DAY_MS },
    });
    await initArchive(yard.env(), undefined, format);
    return yard;
  }

  /** The next pass removes the one pack of the deleted file `x`. `y` lives, in another. */
  static async beforeRemoval(names?: string[]): Promise<[Yard, pack: string]> {
    const yard = await Yard.begin(names), pack = await yard.pack("x");
    await yard.pack("y");
    yard.remove("x");
    await yard.until(({ remove }) => remove.length > 0);
    return [yard, pack];
  }

  /** The next pass repacks: of `w`, `x`, `y` and `z` only `y` lives, offline, and `z` is in kept points. */
  static async beforeRepacking(names?: string[]): Promise<[Yard, pack: string, hadZ: number]> {
    const yard = await Yard.begin(names), pack = await yard.pack("w", "x", "y", "z");
    await yard.release();
    yard.remove("w", "x");
    await yard.run();
    await yard.days(KEEP - 1);
    const hadZ = await yard.run();
    yard.remove("z");
    await yard.until(({ repack }) => repack.length > 0);
    return [yard, pack, hadZ];
  }

  set(policy: Partial<Policy>): void {
    this.policy = { ...this.policy, ...policy };
  }

  use(...targets: string[]): void {
    this.set({ rules: [rule("", targets)], catalog: { ...this.policy.catalog, targets } });
  }

  /** Copies new files into one pack. */
  async pack(...names: string[]): Promise<string> {
    for (const name of names) this.put(name, textOf(name));
    await this.run();
    return this.packOf(names[0]);
  }

  packOf(path: string): string {
    return newestStamp(this.disk.tree().get(path)!.xattrs)!.pieces[0].pack;
  }

  has(pack: string, name = "a"): boolean {
    return this.places[name].packs().some((key) => packOfKey(key) === pack);
  }

  keyOf(pack: string, name = "a"): string {
    return this.places[name].packs().find((key) => packOfKey(key) === pack)!;
  }

  async verify(): Promise<void> {
    await verify(await this.open(), { dryRun: false }, () => {});
  }

  async reclaim(options: ReclaimOptions = {}, step?: Step) {
    const archive = await this.open(step && { step }), done = await reclaim(archive, options);
    this.alerts = [...archive.monitor.alerts.values()].join("\n");
    return done!;
  }

  async plan(): Promise<Reclaiming> {
    let plan: Reclaiming;
    await reclaim(await this.open(), { dryRun: true }, (told) => plan = told);
    return plan!;
  }

  /** With a pass on each. */
  async days(count: number): Promise<void> {
    for (let i = 0; i < count; i++) {
      this.now += DAY_MS;
      await this.reclaim();
    }
  }

  /** Daily passes, up to before the first whose plan is such. */
  async until(isSuch: (plan: Reclaiming) => boolean): Promise<void> {
    await this.run();
    for (let days = 0; this.now += DAY_MS, !isSuch(await this.plan()); days++) {
      assert.ok(days < 4 * KEEP, "no such plan");
      await this.reclaim();
    }
  }

  everything(): string[] {
    return Object.keys(this.places).flatMap((name) =>
      this.keys("", name).map((key) => `${name} ${key}`)
    );
  }

  async assertRefused(why: RegExp): Promise<void> {
    const had = this.everything();
    await assert.rejects(this.reclaim(), why);
    assert.deepEqual(new Set(had).difference(new Set(this.everything())), new Set());
  }

  /** What a new volume gets. */
  textsAt(at?: number, targets?: string[]): Promise<Record<string, string>> {
    return this.#restoredTexts(at, targets, []);
  }

  /** What a new volume gets if no restore point was written. The restore must report that lack. */
  textsInPacks(targets?: string[]): Promise<Record<string, string>> {
    return this.#restoredTexts(undefined, targets, ["damage"]);
  }

  async #restoredTexts(at: number | undefined, targets: string[] | undefined, problems: string[]) {
    const { disk, places } = this, all = { ...places };
    for (const name of Object.keys(all)) if (targets?.includes(name) === false) delete places[name];
    this.lose();
    assert.deepEqual(await this.restore({ all: true, at }), problems);
    const texts = await this.texts();
    this.disk = disk;
    Object.assign(places, all);
    return texts;
  }

  /** A copy of the volume, the targets and the index as they are. */
  fork(): Yard {
    const copy = new Yard(Object.keys(this.places), this.random.u32());
    for (const [name, { objects }] of Object.entries(this.places)) {
      for (const [key, bytes] of objects) copy.places[name].objects.set(key, bytes);
    }
    copy.indexes.copyFrom(this.indexes);
    return Object.assign(copy, { now: this.now, policy: this.policy, disk: this.disk.snapshot() });
  }
}
