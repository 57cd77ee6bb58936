/** Targets go away, fill up and rot. No user's program may fail for that. */

import assert from "node:assert/strict";
import { pause } from "../../../fs/sys/pause.ts";
import { bash } from "../systems.ts";
import type { Dice } from "./dice.ts";
import type { Step, World } from "./world.ts";

const MOST_OUTAGE_MS = 40_000;

/** A small file of root's, with contents of its own. */
class Probe {
  readonly path: string;
  readonly #contents: string;

  constructor(private readonly world: World, private readonly dice: Dice) {
    const nr = dice.below(1e9);
    this.path = `/mnt/vol/probe${nr}`;
    this.#contents = `seq -f '${nr} %g' ${1 + dice.below(5000)}`;
  }

  /** Without a second try. */
  run(script: string): Promise<string> {
    return this.world.hosts.use(this.dice, (host) => this.world.run(host, script));
  }

  async write(): Promise<this> {
    await this.run(`${this.#contents} >${this.path}`);
    return this;
  }

  async release(): Promise<this> {
    await this.run(`scoutfs archive release --wait ${this.path}`);
    return this;
  }

  async readAndRemove(): Promise<void> {
    await this.run(`${this.#contents} | cmp - ${this.path}; rm ${this.path}`);
  }
}

const releasedProbe = async (world: World, dice: Dice): Promise<Probe> =>
  await (await new Probe(world, dice).write()).release();

/** The outage lasts for a while, and until `status` has the reason and `meanwhile` has ended. */
function outage(
  world: World,
  dice: Dice,
  reason: string,
  breaks: (() => Promise<() => Promise<unknown>>)[],
  meanwhile: () => Promise<void>,
): Promise<void> {
  return world.duringOutage((async () => {
    const ends = await Promise.all(breaks.map((begin) => begin()));
    await Promise.all([pause(dice.below(MOST_OUTAGE_MS)), meanwhile()]);
    await world.untilStatus(
      dice,
      `status has the reason ${reason}`,
      ({ reasons }) => reasons.some(({ id }) => id === reason),
      dice.pick(world.site.hosts),
    );
    for (const end of ends) await end();
  })());
}

const BREAKS = {
  directory: ({ targets, configuration }: World) => targets.loseDirectory(configuration.directory),
  bucket: ({ targets }: World) => targets.loseBucket(),
};

/** A reader is served by the other target, and a file that has only one copy stays online. */
export const loseTarget = (which: keyof typeof BREAKS): Step => async (world, dice) => {
  const old = await releasedProbe(world, dice), fresh = new Probe(world, dice);
  // Beforehand, since there may be no room for it until the target is back.
  await fresh.write();
  await outage(world, dice, "target_failing", [() => BREAKS[which](world)], async () => {
    await old.readAndRemove();
    const { path } = fresh;
    const said = await fresh.run(`printf X | dd of=${path} conv=notrunc status=none
      scoutfs archive copy ${path} >&2 || true
      scoutfs archive release ${path} >&2 || echo refused
      scoutfs stat -s offline_blocks ${path}; rm ${path}`);
    assert.equal(said, "refused\n0", `${path} was released with one copy`);
  });
};

/** A reader waits, and then gets its bytes. */
export const loseBothTargets: Step = async (world, dice) => {
  const probe = await releasedProbe(world, dice), isAway = Promise.withResolvers<void>();
  const breaks = Object.values(BREAKS).map((lose) => () => lose(world));
  await Promise.all([
    outage(world, dice, "target_failing", breaks, () => Promise.resolve(isAway.resolve())),
    isAway.promise.then(() => probe.readAndRemove()),
  ]);
};

/** Only an agent that has failed to write can know. */
export const fillTarget: Step = async (world, dice) => {
  const probe = await releasedProbe(world, dice), fill = () => world.targets.fillFileServer();
  await outage(world, dice, "agent_alert", [fill], () => probe.readAndRemove());
};

/** Bits flip in the directory's copies of a probe and of some other packs. `verify` repairs them. */
export const rot: Step = async (world, dice) => {
  const probe = await releasedProbe(world, dice);
  const { pieces: [{ pack, at, length }] } = JSON.parse(
    await probe.run(`scoutfs archive status --json ${probe.path}`),
  );
  const packs = `${world.targets.nas}/${world.configuration.directory}/packs`;
  const copies = (await bash(`find ${packs} -ignore_readdir_race -name '*.tar' -printf '%s %p\\n'`))
    .split("\n").map((line) => line.split(" "));
  for (const [, path] of copies.filter(([, path]) => path.includes(pack))) {
    flipBit(world, path, at + dice.below(length));
  }
  for (const [size, path] of dice.shuffled(copies).slice(0, 3)) {
    flipBit(world, path, dice.below(Number(size)));
  }
  await probe.readAndRemove();
  await probe.run("scoutfs archive verify");
};

function flipBit({ history }: World, path: string, offset: number): void {
  try {
    using file = Deno.openSync(path, { read: true, write: true });
    const byte = new Uint8Array(1);
    file.seekSync(offset, Deno.SeekMode.Start);
    file.readSync(byte);
    file.seekSync(offset, Deno.SeekMode.Start);
    file.writeSync(byte.map((value) => value ^ 1));
    history.note(`flipped a bit at ${offset} of ${path}`);
    history.count("bits flipped");
  } catch (e) {
    // Reclaiming has removed it.
    if (!(e instanceof Deno.errors.NotFound)) throw e;
  }
}
