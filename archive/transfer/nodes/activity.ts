/**
 * How `top` learns what the agents of all nodes do. It changes Home's `top.asked`, and each agent that
 * sees this writes its activity as an attribute of the file `.archive/activity`.
 *
 * Invariant: an agent writes nothing for this while nobody asks.
 */

import { LOCAL_PREFIX } from "../../../format/archive_names.ts";
import { S_IFREG } from "../../../format/linux.ts";
import { newId } from "../../base/env.ts";
import type { DriveState } from "../../base/media.ts";
import type { JobState, Phase } from "../../base/monitor.ts";
import type { WaitState } from "../stage/waits.ts";
import type { Archive } from "../../stored/state/home.ts";
import { changeOne, describeOne, ensure } from "../../stored/state/inodes.ts";

const FILE = "activity", PREFIX = `${LOCAL_PREFIX}activity.`;

export const RATES = ["copied", "staged", "released", "verified"] as const;

/** It has durations and no times, since the clocks of nodes need not agree. */
export interface Activity {
  readonly host: string;
  readonly pid: number;
  /** The question that this answers. */
  readonly asked: string;
  readonly bytesPerSecond: Readonly<Record<typeof RATES[number], number>>;
  /** Bytes that it has read of files whose copies are not finished. */
  readonly unfinishedBytes: number;
  /** The steps of its jobs that have lasted a while. */
  readonly steps: readonly { readonly name: string; readonly ms: number }[];
  /** Of the keeper. Agents of older versions leave this out. */
  readonly jobs?: readonly JobState[];
  readonly phases: readonly Pick<Phase, "name" | "unit" | "count">[];
  /** The longest, and how many there are. */
  readonly waits: readonly WaitState[];
  readonly waitCount: number;
  readonly drives: readonly DriveActivity[];
  /** Cartridges that wait for a drive. */
  readonly cartridges: readonly { readonly target: string; readonly cartridge: string }[];
}

export interface DriveActivity extends Omit<DriveState, "bytes"> {
  readonly target: string;
  readonly bytesPerSecond: number;
}

/** Returns the question. */
export async function askForActivity({ home, random }: Archive): Promise<string> {
  const question = newId(random);
  await home.set("top.asked", question);
  return question;
}

/** `agent`: its id. */
export async function writeActivity({ volume, home }: Archive, agent: string, activity: Activity) {
  const ino = await ensure(volume, { parent: home.ino, name: FILE }, S_IFREG | 0o600);
  await changeOne(volume, { ino, set: [[PREFIX + agent, JSON.stringify(activity)]] });
}

/** The last answer of each agent. Those of agents that no longer run are removed. */
export async function readActivities(
  { volume, home }: Archive,
  runs: (agent: Activity) => boolean,
): Promise<Activity[]> {
  const ino = await volume.lookup({ parent: home.ino, name: FILE });
  if (ino === null) return [];
  const info = await describeOne(volume, ino), answers: Activity[] = [], remove: string[] = [];
  for (const [name, value] of info.xattrs) {
    if (!name.startsWith(PREFIX)) continue;
    const activity: Activity = JSON.parse(value);
    if (runs(activity)) answers.push(activity);
    else remove.push(name);
  }
  // Should that fail, they are removed the next time.
  if (remove.length > 0) await volume.change([{ ino, remove }]);
  return answers;
}
