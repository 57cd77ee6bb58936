/**
 * A configuration as it is stored on the targets, and as it is given back from there.
 *
 * Invariant: it has no comments and no commands. Either may hold a secret, and a command from a target
 * would run what an intruder has put there.
 */

import { stringify } from "smol-toml";
import type { TomlDocument } from "./document.ts";

/** In the place of a command. It is no valid setting, so the file cannot be used before it is edited. */
const LEFT_OUT = "";

function withoutCommands(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(withoutCommands);
  if (typeof value !== "object" || value === null || value instanceof Date) return value;
  return Object.fromEntries(
    Object.entries(value).map((
      [key, inner],
    ) => [key, key === "credentials_command" ? LEFT_OUT : withoutCommands(inner)]),
  );
}

export const portableText = ({ value }: TomlDocument): string => stringify(withoutCommands(value));
