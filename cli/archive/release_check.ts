/**
 * Asks the archive whether the low-level `scoutfs release` may discard a file's data. The answer is
 * that for `archive release --force`: pins, writers and `release = false` do not count, but every
 * copy must be good, and one must have been read recently.
 */

import { agentOf } from "../../archive/agent.ts";
import { Monitor } from "../../archive/base/monitor.ts";
import { openEnv } from "../../archive/host/env.ts";
import { survey } from "../../archive/stored/copies/survey.ts";
import { openArchive } from "../../archive/stored/state/home.ts";
import { type Obstacle, ReleaseCheck } from "../../archive/transfer/space/obstacle.ts";
import { ENOENT, EPERM, EXDEV } from "../../format/errno.ts";
import { printable } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { Stat } from "../../fs/live/stat.ts";
import { tryPrintError } from "../terminal/output.ts";

function textOf(obstacle: Obstacle): string {
  if ("reason" in obstacle) return obstacle.reason;
  return "error" in obstacle ? obstacle.error.message : obstacle.kind;
}

/** Returns why the file must keep its data, or null. Throws if the archive cannot be asked. */
export async function reasonToKeep(config: string, { device, ino }: Stat): Promise<string | null> {
  if (Deno.uid() !== 0) throw new FsError(EPERM, "only root can read the archive");
  await using env = await openEnv(config, new Monitor((line) => tryPrintError(printable(line))));
  if ((await env.volume.mount.stat()).device !== device) {
    throw new FsError(EXDEV, `${config} is for another mount`);
  }
  const agent = agentOf(await openArchive(env));
  const { files: [found], unreadable } = await survey(agent, [{ ino }]);
  if (found === undefined) throw unreadable[0]?.error ?? new FsError(ENOENT, "it is gone");
  // This command also releases the beginning that a rule keeps online.
  const file = { ...found, rule: found.rule && { ...found.rule, keepOnline: 0 } };
  const obstacle = await new ReleaseCheck(agent, [file], "forced").obstacleTo(file, "data");
  return obstacle === null || obstacle.kind === "nothing to free" ? null : textOf(obstacle);
}
