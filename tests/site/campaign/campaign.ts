/**
 * A campaign on a site of one to three hosts, which knows the program only by its command line
 * (tests/README.md). Users work all the time. In each round the administrator follows one procedure
 * while one fault strikes, and then the site must become healthy by itself.
 */

import assert from "node:assert/strict";
import { pause } from "../../../fs/sys/pause.ts";
import { ensurePackages } from "../../setup.ts";
import { Site, type Way } from "../site.ts";
import { bash, debianPackage, HOME } from "../systems.ts";
import { Dice } from "./dice.ts";
import { CACHE_MIB, requireHealth } from "./health.ts";
import { History } from "./history.ts";
import {
  closedPort,
  crashPrograms,
  halfDeath,
  hostEvent,
  killAgents,
  losePath,
  newSystemDisk,
  pauseArray,
  shortOutage,
} from "./host_faults.ts";
import { deleteAccount, stepClock } from "./changing_world.ts";
import { install } from "./installation.ts";
import * as procedures from "./procedures.ts";
import { type User, USERS } from "./project.ts";
import { loseVolume, reclaimAndGoBack, undelete } from "./restores.ts";
import { fillTarget, loseBothTargets, loseTarget, rot } from "./target_faults.ts";
import { Targets } from "./targets.ts";
import { runUser } from "./users.ts";
import { type Step, World } from "./world.ts";
import { EVICT_SOON, hangHost, loseController, splitOneWay } from "../half_dead.ts";

const { DATA_BYTES, ...changes } = procedures;
const PROCEDURES: Record<string, Step> = {
  ...changes,
  reclaimAndGoBack,
  undelete,
  loseVolume,
  stepClock,
};
/** These need several hosts. */
const CLUSTER_FAULTS: Record<string, Step> = {
  hangHost: halfDeath(hangHost),
  splitOneWay: halfDeath(splitOneWay),
  loseController: halfDeath(loseController),
  closedPort,
  shortOutage,
};
const HOST_FAULTS: Record<string, Step> = {
  poweroff: hostEvent("poweroff"),
  reboot: hostEvent("reboot"),
  cutPower: hostEvent("cut"),
  killMount: hostEvent("kill"),
  crashPrograms,
  killAgents,
  ...CLUSTER_FAULTS,
  newSystemDisk,
  loseMetaPath: losePath("meta"),
  loseDataPath: losePath("data"),
  pauseArray,
};
const FAULTS: Record<string, Step> = {
  ...HOST_FAULTS,
  loseDirectory: loseTarget("directory"),
  loseBucket: loseTarget("bucket"),
  loseBothTargets,
  fillTarget,
  rot,
  deleteAccount,
};
export const STEP_NAMES = Object.keys({ ...PROCEDURES, ...FAULTS });

function goTogether(procedure: string | undefined, fault: string): boolean {
  // These switch hosts themselves.
  if (procedure === "upgrade" || procedure === "loseVolume") return false;
  // The faults' checks go by this machine's clock.
  if (procedure === "stepClock") return false;
  // With one target lost for good, a fault of the other may lose files.
  return procedure !== "replaceTarget" || fault in HOST_FAULTS;
}

export interface Settings {
  /** How each host is set up. By default there are three, each in another way. */
  readonly ways?: readonly Way[] | undefined;
  /** It fixes the choices, but not how the processes interleave. */
  readonly seed: number;
  /** No round begins after this time. */
  readonly minutes: number;
  /** The procedures and faults to choose from. */
  readonly steps: readonly string[];
  /** A quarter of the data, which hardly exceeds the device. Rounds are shorter. */
  readonly isSmall: boolean;
  /** The site begins with this commit's package, and is upgraded before the first round. */
  readonly from?: string | undefined;
  readonly beforeBoot?: (site: Site) => void;
  /** After a failure the site stays until Ctrl-C. */
  readonly holds?: boolean;
}

/** Each name once in a random order, and then again. */
function* inTurns(names: readonly string[], dice: Dice): Generator<string, undefined> {
  while (names.length > 0) yield* dice.shuffled(names);
}

/** The older version stores all projects, so that the rounds work on what it has left. */
async function upgradeFrom(commit: string, world: World, dice: Dice): Promise<void> {
  await world.withAllProjects(() => requireHealth(world, dice));
  world.history.announce(`upgrade from ${commit}`);
  await procedures.upgrade(world, dice);
  await requireHealth(world, dice);
  world.history.count(`procedures: upgrade from ${commit}`);
}

