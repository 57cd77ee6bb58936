/**
 * Each failure of docs/developers/target-failures.md at each call of a short life, on a real directory target and
 * a real S3 target. The suite takes a sample; `SCOUTFS_SWEEP=all` tries every case, and
 * `SCOUTFS_SWEEP=K/N` every Nth from the Kth on.
 */

import assert from "node:assert/strict";
import { packOfKey } from "../../../../archive/stored/pack/manifest.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { BucketPlace } from "./sweep/bucket.ts";
import { DirectoryPlace } from "./sweep/directory.ts";
import { Life, STEPS } from "./sweep/life.ts";
import type { Call, Failure, Place } from "./sweep/place.ts";

const SWEEP = Deno.env.get("SCOUTFS_SWEEP")?.replace("all", "0/1").split("/").map(Number);

type Case = readonly [name: string, run: () => Promise<void>];

/** The life before a step, and the calls that the step makes when nothing fails. */
interface Start {
  readonly life: Life;
  readonly calls: readonly Call[];
}

const hits = ({ ops }: Failure, { op }: Call): boolean => ops?.includes(op) ?? true;

async function startsOn(place: Place): Promise<Start[]> {
  const starts: Start[] = [];
  for (const life = new Life(); life.next < STEPS.length; await life.step()) {
    const calls: Call[] = [], trial = life.fork();
    place.failureAt = (call) => (calls.push(call), null);
    assert.equal(await trial.onReal(place, () => trial.tryStep()), null);
    starts.push({ life: life.fork(), calls });
  }
  return starts;
}

/**
 * The rest of the life, and the days that reclaiming needs to catch up. Then only the new edition of the
 * first pack is left, besides an object that is `stuck`.
 */
async function end(life: Life, stuck?: string): Promise<void> {
  while (life.next < STEPS.length) await life.step();
  // The agent makes the copies that a new edition lacks. Until then the old one stays.
  await life.run();
  for (let days = 0;; days++) {
    const { targets } = life.env(), needed = life.packOf("y"), others: string[] = [];
    for (const target of targets.values()) {
      const keys = await Array.fromAsync(target.list("packs/"));
      assert.ok(keys.some((key) => packOfKey(key) === needed), `${target.name} has the pack`);
      others.push(
        ...keys.filter((key) => ![null, needed, packOfKey(stuck ?? "")].includes(packOfKey(key))),
      );
    }
    const isRepacked = life.places.b.objects.get(life.keyOf(needed, "b"))!.length < 40_000;
    if (others.length === 0 && isRepacked) return;
    assert.ok(days < 8, `reclaiming does not end: ${others}`);
    await life.reclaim();
    life.now += DAY_MS;
  }
}

/** `b` does its part of the step all the same. Only `init` and `reclaim` need every target. */
async function stepDespite(place: Place, life: Life): Promise<void> {
  const { name } = STEPS[life.next], failure = await life.onReal(place, () => life.tryStep());
  if (!/^(init|reclaim)/.test(name)) assert.equal(failure, null);
  if (name === "copy") assert.ok(life.has(life.packOf("y"), "b"));
}

function* passing(place: Place, starts: readonly Start[]): Iterable<Case> {
  // Most failures leave one of a few states, and the rest of the life follows from that.
  const ended = new Set<string>();
  for (const { life: start, calls } of starts) {
    for (const [nr, call] of calls.entries()) {
      for (const failure of place.failures.filter((one) => hits(one, call))) {
        // Its twin for the whole target is the same case.
        if (/ (of|for) one /.test(failure.name)) continue;
        yield [
          `${STEPS[start.next].name}: ${failure.name} at ${nr} (${call.op} ${call.key})`,
          async () => {
            const life = start.fork();
            let left = nr, hasFailed = false;
            // Calls that run side by side can come in another order.
            place.failureAt = (call) =>
              left-- <= 0 && !hasFailed && hits(failure, call) ? (hasFailed = true, failure) : null;
            await stepDespite(place, life);
            assert.doesNotMatch(life.log.join("\n"), /bad copy|other objects can be read/);
            const { state } = life;
            if (ended.has(state)) return;
            await end(life);
            await life.assertRestores(["a"]);
            ended.add(state);
          },
        ];
      }
    }
  }
}

function* brokenTarget(place: Place, starts: readonly Start[]): Iterable<Case> {
  for (const { life: start, calls } of starts.slice(1)) {
    for (const failure of place.failures) {
      for (const from of [0, calls.length >> 1]) {
        yield [`${STEPS[start.next].name}: ${failure.name} from call ${from} on`, async () => {
          const life = start.fork();
          let left = from;
          place.failureAt = (call) => left-- <= 0 && hits(failure, call) ? failure : null;
          await stepDespite(place, life);
          assert.doesNotMatch(life.log.join("\n"), /bad copy/);
          while (!STEPS[life.next].name.startsWith("reclaim")) {
            await life.onReal(place, () => life.step());
          }
          // Nothing is reclaimed until the administrator has given the target up.
          delete life.places.a;
          life.use("b");
          await end(life);
          await life.assertRestores(["b"]);
        }];
      }
    }
  }
}

function* brokenObject(place: Place, starts: readonly Start[]): Iterable<Case> {
  for (const { life: start } of starts.slice(2)) {
    for (const key of start.places.a.objects.keys()) {
      for (const failure of place.failures.filter(({ ofObject }) => ofObject)) {
        yield [`${STEPS[start.next].name}: ${failure.name} at ${key} for good`, async () => {
          const life = start.fork();
          place.failureAt = (call) => call.key === key && hits(failure, call) ? failure : null;
          await stepDespite(place, life);
          await life.onReal(place, async () => {
            // As for a label with wrong bytes, and as the alert says.
            if (failure.ofObject === "read" && key.startsWith("labels/")) await adopt(life.env());
            await life.findings();
            const results = (await life.findings()).map(({ result }) => result);
            assert.deepEqual(new Set(results), new Set(["good"]), "it is repaired");
          });
          await life.onReal(place, () => end(life, key));
          await life.onReal(place, async () => await life.assertRestores(["a"]));
        }];
      }
    }
  }
}

/** With how many cases of each the suite tries. */
const SWEEPS = [[brokenTarget, 1], [brokenObject, 1], [passing, 4]] as const;

for (
  const [kind, open] of Object.entries({
    directory: () => new DirectoryPlace() as Place,
    bucket: () => new BucketPlace() as Place,
  })
) {
  Deno.test(`failures of a ${kind}`, async (t) => {
    await using place = open();
    const starts = await startsOn(place);
    for (const [sweep, sample] of SWEEPS) {
      const all = [...sweep(place, starts)], stride = Math.ceil(all.length / sample);
      const [first, step] = SWEEP ?? [stride >> 1, stride];
      const cases = all.filter((_, i) => i % step === first), failed: string[] = [];
      await t.step(`${sweep.name}: ${cases.length} of ${all.length} cases`, async () => {
        for (const [name, run] of cases) {
          await run().catch((e) => {
            failed.push(name);
            console.log(`${name}: ${e.stack}`);
          });
        }
        assert.deepEqual(failed, []);
      });
    }
  });
}
