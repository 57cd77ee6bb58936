/** The manual's loop that unpacks packs by hand, adapted to a target as the page says. */

import assert from "node:assert/strict";
import { examplesOf, textOf } from "./examples.ts";

/** `encoding` is "plain", or a row of the page's table. The packs are in `top/packs`. */
export function unpackingLoop(encoding: string, top: string, keyFile: string): string {
  const [{ command }] = examplesOf("leaving#unpack-the-packs");
  const loop = command.replaceAll("/srv/archive", top);
  if (encoding === "plain") return loop;
  const [, line] = new RegExp(`^\\| ${encoding} \\| \`(.*)\` \\|$`, "m").exec(textOf("leaving")) ??
    assert.fail(`the page has no first line for a target that is ${encoding}`);
  return loop.replace(/.*/, line.replace("\\|", "|").replace("/root/safe.key", keyFile));
}
