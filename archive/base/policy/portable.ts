/**
 * Produces the form of the configuration that is stored on the targets, and that `recover-config`
 * prints.
 *
 * Invariant: this form contains no comments and no commands. Either may hold a secret. Also, an
 * intruder could change a command on a target, and the recovered configuration would then run it.
 */

import { parse, stringify, TomlError } from "smol-toml";
import * as v from "valibot";
import type { TomlDocument } from "./document.ts";
import { CATALOG } from "./schema.ts";

/**
 * The text that is stored in place of each command. An empty command is invalid, so a recovered
 * file must be edited before it can be used.
 */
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

/** Returns the `catalog.keep` of a stored configuration, or null if it cannot be understood. */
export function keepMsIn(text: string): number | null {
  try {
    const { success, output } = v.safeParse(
      CATALOG,
      parse(text, { integersAsBigInt: "asNeeded" }).catalog,
    );
    return success ? output.keep : null;
  } catch (e) {
    if (e instanceof TomlError) return null;
    throw e;
  }
}
