/** The status of a file as text. */

import type { FileStatus } from "../../archive/agent/status.ts";
import { formatSize } from "../terminal/sizes.ts";

/** What a file says by itself, without the configuration or the records of packs. */
export type OwnStatus = Omit<FileStatus, "rules" | "safety" | "copies" | "failure">;

export function fileLines(file: OwnStatus, more: Record<string, string | null> = {}): string[] {
  const { path, data, size, pieces, sha256 } = file;
  const pack = [...new Set(pieces.map((piece) => piece.pack))].join(" ");
  return [
    `${path}: ${data}, ${formatSize(size, " ")}${
      size === 0 ? "" : pack ? ", copied" : ", not copied"
    }`,
    ...Object.entries({ ...more, pack, sha256 }).filter(([, value]) => value)
      .map(([name, value]) => `  ${name.padEnd(8)}${value}`),
  ];
}
