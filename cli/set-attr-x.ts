/** `scoutfs set-attr-x FILE`: sets what `get-attr-x` shows (interfaces §12.4). */

import type { AttributeChanges } from "../fs/live/attributes.ts";
import { ATTR_X_FIELDS } from "./terminal/attr_x.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { liveFile } from "./terminal/live.ts";

export const command: CommandSpec = {
  setup(c) {
    c.argument("[file]", "file or directory of a mount")
      .option("--archived", "all of --size is in the archive");
    for (const { letter, name, what } of ATTR_X_FIELDS) {
      c.option(`-${letter}, --${name} <value>`, what);
    }
    c.action(async () => {
      const [file] = c.args;
      const options: Record<string, unknown> = c.opts();
      if (file === undefined) throw new UsageError("must provide path to file");
      const changes: AttributeChanges = { offline: options.archived === true };
      for (const { name, key, parse } of ATTR_X_FIELDS) {
        const text = options[name];
        if (typeof text === "string") Object.assign(changes, { [key]: parse(text) });
      }
      if (changes.dataVersion === 0n) {
        throw new UsageError("data version must not be 0");
      }
      await using path = await liveFile(file);
      await path.setAttributes(changes);
    });
  },
};
