/**
 * Keeps a target from being read with other settings than it was begun with. To such a reader every
 * object would look damaged, and it would go on to replace good copies.
 */

import { Buffer } from "node:buffer";
import { TargetError } from "../../../base/errors.ts";
import { ENCODED_LABEL } from "../../../base/format.ts";
import { readRange, type Target } from "../../../base/target.ts";
import { sha256Of } from "../../pack/manifest.ts";
import { AGE_MAGIC } from "./age.ts";
import { ZSTD_MAGIC } from "./zstd.ts";

export const LABELS = "labels/";
export const MARKER_KEY = `${LABELS}${ENCODED_LABEL}`;

/** A label in a format that no release will have, so that those before this wrapper refuse it too. */
export function markerBytes(): Uint8Array {
  const note = "This target is encrypted or compressed: see scoutfs-archive.toml(5).";
  const line = Buffer.from(`${JSON.stringify({ format: 1000, note })}\n`);
  return Buffer.concat([line, Buffer.from(`${sha256Of(line)}\n`)]);
}

/** How a label begins, and the settings that lead to that. */
const BEGINNINGS: readonly [Uint8Array, string][] = [
  [Buffer.from('{"format":'), "without `encrypt` and `compress`"],
  [ZSTD_MAGIC, 'with compress = "zstd" and without `encrypt`'],
  [AGE_MAGIC, "with `encrypt`"],
];

/** Returns the first label that is stored, or null. */
export async function firstLabel(target: Target): Promise<string | null> {
  for await (const key of target.list(LABELS)) if (key !== MARKER_KEY) return key;
  return null;
}

/** Throws if the first label of `target`, as stored, has another known beginning than `magic`. */
export async function requireBegunWith(target: Target, magic: Uint8Array): Promise<void> {
  const key = await firstLabel(target);
  if (key === null) return;
  const start = await readRange(target, key, { offset: 0, length: AGE_MAGIC.length });
  for (const [known, settings] of BEGINNINGS) {
    if (known === magic || Buffer.compare(known, start.subarray(0, known.length)) !== 0) continue;
    const advice = "configure it so again; to convert a target, drain it onto a new one";
    throw new TargetError(target.name, "foreign", `it was begun ${settings}: ${advice}`);
  }
}