async function runRounds(world: World, { seed, minutes, steps, from }: Settings): Promise<void> {
  if (from !== undefined) await upgradeFrom(from, world, new Dice(`${seed} upgrade`));
  const end = performance.now() + minutes * 60_000, { history, site } = world;
  let switchedOff = 0;
  const possible = steps.filter((name) => site.hosts.length > 1 || !(name in CLUSTER_FAULTS));
  const [procedures, faults] = [PROCEDURES, FAULTS].map((table, i) =>
    inTurns(possible.filter((name) => name in table), new Dice(`${seed} order ${i}`))
  );
  let nextFault = faults.next().value;
  for (let round = 1; performance.now() < end; round++) {
    const procedure = procedures.next().value, dice = new Dice(`${seed} round ${round}`);
    const fault = nextFault && goTogether(procedure, nextFault) ? nextFault : undefined;
    if (fault) nextFault = faults.next().value;
    history.announce(`round ${round}: ${[procedure, fault].filter(Boolean).join(" and ")}`);
    const run = async (kind: string, table: Record<string, Step>, name?: string) => {
      if (name === undefined) return;
      await pause(dice.below(10_000));
      await table[name](world, new Dice(`${seed} round ${round} ${kind}`));
      history.count(`${kind}: ${name}`);
    };
    await Promise.all([run("procedures", PROCEDURES, procedure), run("faults", FAULTS, fault)]);
    await world.targets.discardAllBut(world.configuration.directory);
    await requireHealth(world, dice);
    for (const name of site.switchedOff().slice(switchedOff)) {
      const wasNeeded = world.maySwitchOff.delete(site.hosts.find((host) => host.name === name)!);
      assert.ok(wasNeeded, `${name} was switched off without need, or twice for one cause`);
      history.count("hosts that fencing switched off");
      switchedOff++;
    }
    world.maySwitchOff.clear();
  }
}

async function live(world: World, settings: Settings): Promise<void> {
  const { history, site } = world, users = Object.keys(USERS) as User[];
  const diceOf = (name: string) => new Dice(`${settings.seed} ${name}`);
  await install(world);
  let goesOn = true;
  await Promise.all([
    runRounds(world, settings).finally(() => goesOn = false),
    ...users.map((user) => runUser(world, user, diceOf(user), () => goesOn)),
  ]);
  history.announce("all files are compared, and the volume is checked");
  await Promise.all(users.map(async (user) => {
    const dice = diceOf(`${user} compares`);
    for (const project of world.projects) if (project.user === user) await project.check(dice);
  }));
  await requireHealth(world, diceOf("end"));
  history.count("MiB of data at the end", parseInt(await bash(`du -sm ${world.shared}/twin`)));
  await site.each((host) => host.poweroff());
  await site.fsck();
}

export const INTERRUPTED = new Error("interrupted");

const interrupt = () => new Promise<void>((resolve) => Deno.addSignalListener("SIGINT", resolve));

/** Throws at the first finding. The history and the hosts' journals stay in a directory. */
export async function runCampaign(settings: Settings): Promise<void> {
  ensurePackages(["python", "rsync", "git", "sqlite", "logrotate"]);
  const name = `campaign${Deno.pid}`, ended = new AbortController();
  const { from, ways = ["unit", "fstab", "nofail"] } = settings, current = await debianPackage();
  const mountOptions = [`cache_size=${CACHE_MIB}M`, ...from === undefined ? [EVICT_SOON] : []];
  await using site = await Site.create(name, {
    deb: from === undefined ? current : await debianPackage(from),
    hosts: ways,
    hasPaths: true,
    mountOptions,
    async beforeBoot(site) {
      await site.resizeDataDisk(DATA_BYTES.first);
      settings.beforeBoot?.(site);
    },
  });
  await using targets = await Targets.start(site);
  const logs = Deno.makeTempDirSync({ dir: HOME, prefix: `logs-seed${settings.seed}-` });
  const history = new History(`${logs}/history`);
  try {
    const world = new World(site, targets, history, ended.signal, settings.isSmall, mountOptions);
    await Promise.race([
      live(world, settings),
      interrupt().then(() => Promise.reject(INTERRUPTED)),
    ]);
  } catch (e) {
    ended.abort();
    history.note(`failed: ${Deno.inspect(e)}`);
    if (settings.holds && e !== INTERRUPTED) {
      console.log(e, `\nthe site stays until Ctrl-C: SCOUTFS_SITE=${name}`);
      await interrupt();
    }
    throw e;
  } finally {
    for (const host of site.hosts) {
      Deno.writeTextFileSync(`${logs}/${host.name}`, await host.journal("-oshort-precise"));
    }
    console.log(`${history.counts}\nthe history and the journals are in ${logs}`);
  }
}
