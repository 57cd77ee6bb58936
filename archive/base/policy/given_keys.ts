/**
 * Puts the keys with which `recover-config` has read a target into the configuration that it found
 * there. The stored text names the lost host's files, and knows nothing of a key that was lost.
 *
 * Invariant: only the settings for keys change, and only where it is clear which target is meant.
 */

import * as v from "valibot";
import { locationOf, type TargetSettings } from "./config.ts";
import { DIRECTORY, S3, tapeSchema } from "./schema.ts";

type Table = Record<string, unknown>;

const KINDS = ["directory", "s3", "drives"];

const isTable = (value: unknown): value is Table => typeof value === "object" && value !== null;

function storedLocationOf(name: string, table: Table): string | null {
  // The stored command is empty, which is invalid.
  const { credentials_command: _, ...rest } = table;
  const { success, output } = v.safeParse(v.union([DIRECTORY, S3, tapeSchema(name)]), rest);
  return success ? locationOf(output) : null;
}

/** Returns the stored targets that `given` can be: the one at its place, or else all of its kind. */
function candidatesFor(given: TargetSettings, stored: [string, Table][]): Table[] {
  const here = stored.filter(([name, t]) => storedLocationOf(name, t) === locationOf(given));
  const alike = stored.filter(([, t]) => KINDS.some((kind) => kind in given && kind in t));
  return (here.length > 0 ? here : alike).map(([, table]) => table);
}

/**
 * Changes `document`, a stored configuration. Returns false if it has left out some of the keys of
 * `given`, because they could belong to several targets. `exists` tests a path of this host.
 */
export function putKeysInto(
  document: { target?: unknown },
  given: TargetSettings,
  exists: (path: string) => boolean,
): boolean {
  const stored = Object.entries(isTable(document.target) ? document.target : {})
    .filter((entry): entry is [string, Table] => isTable(entry[1]));
  const candidates = candidatesFor(given, stored);
  const put = (key: "encrypt" | "credentials", path: string | undefined): Table[] | null => {
    if (path === undefined) return [];
    const [old, ...others] = new Set(candidates.map((table) => table[key]));
    // Only credentials can take the place of something else, a command.
    const hasNoPlace = old === undefined && (key === "encrypt" || candidates.length !== 1);
    if (others.length > 0 || hasNoPlace) return null;
    // A target that shared the file needs its replacement too, unless the file is still there.
    const isLost = typeof old === "string" && !exists(old);
    const tables = isLost ? stored.map(([, t]) => t).filter((t) => t[key] === old) : candidates;
    for (const table of tables) table[key] = path;
    return tables;
  };
  const encrypted = put("encrypt", given.encrypt);
  const signed = put("credentials", "s3" in given ? given.credentials : undefined);
  for (const table of given.writers === undefined ? [] : encrypted ?? []) {
    table.writers = [...new Set([table.writers ?? [], given.writers].flat())];
  }
  for (const table of signed ?? []) delete table.credentials_command;
  return encrypted !== null && signed !== null;
}
