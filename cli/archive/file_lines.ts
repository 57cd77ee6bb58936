/** The status of a file as text. */

import type { FileStatus } from "../../archive/agent/status.ts";
import { formatSize } from "../terminal/sizes.ts";

/** What a file says by itself, without the configuration or the records of packs. */
export type OwnStatus = Omit<FileStatus, "rules" | "safety" | "copies" | "failure">;

const SAFETY = {
  safe: null,
  unknown: "not known",
  short: "short of copies",
  lost: "lost: no good copy is known",
};

export const safetyRows = ({ copies, safety }: Pick<FileStatus, "safety" | "copies">) => ({
  copies: copies.map(({ target, state }) => `${target} (${state})`).join(", ") || "none",
  safety: SAFETY[safety],
});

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
