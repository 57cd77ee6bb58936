/**
 * The last episode of a life: one target falls silent under a running agent, on whatever volume the
 * life has left. Files that need that target are the first in line for releasing, copying and
 * staging. Behind them, a reader goes through files of the other target that do not fit on the
 * device together, and a user writes a file for that target.
 *
 * Demanded: the reader and the new file wait for one timeout at most; once the target is known to be
 * silent it gets only probes; nothing is released or marked as bad on the strength of its silence;
 * and its own reader is served when it is back.
 */

import assert from "node:assert/strict";
import { copyFiles, releaseFiles } from "../../../archive/agent/commands.ts";
import { runAgent } from "../../../archive/agent/run.ts";
import { SILENCE_MS } from "../../../archive/base/liveness.ts";
import { isAtHand } from "../../../archive/base/target.ts";
import { openArchive } from "../../../archive/stored/state/home.ts";
import { currentStamp } from "../../../archive/stored/state/stamp.ts";
import { offlineBlocks } from "../model/disk.ts";
import { KILLED, rule, type Site } from "../model/site.ts";

const FILMS = 3, FILM_BYTES = 24 << 10;
/** What a step may take without any silence, in sleeps of the site: the agent polls and pauses. */
const USUAL_SLEEPS = 4, USUAL_MS = 4000;
const RECOVERY_MS = 120_000;
const NOW = { wait: false, dryRun: false };

export async function requireWorkBesideSilence(
  site: Site,
  names: readonly string[],
): Promise<void> {
  const { disk, policy } = site, { targets } = site.env();
  const atHand = names.filter((name) => isAtHand(targets.get(name)!));
  const sound = atHand[site.random.below(atHand.length)];
  const silent = names.find((name) => name !== sound)!, place = site.places[silent];
  // The life's oracles do not know the new files.
  disk.onCommit = () => {};
  // Earlier readers may have got errors for files that a mishap has destroyed.
  disk.failed.length = 0;
  const rules = [
    rule("silence/sound", [sound]),
    rule("silence/silent", [silent]),
    rule("silence/both", [sound, silent]),
    // Other files would make room without any trouble.
    ...policy.rules.map((rule) => ({ ...rule, release: false })),
  ];
  site.policy = { ...policy, settleMs: 0, chunkBytes: 4 << 20, rules };
  const put = (
    name: string,
    bytes = 100,
  ) => (site.now++, disk.put(`silence/${name}`, site.bytes(bytes)));
  const kept = put("both"), awaited = put("silent");
  const films = Array.from({ length: FILMS }, (_, i) => put(`sound${i}`, FILM_BYTES));
  await copyFiles(await openArchive(site.env()), [kept, awaited, ...films], NOW, () => {});
  await releaseFiles(await openArchive(site.env()), [awaited, ...films], NOW, () => {});
  const isOffline = (ino: number) => offlineBlocks(disk.get(ino)) > 0;
  assert.ok([awaited, ...films].every(isOffline));

  disk.capacity = disk.usedBytes + 1.8 * FILM_BYTES;
  site.policy = { ...site.policy, release: { above: 1, downTo: 1 } };
  const { unanswered } = place.server, env = site.env();
  place.fault = "silent";
  const agent = openArchive(env).then(runAgent).catch((e) => assert.equal(e, KILLED));
  let deadline = site.now + SILENCE_MS;
  const within = async (ms: number, what: string, isDone: () => boolean) => {
    for (deadline += ms; !isDone(); await site.sleep(250)) {
      assert.ok(site.now <= deadline, what);
      for (const key of place.thawed.keys()) place.thawed.set(key, true);
    }
  };
  const usualMs = USUAL_MS + USUAL_SLEEPS * site.leastSleepMs,
    meanwhile = `while ${silent} is silent`;
  try {
    disk.reading.add({ ino: awaited, offset: 0, uid: 1 });
    put("silent new");
    const written = put("sound new");
    let requests: number | undefined;
    for (const ino of films) {
      const reader = { ino, offset: 0, uid: 1 };
      disk.reading.add(reader);
      await within(
        usualMs,
        `a reader of ${sound} waits ${meanwhile}`,
        () => !disk.reading.has(reader),
      );
      if (ino === films[1]) requests = unanswered.requests;
    }
    const isCopied = () => currentStamp(disk.get(written)) !== null;
    await within(usualMs, `nothing is copied to ${sound} ${meanwhile}`, isCopied);
    assert.equal(unanswered.requests, requests, `it is asked again ${meanwhile}`);
    assert.ok(!isOffline(kept), `a file is released ${meanwhile}`);
    place.fault = null;
    disk.capacity = 2 ** 40;
    await within(RECOVERY_MS, `${silent} is back, and its reader waits`, () => !isOffline(awaited));
    assert.deepEqual(disk.failed, [], `a reader got an error ${meanwhile}`);
  } finally {
    env.kill();
    await agent;
  }
  const marks = site.log.filter((line) =>
    line.includes(`target ${silent}: bad copy`) && /no reply/.test(line)
  );
  assert.deepEqual(marks, [], `a copy is marked as bad ${meanwhile}`);
}
