/**
 * Options that have a second spelling. Help, manual and completions show only the preferred one.
 *
 * Invariant: the first spelling keeps working, and so does every abbreviation that was valid with it.
 */

import { type CommandUnknownOpts, Option } from "@commander-js/extra-typings";

/** It sets the value of the option that it stands for. */
export class PreferredSpelling extends Option<string> {
  constructor(flags: string, private readonly first: Option<string>) {
    super(flags, first.description);
    this.defaultValue = first.defaultValue;
  }

  override attributeName(): string {
    return this.first.attributeName();
  }
}

/** Hides the option `long`, and shows it as `flags`. Without those it is only hidden. */
export function respell(command: CommandUnknownOpts, long: string, flags?: string): void {
  const first = command.options.find((option) => option.long === long)!.hideHelp();
  if (flags !== undefined) command.addOption(new PreferredSpelling(flags, first));
}
