/** What mounts are called. */

import { hex16 } from "./raw.ts";

export const ridText = hex16;

/** `f.XXXXXX.r.YYYYYY`: what messages and directories call a mount of a volume. */
export function mountName(fsid: bigint, rid: bigint): string {
  return `f.${ridText(fsid).slice(0, 6)}.r.${ridText(rid).slice(0, 6)}`;
}
