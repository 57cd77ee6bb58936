/**
 * Finds the environment in which the leader would run its fence command, for
 * `scoutfs fenced --test` and `--check`. An administrator's shell has variables that a service
 * lacks, such as HOME, a cloud profile or an ssh agent. A command that needs those would pass the
 * test, and fail when it is needed.
 */

import { readFile } from "../../fs/sys/host_record.ts";
import type { FenceCommand } from "../../net/fencing/command.ts";

/**
 * Returns `command` with the environment of the mount or daemon `pid`. It keeps our own environment
 * if that process does not run, or if we may not inspect it.
 */
export function asRunBy(pid: number | undefined, command: FenceCommand): FenceCommand {
  const text = pid === undefined ? null : readFile(`/proc/${pid}/environ`);
  if (text === null) return command;
  const variables = text.split("\0").flatMap((entry) => {
    const [, name, value] = /^([^=]+)=(.*)$/s.exec(entry) ?? [];
    return name === undefined ? [] : [[name, value] as const];
  });
  return { ...command, env: Object.fromEntries(variables) };
}
