/**
 * Tells `scoutfs status` whether a volume has our archive while nothing serves it. No file would be
 * copied, and readers of released files would wait for ever. `scoutfs archive status` cannot say so
 * on a host that has lost its configuration.
 *
 * Invariant: until a program waits, a missing agent is no warning if another node runs one, or if
 * this host has the configuration. Cron may then run the agent, and `archive status` judges that.
 */

import { Home } from "../../archive/stored/state/home.ts";
import { runningEntries } from "../../archive/stored/state/roster.ts";
import { EPERM } from "../../format/errno.ts";
import { errnoOf } from "../../fs/io/errors.ts";
import { openMountedVolume } from "../../fs/live/mounted_volume.ts";
import { mountAt } from "../../fs/sys/mount_table.ts";
import { hasArchive } from "../archive/presence.ts";
import { AGENT_UNIT, agentRuns, agentUnitOf, howToStart } from "../setup/agent.ts";
import { CONFIG_DIR } from "../setup/definitions.ts";
import type { Found } from "./gather.ts";
import type { Status } from "./verdict.ts";

/**
 * An agent whose lock this mount cannot see counts as running for this long after its last beat.
 * The setting `takeover` is not known here, so this allows for four times its default of a minute.
 */
const UNSEEN_AGENT_MS = 240_000;

/**
 * Whether to call `whyUnserved`. Only root can look into the archive, and a call into the mount
 * would hang while the cluster waits for a node.
 */
export const canLookInside = ({ phase, mountpoint }: Found, status: Status): boolean =>
  Deno.uid() === 0 && phase === "mounted" && /scoutfs/.test(mountAt(mountpoint)?.type ?? "") &&
  status.health !== "critical" && status.concerns.length === 0 &&
  [...status.members, ...status.clients].every(({ state }) =>
    state === "mounted" || state === "not mounted"
  );

/** Returns the warning, or null. Throws FsError if the mount refuses a call. */
export async function whyUnserved({ mountpoint }: Found): Promise<string | null> {
  if (await agentRuns(mountpoint) || !hasArchive(mountpoint)) return null;
  await using volume = await openMountedVolume(mountpoint, { blocking: true });
  let home: Home | null;
  try {
    home = await Home.find(volume);
  } catch (e) {
    if (errnoOf(e) === EPERM) return null; // It is a user's own directory.
    throw e;
  }
  const unit = agentUnitOf(mountpoint);
  const cure = unit !== undefined
    ? howToStart(unit)
    : `put its configuration into ${CONFIG_DIR} (from another host, your backup or ` +
      `\`scoutfs archive recover-config\`), and ${howToStart(AGENT_UNIT)}`;
  if ((await volume.waiters()).length > 0) {
    return `programs wait for released files, and no archive agent serves this mount: ${cure}`;
  }
  if (unit !== undefined) return null;
  const policy = { takeoverMs: UNSEEN_AGENT_MS };
  if (home && (await runningEntries({ volume, home, clock: Date, policy })).length > 0) return null;
  return "the volume has an archive, but no agent runs and this host has no configuration for it, " +
    `so nothing is copied and released files cannot be read: ${cure}`;
}
