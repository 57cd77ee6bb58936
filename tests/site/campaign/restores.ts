/** The administrator's restores: of an earlier state, of a deleted tree, and of the whole volume. */

import assert from "node:assert/strict";
import { pause } from "../../../fs/sys/pause.ts";
import { GRACE_SECONDS, KEEP_SECONDS } from "./configuration.ts";
import type { Dice } from "./dice.ts";
import type { Project } from "./project.ts";
import type { Point, Step, World } from "./world.ts";

const EXPIRED = "excused: points that expired before they were restored";

/** Returns the time of a restore point that has the trees as they are now. */
async function awaitPoint(world: World, dice: Dice, ...trees: string[]): Promise<number> {
  for (const tree of trees) await world.administer(dice, `scoutfs archive copy --wait -r ${tree}`);
  const copied = Date.now();
  // A point is written only if something has changed.
  await world.administer(dice, "touch /mnt/vol/home");
  const { newestPoint } = await world.untilStatus(
    dice,
    "there is a new restore point",
    ({ newestPoint }) => (newestPoint ?? 0) > copied,
  );
  return newestPoint!;
}

async function notePoint(world: World, dice: Dice, project: Project): Promise<Point> {
  const point = {
    project,
    time: await awaitPoint(world, dice, project.path),
    lines: project.lines,
  };
  world.points.push(point);
  return point;
}

/** Whether the point has expired is decided afterwards, so a slow machine raises no false alarm. */
async function restoreBeside(world: World, dice: Dice, { project, time, lines }: Point) {
  const isKept = () => Date.now() - time < KEEP_SECONDS * 1000, at = new Date(time).toISOString();
  if (!isKept()) return world.history.count(EXPIRED);
  const isRestored = await world.administerTargets(
    dice,
    `scoutfs archive restore --at ${at} --old-permissions --to /mnt/vol/then ${project.path}
    sync -f /mnt/vol`,
  ).then(() => true, (e) => isKept() ? Promise.reject(e) : false);
  if (isRestored && isKept()) {
    // The restore makes it for root alone.
    await world.administer(dice, "chmod 755 /mnt/vol/then; sync -f /mnt/vol");
    await project.check(dice, { path: `/mnt/vol/then/${project.name}`, lines });
    world.history.count("earlier states restored");
  } else world.history.count(EXPIRED);
  await world.administer(dice, "rm -rf /mnt/vol/then; sync -f /mnt/vol");
}

/** restoring-files.md: "Get an earlier version", which must outlast reclaiming.md's two runs. */
export const reclaimAndGoBack: Step = async (world, dice) => {
  const earlier = world.points.at(-1);
  const points = await world.withProject(
    dice,
    { kind: "rsync" },
    (large) =>
      world.withProject(dice, { kind: "calls" }, async (odd) => {
        const points = [await notePoint(world, dice, odd), await notePoint(world, dice, large)];
        await odd.work(dice);
        await large.work(dice);
        await awaitPoint(world, dice, odd.path, large.path);
        return points;
      }),
  );
  for (const _ of ["marks", "deletes"]) {
    await world.administerTargets(dice, "scoutfs archive reclaim --audit");
    await pause(GRACE_SECONDS * 1000);
  }
  for (const point of [...points, ...earlier ? [earlier] : []]) {
    await restoreBeside(world, dice, point);
  }
};

/** restoring-files.md: "Undelete a file", before or after a point has missed it. */
export const undelete: Step = (world, dice) =>
  world.withProject(dice, {}, async (project) => {
    const { path } = project;
    const { time } = await notePoint(world, dice, project);
    const [size, ...file] = (await world.administer(
      dice,
      `find ${path} -type f -printf '%s %p\\n' | sort -n | tail -1`,
    )).split(" ");
    const listed = await world.administerTargets(
      dice,
      `scoutfs archive versions --json '${file.join(" ")}'`,
    );
    const last = JSON.parse(listed.split("\n").at(-1)!);
    assert.deepEqual([last.size, last.restorable], [Number(size), true], listed);
    await world.administer(dice, `rm -rf ${path}; sync -f /mnt/vol`);
    if (dice.oneIn(2)) await awaitPoint(world, dice);
    // By its time, since a later point may have caught the removal half done.
    const at = new Date(time).toISOString();
    await world.administerTargets(
      dice,
      `scoutfs archive restore --at ${at} ${path}; sync -f /mnt/vol`,
    );
    await project.check(dice);
  });

/** restoring-a-volume.md. The users rest, since what has no copy yet would be lost. */
export const loseVolume: Step = async (world, dice) => {
  const { site, projects } = world, [first] = site.hosts;
  const earlier = await world.withProject(dice, { kind: "calls" }, async (project) => {
    const point = await notePoint(world, dice, project);
    await project.work(dice);
    return point;
  });
  await world.withAllProjects(async () => {
    await awaitPoint(world, dice, "/mnt/vol/home");
    await world.hosts.withdraw(site.hosts, async () => {
      await site.each((host) => host.sh("systemctl disable scoutfs-archive"));
      await site.each((host) => host.cutPower());
      await site.replaceVolume();
      await site.boot();
      await world.run(first, "scoutfs archive restore --all; scoutfs archive adopt");
      await site.each((host) => host.sh("systemctl enable --now scoutfs-archive"));
    });
    for (const project of dice.shuffled(projects).slice(0, 5)) await project.check(dice);
  });
  await restoreBeside(world, dice, earlier);
};
