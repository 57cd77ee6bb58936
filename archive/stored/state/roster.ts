/**
 * The list of a volume's agents. Each agent has an *entry*, the attribute `agent.ID` of
 * `.archive/state`. It also locks one byte of that file, and the lock ends when its process or its
 * node dies.
 *
 * Invariants:
 * - An agent takes its lock before it writes its entry. So an entry without a lock belongs to an
 *   agent that has ended, provided that the lock would be visible from this mount.
 * - An agent that cannot write its entry signals this by a second lock, which needs no space in the
 *   volume.
 */

import { EVERYWHERE } from "../../../fs/live/volume.ts";
import { type Archive, PREFIX } from "./home.ts";
import type { RosterEntry } from "./home_values.ts";
import { changeOne, describeOne } from "./inodes.ts";
import { latestTerm } from "./term.ts";

const KEY = "agent.";
/**
 * The offset of the byte that an agent locks while it cannot write its roster entry. It lies beyond
 * the bytes that agents' ids map to.
 */
const MUTE_BYTE = 2 ** 48;

/** A running agent, as `runningAgents` reports it. Times are milliseconds since 1970. */
export interface AgentStatus extends Pick<RosterEntry, "host" | "pid"> {
  readonly role: "keeper" | "mover" | "stager";
  /** When the agent last wrote its entry. Set only if locks cannot show whether it still runs. */
  readonly lastSeen: number | null;
  /** The agent's current alerts. Null if the agent's version is too old to report them. */
  readonly alerts: readonly string[] | null;
  readonly waitingSince: number | null;
}

/** What it takes to read the roster. `scoutfs status` reads it without a configuration. */
type Place = Pick<Archive, "volume" | "home">;
type Reader = Place & {
  readonly clock: Pick<Archive["clock"], "now">;
  readonly policy: Pick<Archive["policy"], "takeoverMs">;
};

const byteOf = (id: string): number => parseInt(id.slice(0, 12), 16);

export const holdLock = ({ volume, home }: Archive, id: string): Promise<AsyncDisposable> =>
  volume.lockByte(home.stateIno, byteOf(id));

/**
 * Takes the lock by which an agent signals that it cannot write its roster entry. The agent holds
 * the lock until it can write again.
 */
export const holdMuteLock = ({ volume, home }: Archive): Promise<AsyncDisposable> =>
  volume.lockByte(home.stateIno, MUTE_BYTE);

export const hasMuteAgent = ({ volume, home }: Archive): Promise<boolean> =>
  volume.isByteLocked(home.stateIno, MUTE_BYTE);

export const writeEntry = ({ home }: Archive, id: string, entry: RosterEntry): Promise<void> =>
  home.set(`${KEY}${id}`, entry);

export const removeEntry = ({ volume, home }: Archive, id: string): Promise<void> =>
  changeOne(volume, { ino: home.stateIno, remove: [PREFIX + KEY + id] });

export async function readRoster({ volume, home }: Place): Promise<Map<string, RosterEntry>> {
  const roster = new Map<string, RosterEntry>(), prefix = PREFIX + KEY;
  for (const [name, value] of (await describeOne(volume, home.stateIno)).xattrs) {
    if (name.startsWith(prefix)) roster.set(name.slice(prefix.length), JSON.parse(value));
  }
  return roster;
}

/**
 * Determines from an agent's lock whether the agent runs. `scope` is the lock scope of this mount.
 */
export async function lifeOf(
  { volume, home }: Place,
  id: string,
  entry: RosterEntry,
  scope: string,
) {
  if (await volume.isByteLocked(home.stateIno, byteOf(id))) return "runs";
  return entry.locks === scope ? "ended" : "unknown";
}

/**
 * Whether the agent owes heartbeats: regular rewrites of its roster entry, which show that it is
 * alive. It owes them if it is busy, or if some nodes cannot see its lock. It writes them only
 * while another agent, or `status` on another node, may be watching.
 */
export const owesBeats = (entry: Pick<RosterEntry, "isBusy" | "locks">): boolean =>
  entry.isBusy || entry.locks !== EVERYWHERE;

/**
 * Returns the roster entries of the running agents. An agent counts as running if it holds its
 * lock. If its lock would not be visible from this mount, it counts as running if it has written
 * its entry recently.
 */
export async function runningEntries(archive: Reader) {
  const scope = await archive.volume.lockScope(), running = [];
  for (const [id, entry] of await readRoster(archive)) {
    const life = await lifeOf(archive, id, entry, scope);
    const isSilent = Math.abs(archive.clock.now() - entry.at) > archive.policy.takeoverMs;
    if (life === "runs" || (life === "unknown" && !isSilent)) running.push({ entry, life });
  }
  return running;
}

/** Returns the running agents, the keeper first. Changes nothing. */
export async function runningAgents(archive: Archive): Promise<AgentStatus[]> {
  const term = await latestTerm(archive), agents: AgentStatus[] = [];
  for (const { entry, life } of await runningEntries(archive)) {
    const { host, pid, at } = entry;
    const role = entry.term === term?.nr ? "keeper" : entry.takesJobs ? "mover" : "stager";
    const { alerts = null, waitingSince = null } = entry;
    agents.push({ host, pid, role, lastSeen: life === "runs" ? null : at, alerts, waitingSince });
  }
  return agents.sort((a, b) => a.role.localeCompare(b.role) || a.host.localeCompare(b.host));
}
