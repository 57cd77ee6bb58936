/** The keeper's daily sample of what the data device and the targets hold (state/growth.ts). */

import { Copies } from "../copies/copies.ts";
import { recordSample } from "../state/growth.ts";
import type { Archive } from "../state/home.ts";
import { followedUpTo } from "./following.ts";
import { Tallier, Tallies } from "../copies/media.ts";

export const recordStorage = (archive: Archive): Promise<void> =>
  recordSample(archive, "growth.storage", async (day) => {
    if (!(await followedUpTo(archive)).isTallied) return null;
    const tallies = new Tallies(await Tallier.of(archive, await Copies.of(archive)));
    const stored = new Map(archive.targets.keys().map((name) => [name, 0]));
    for (const { target, groups } of await tallies.media()) {
      for (const { bytes } of groups) stored.set(target, stored.get(target)! + bytes);
    }
    const { total, free } = await archive.volume.dataSpace();
    return [day, total - free, Object.fromEntries(stored)];
  });
