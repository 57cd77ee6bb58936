/**
 * Each kind of target and source (scenes.ts) falls silent under a running agent. The agent runs twice
 * in virtual time, without and with the silence, and each job must reach its goal as soon, give or
 * take one timeout.
 */

import assert from "node:assert/strict";
import { runAgent } from "../../../archive/agent/run.ts";
import type { Monitor } from "../../../archive/base/monitor.ts";
import { ROOT } from "../../../archive/service/query/access.ts";
import { VolumeRequests } from "../../../archive/service/requests/volume_requests.ts";
import { pin } from "../../../archive/service/requests/pins.ts";
import { openArchive } from "../../../archive/stored/state/home.ts";
import { currentStamp } from "../../../archive/stored/state/stamp.ts";
import { offlineBlocks } from "../model/disk.ts";
import { KILLED } from "../model/site.ts";
import { FILM_BYTES, type Kind, KINDS, Scene } from "./scenes.ts";

interface Run {
  readonly scene: Scene;
  readonly monitor: Monitor;
  readonly pointsBefore: number;
}

const pointsOnA = ({ places }: Scene) =>
  [...places.a.objects.keys()].filter((key) => key.startsWith("catalog/points/")).length;
const nodeOf = ({ scene }: Run, path: string) => scene.disk.get(scene.ino(path));
const isOnline = (run: Run, path: string) => offlineBlocks(nodeOf(run, path)) === 0;
const isCopied = (run: Run, path: string) => currentStamp(nodeOf(run, path)) !== null;
const hasSoundPart = ({ scene }: Run) => scene.kind.mount === "/far";

/** Besides its goal, each job must end its runs. These have no other goal here. */
const ENDS = () => true;

/** Every job of the agent, with a goal that does not need what is silent. */
const JOBS: Record<string, (run: Run) => boolean> = {
  "listing waiters": (run) =>
    run.scene.disk.reading.values().every(({ uid }) => uid !== 1) && !isOnline(run, "near/film1"),
  "stage requests": (run) => isOnline(run, "near/off"),
  "following pins": (run) => isOnline(run, "both/off"),
  "requests": (run) => isOnline(run, "both/off"),
  "releasing": (run) => !isOnline(run, "near/on"),
  "copying": (run) =>
    [
      "near/new",
      "both/new",
      ...hasSoundPart(run) ? [1, 2, 3, 4, 5].map((nr) => `in/near/${nr}`) : [],
    ].every((path) => isCopied(run, path)),
  "writing the catalog": ({ scene, pointsBefore }) => pointsOnA(scene) > pointsBefore,
  "verifying": ({ monitor }) => monitor.done.verified.files > 0,
  "keeping": ({ monitor }) => monitor.keeperJobs().length > 0,
  ...Object.fromEntries([
    "answering `top`",
    "answering writers",
    "applying changed rules",
    "asking targets",
    "asking the keeper",
    "auditing the catalog",
    "checking its directory",
    "checking offline files",
    "comparing the records with the targets",
    "counting quotas",
    "extending locks",
    "freeing preallocated space",
    "indexing",
    "jobs",
    "joining the other agents",
    "keeping failures",
    "listing damaged files",
    "looking for dropped files",
    "looking for files to release",
    "looking for missing copies",
    "reading the clock",
    "reading the status",
    "reclaiming",
    "recording the growth",
    "repairing",
    "repairing for space",
    "repairing the catalog",
    "storing the configuration",
    "tending tapes",
    "the gateway's flags",
    "verifying directories",
    "watching the drives",
    "watching the space",
  ].map((name) => [name, ENDS])),
};
const ENDLESS = ["listing waiters", "keeping"];

/** A job's usual pause, by which a delay can grow. */
const PAUSE_MS = 10_000;
const LONGEST_MS = 20 * 60_000;

