/** Finds programs that are waiting for offline data while no agent serves them, for `status`. */

import type { WriterReport } from "../../../format/archive_space.ts";
import { isFresh, readSpaceState } from "../../stored/state/space.ts";
import { type AgentStatus, runningAgents } from "../../stored/state/roster.ts";
import { TOLD_WAIT_MS } from "../../transfer/nodes/member.ts";
import type { Archive } from "../../stored/state/home.ts";
import { nameOf, survey } from "../../stored/copies/survey.ts";

/** How long `status` waits to see whether an agent serves the waiting programs. */
const PATIENCE_MS = 2 * TOLD_WAIT_MS,
  /** The pause between two checks during that time. */
  POLL_MS = 200;

export interface UnservedHost {
  readonly host: string;
  readonly waitedMs: number;
  /** The paths of some of the awaited files, relative to the volume's root. */
  readonly files: string[];
}

/**
 * Whether the agent reports a waiting program. Also true for an agent whose version is too old to
 * report waiting programs, since it is assumed to serve them.
 */
const serves = ({ alerts, waitingSince }: AgentStatus): boolean =>
  alerts === null || waitingSince !== null;

/**
 * Whether a program on this node keeps waiting while no agent here reports a waiting program. This
 * detects both a node without an agent and an agent that hangs.
 */
export async function areWaitersIgnored(
  archive: Archive,
  host: string | undefined,
): Promise<boolean> {
  const { volume, clock } = archive;
  let waiting = new Set((await volume.waiters()).map(({ ino }) => ino));
  for (let waited = 0; waiting.size > 0; waited += POLL_MS) {
    const agents = (await runningAgents(archive)).filter((a) => a.host === (host ?? a.host));
    if (agents.some(serves)) break;
    if (waited >= PATIENCE_MS) return true;
    await clock.sleep(POLL_MS);
    waiting = waiting.intersection(new Set((await volume.waiters()).map(({ ino }) => ino)));
  }
  return false;
}

async function unservedReports(archive: Archive): Promise<Map<string, WriterReport>> {
  const fresh = [...(await readSpaceState(archive)).waiters].filter(([, one]) =>
    isFresh(archive, one)
  );
  const serving = fresh.length === 0 ? [] : (await runningAgents(archive)).filter(serves);
  return new Map(fresh.filter(([, { host }]) => !serving.some((agent) => agent.host === host)));
}

/**
 * Like `areWaitersIgnored`, but for all nodes. Uses the reports that their mounts write to the
 * volume.
 */
export async function unservedHosts(archive: Archive): Promise<UnservedHost[]> {
  const before = await unservedReports(archive), hosts: UnservedHost[] = [];
  if (before.size === 0) return hosts;
  // Wait and check again. A mount's report remains briefly after the wait has ended, and a new
  // agent needs a moment to report a waiting program.
  await archive.clock.sleep(PATIENCE_MS);
  for (const [name, { host, waitedMs, files }] of await unservedReports(archive)) {
    if (!before.has(name)) continue;
    const found = await survey(archive, files.map((ino) => ({ ino })));
    hosts.push({ host, waitedMs, files: found.files.map(nameOf) });
  }
  return hosts.sort((a, b) => a.host.localeCompare(b.host));
}
