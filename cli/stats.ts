/** `scoutfs stats [MOUNTPOINT]`: what the mounts of this host have and have done so far. */

import { JSON_OBJECT } from "./terminal/arguments.ts";
import type { CommandSpec } from "./terminal/command.ts";
import { printLine } from "./terminal/output.ts";
import { jsonText, printable } from "../format/text.ts";
import { takeSample, watchedMounts } from "./mount/watch.ts";

export const command: CommandSpec = {
  setup(c) {
    c.argument("[mountpoint]", "one mount (default: all of this host)")
      .option(...JSON_OBJECT)
      .action(async (mountpoint, options) => {
        for (const mount of watchedMounts(mountpoint)) {
          const sample = await takeSample(mount);
          if (sample === null) continue;
          const { leads, values } = sample;
          if (options.json) {
            const { name, data, meta, pid } = mount;
            const facts = {
              ...jsonText("mountpoint", mount.mountpoint),
              name,
              ...jsonText("data", data),
              ...jsonText("meta", meta),
              pid,
              leads,
            };
            printLine(JSON.stringify({ ...facts, ...Object.fromEntries(values) }));
            continue;
          }
          printLine(
            `${printable(mount.mountpoint)}  ${mount.name}${leads ? "  runs the server" : ""}`,
          );
          const width = Math.max(...[...values.keys()].map((name) => name.length));
          for (const [name, value] of values) printLine(`  ${name.padEnd(width)}  ${value}`);
        }
      });
  },
};
