/**
 * A campaign on a real mount that knows the program only by its command line (tests/README.md). It
 * runs rounds; each has every kind of step once, in a random order, with users' changes between them.
 */

import { type Installation, sleep } from "../../helpers/installation.ts";
import { Dice } from "../../site/campaign/dice.ts";
import { killAgent, killMount, loseAllTargets, loseTarget, rotCopy } from "./faults.ts";
import { loseVolume, restoreEarlier, undelete } from "./restores.ts";
import { changeOfflineFiles, reclaim, releaseAndRead, verify } from "./upkeep.ts";
import { changeFiles } from "./users.ts";
import { DATA_SIZE, TARGETS, World } from "./world.ts";

const STEPS = {
  ...{ releaseAndRead, changeOfflineFiles, verify, reclaim },
  ...{ restoreEarlier, undelete, loseVolume },
  ...{ killAgent, killMount, rotCopy },
  ...{
    loseFirstTarget: loseTarget(TARGETS[0]),
    loseSecondTarget: loseTarget(TARGETS[1]),
    loseAllTargets,
  },
};

export interface Settings {
  /** It fixes the choices, but not how the processes interleave. */
  readonly seed: number;
  /** No step begins after this time. */
  readonly seconds: number;
  readonly onStep?: (line: string) => void;
}

async function begin(world: World): Promise<void> {
  await world.site.makeVolume(DATA_SIZE);
  await world.site.mountVolume();
  world.configure(60_000);
  await world.archive("init");
  await world.startAgent();
  await changeFiles(world, Infinity);
}

/** Returns how many steps it ran. */
async function runRounds(world: World, { seed, seconds, onStep }: Settings): Promise<number> {
  const end = performance.now() + seconds * 1000;
  for (let count = 0;;) {
    for (const [name, step] of new Dice(`${seed} round ${count}`).shuffled(Object.entries(STEPS))) {
      if (performance.now() >= end) return count;
      const title = `step ${++count}: ${name}`;
      world.dice = new Dice(`${seed} step ${count}`);
      world.note(`== ${title}`);
      onStep?.(title);
      await changeFiles(world, 1 + world.dice.below(5));
      // The agent is met at any stage of its work on these changes.
      await sleep(world.dice.below(2000));
      await step(world);
      world.requireAgent();
    }
  }
}

const tailOf = (log: string): string => log.trimEnd().split("\n").slice(-20).join("\n");

/** Returns how many steps it ran. A failure's message has the history. */
export async function runCampaign(site: Installation, settings: Settings): Promise<number> {
  const world = new World(site), umask = Deno.umask(0o022);
  try {
    world.dice = new Dice(`${settings.seed}`);
    await begin(world);
    const steps = await runRounds(world, settings);
    await world.compare();
    await world.stopAgent();
    await site.unmount();
    return steps;
  } catch (e) {
    const report = [
      ...world.history,
      `== the mount's log\n${tailOf(site.logOf("mount"))}`,
      `== the agent's log\n${tailOf(site.logOf("agent"))}`,
      `== seed ${settings.seed} failed: ${e instanceof Error ? e.stack : e}`,
    ];
    throw new Error(report.join("\n"), { cause: e });
  } finally {
    Deno.umask(umask);
  }
}
