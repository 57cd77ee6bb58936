/** Formats the status of one file for `scoutfs archive status`, for root and ordinary users. */

import { copiesText, SAFETY_TEXT } from "../../archive/stored/copies/safety_text.ts";
import type { FileStatus } from "../../archive/service/status/status.ts";
import { formatSize } from "../terminal/sizes.ts";
import type { OwnStatus } from "../../archive/host/client/user_file_status.ts";

type Judged = Pick<FileStatus, "safety" | "copies">;

export const safetyRows = ({ copies, safety }: Judged) => (
  { copies: copiesText(copies), safety: SAFETY_TEXT[safety] }
);

/**
 * Says whether the file is copied. The stamp alone only shows that a copy was once made, so the
 * current state of the copies is checked too, if it is given.
 */
function copiedText({ pieces, safety, copies = [] }: OwnStatus & Partial<Judged>): string {
  if (safety === "lost") return "lost";
  if (pieces.length === 0) return "not copied";
  const isGone = ({ state }: Judged["copies"][number]) => state === "bad" || state === "missing";
  return copies.length > 0 && copies.every(isGone) ? "no good copy" : "copied";
}

export function fileLines(
  file: OwnStatus & Partial<Judged>,
  more: Record<string, string | null>,
): string[] {
  const { path, data, size, pieces, sha256 } = file;
  const pack = [...new Set(pieces.map((piece) => piece.pack))].join(" ");
  return [
    `${path}: ${data}, ${formatSize(size)}${size === 0 ? "" : `, ${copiedText(file)}`}`,
    ...Object.entries({ ...more, pack, sha256 }).filter(([, value]) => value)
      .map(([name, value]) => `  ${name.padEnd(8)}${value}`),
  ];
}
