/**
 * Stages the agent's own files after `restore --all`. A site may keep its configuration and its
 * credentials in the volume. A restore leaves them offline, and the agent cannot stage without them.
 *
 * The restore itself may run with a makeshift configuration, so the files are also looked for in the
 * configuration that the targets have stored, and in the one at the usual path.
 */

import { parse } from "smol-toml";
import * as v from "valibot";
import { stageFiles } from "../../archive/agent/commands.ts";
import { rethrowIfFatal } from "../../archive/base/errors.ts";
import { type HostEnv, readConfig } from "../../archive/host/env.ts";
import { CONFIGURATIONS } from "../../archive/stored/state/configurations.ts";
import { openArchive } from "../../archive/stored/state/home.ts";
import { describePresent, isFile } from "../../archive/stored/state/inodes.ts";
import type { Report } from "./report.ts";

const USUAL_CONFIG = "/etc/scoutfs/archive.toml";
const PATH = v.optional(v.string());
const STORED = v.object({
  target: v.record(v.string(), v.object({ credentials: PATH, ca: PATH })),
});

/** A target that cannot be read adds nothing. The restore has reported it. */
async function storedPaths({ targets }: HostEnv): Promise<string[]> {
  const paths: string[] = [];
  for (const target of targets.values()) {
    const newest = async () => {
      const nr = (await CONFIGURATIONS.numbers(target)).at(-1);
      return nr === undefined ? null : await CONFIGURATIONS.read(target, nr);
    };
    const stored = await newest().catch(rethrowIfFatal);
    if (stored === null || !("text" in stored)) continue;
    // Do not use `parseConfig`: the stored text lacks its commands, and may be of another version.
    const parsed = v.safeParse(STORED, await Promise.try(parse, stored.text).catch(() => null));
    for (const one of parsed.success ? Object.values(parsed.output.target) : []) {
      paths.push(...Object.values(one).filter((path) => path !== undefined));
    }
  }
  return paths;
}

function usualPaths(): readonly string[] {
  try {
    return readConfig(USUAL_CONFIG, () => 0).policy.agentFiles ?? [];
  } catch (e) {
    // No agent can start with that file, so it needs nothing.
    rethrowIfFatal(e);
    return [];
  }
}

export async function stageOwnFiles(report: Report, env: HostEnv): Promise<void> {
  /** Returns whether the path is now online, or outside the volume. */
  const stage = async (path: string): Promise<boolean> => {
    const inos = [...await env.inodesAmong!([path])];
    const isOffline = async () =>
      (await describePresent(env.volume, inos)).some((one) => isFile(one) && one.offlineBlocks > 0);
    if (inos.length === 0 || !await isOffline()) return true;
    await stageFiles(await openArchive(env), inos, { wait: false, dryRun: false }, () => {});
    const hasFailed = await isOffline();
    if (!hasFailed) report.note(`${path}: staged, since the agent needs it`);
    else {
      report.problem(
        `${path}: the agent needs it, but it is offline: run \`scoutfs archive stage\` on it`,
      );
    }
    return !hasFailed;
  };
  const usual = await stage(USUAL_CONFIG) ? usualPaths() : [];
  for (
    const path of new Set([...env.policy.agentFiles ?? [], ...await storedPaths(env), ...usual])
  ) {
    await stage(path);
  }
}