async function live(kind: Kind, isSilent: boolean) {
  await using scene = await Scene.of(kind);
  const { disk, policy } = scene, before = await scene.archive();
  await new VolumeRequests(before, ROOT, "/")
    .submit([{ path: "far/off" }, { path: "near/off" }], { recursive: false, keepMs: LONGEST_MS });
  await pin(before, [scene.ino("both/off")], { until: null, dryRun: false }, () => {});
  disk.capacity = disk.usedBytes + 1.9 * FILM_BYTES;
  scene.set({
    release: { above: 0.3, downTo: 0.2 },
    verify: { ...policy.verify, everyMs: 60_000 },
    reclaim: { ...policy.reclaim, everyMs: 60_000 },
  });
  scene.isSilent = isSilent;
  const env = scene.env(), { monitor } = env, began = scene.now;
  const run = { scene, monitor, pointsBefore: pointsOnA(scene) };
  /** When each job had reached its goal, and had ended a run. */
  const done = new Map<string, number>(), begun = new Set(ENDLESS), ended = new Set(ENDLESS);
  /** The longest run of each job. */
  const longest = new Map<string, number>();
  const beginStep = monitor.beginStep.bind(monitor);
  monitor.beginStep = (name, now) => {
    const step = new DisposableStack();
    step.use(beginStep(name, now));
    step.defer(() => void ended.add(name));
    begun.add(name);
    return step;
  };
  const agent = runAgent(await openArchive(env), { onVerdict() {} }).catch((e) => e);
  for (const path of ["far/off", ...kind.mount === undefined ? [] : ["in/far/1", "in/far/2"]]) {
    disk.reading.add({ ino: scene.ino(path), offset: 0, uid: 2 });
  }
  const unread = [
    "near/film1",
    "near/film2",
    "near/film3",
    ...hasSoundPart(run) ? ["in/near/1"] : [],
  ];
  let requests = 0;
  for (let ms = 0; ms < LONGEST_MS; ms = scene.now - began) {
    if (unread.length > 0 && disk.reading.values().every(({ uid }) => uid !== 1)) {
      disk.reading.add({ ino: scene.ino(unread.shift()!), offset: 0, uid: 1 });
    }
    for (const [name, isReached] of Object.entries(JOBS)) {
      if (!done.has(name) && ended.has(name) && isReached(run)) done.set(name, ms);
    }
    for (const [name, since] of monitor.steps) {
      longest.set(name, Math.max(longest.get(name) ?? 0, scene.monotonic - since));
    }
    if (ms < kind.timeoutMs + PAUSE_MS) requests = scene.requests;
    const isOver = done.size === Object.keys(JOBS).length;
    if (isOver && (!isSilent || ms > kind.timeoutMs + 12 * PAUSE_MS)) break;
    await scene.sleep(1000);
  }
  const result = {
    done,
    longest,
    begun,
    laterRequests: scene.requests - requests,
    requests,
    log: scene.log.join("\n"),
  };
  assert.deepEqual(
    [disk.failed, monitor.failures.badCopy],
    [[], 0],
    "silence is taken for absence",
  );
  if (isSilent) {
    // A drive is not needed to know that the copy on tape is there.
    assert.ok(isOnline(run, "both/on") || kind.targets.length === 0 || kind.targets[0] === "lto");
    scene.isSilent = false;
    await scene.until(() => {
      for (const { thawed } of Object.values(scene.places)) {
        for (const key of thawed.keys()) thawed.set(key, true);
      }
      return disk.reading.size === 0 && isCopied(run, "far/new");
    }, LONGEST_MS);
  }
  env.kill();
  assert.equal(await agent, KILLED);
  return result;
}

for (const [name, kind] of Object.entries(KINDS)) {
  Deno.test(`${name} falls silent, and each job goes on without it`, async () => {
    const usual = await live(kind, false), silent = await live(kind, true);
    assert.deepEqual([...usual.begun].sort(), Object.keys(JOBS).sort(), "each job needs a row");
    const slackMs = kind.timeoutMs + PAUSE_MS;
    const late = Object.keys(JOBS).flatMap((job) => {
      const [usualMs, ms = Infinity] = [usual.done.get(job)!, silent.done.get(job)];
      const [usualRun = 0, run = 0] = [usual.longest.get(job), silent.longest.get(job)];
      return [
        ...ms <= usualMs + slackMs ? [] : [`${job} is done after ${ms} ms, not ${usualMs}`],
        ...run <= usualRun + slackMs ? [] : [`${job} runs for ${run} ms, not ${usualRun}`],
      ];
    });
    assert.deepEqual(late, [], `${late.join("\n")}\n${silent.log}`);
    assert.ok(silent.requests > 0, "nothing has met the silence");
    assert.equal(silent.laterRequests, 0, "it is asked although it is known to be silent");
  });
}
