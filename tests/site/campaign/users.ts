/** The users: each works on one of her projects after the other, on any host, for as long as it goes. */

import { pause } from "../../../fs/sys/pause.ts";
import type { Dice } from "./dice.ts";
import { type Kind, KINDS, type User } from "./project.ts";
import type { World } from "./world.ts";

/** With these pauses the site takes about one processor. */
const MOST_PAUSE_MS = 12_000;

/** She first makes all her projects without a pause, and so outruns the archive. */
export async function runUser(world: World, user: User, dice: Dice, goesOn: () => boolean) {
  for (const project of dice.shuffled(world.projects.filter((one) => one.user === user))) {
    await project.work(dice);
    project.isTaken = false;
  }
  while (goesOn()) {
    const kind = dice.pick(Object.keys(KINDS) as Kind[]);
    await world.withProject(dice, { user, kind }, (project) =>
      dice.pick([
        () => project.work(dice),
        () => project.work(dice),
        () => project.work(dice),
        () => project.check(dice),
        () => project.check(dice),
        () => project.check(dice, { verb: "request" }),
      ])());
    await pause(dice.below(MOST_PAUSE_MS));
  }
}
