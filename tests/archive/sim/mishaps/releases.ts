/** What must hold whenever a commit has released a file. */

import assert from "node:assert/strict";
import { LOCAL_PREFIX } from "../../../../format/archive_names.ts";
import { PINS } from "../../../../archive/stored/state/queues.ts";
import { currentStamp } from "../../../../archive/stored/state/stamp.ts";
import { type Node, onlineBlocks } from "../../model/disk.ts";
import type { World } from "./world.ts";

/** Pins are set, and packs rot, only while no process runs. */
export function checkRelease(world: World, before: Node, node: Node): void {
  const isRelease = before.dataVersion === node.dataVersion && onlineBlocks(node) === 0;
  if (!isRelease || onlineBlocks(before) === 0) return;
  // A repair releases what has rotted, and stages it again.
  if (world.versions.wrongBlocks(before).length > 0) return;
  const [path] = world.files().find(([, { ino }]) => ino === node.ino)!;
  assert.ok(!PINS.has(node), `${path} was released although it is pinned`);
  world.count("releases checked");
  const fault = faultIn(world, before, node, world.targetsOf(path));
  if (fault === null) return;
  // A file that was moved during its release needs all copies of a rule that it was under.
  const isExcused = world.moved.get(node.ino)
    ?.some((earlier) => faultIn(world, before, node, world.targetsOf(earlier)) === null);
  assert.ok(isExcused, `${path} was released${fault}`);
  world.count("excused: moved during its release");
}

/** Says what is wrong with the released file's copies on these targets, or returns null. */
function faultIn(world: World, before: Node, node: Node, names: readonly string[]): string | null {
  const version = world.versions.of(node), stamp = currentStamp(node)!;
  const wasReadBack =
    before.xattrs.get(`${LOCAL_PREFIX}shared`) === `${stamp.dataSeq} ${stamp.dataVersion}`;
  const hasOtherThanTape = names.some((name) => !world.site.places[name].isTape);
  for (const name of names) {
    if (!world.seemingHoldings(name).canStage(node, version)) return ` without a copy on ${name}`;
    if (wasReadBack || world.site.places[name].isTape && hasOtherThanTape) continue;
    const shared = stamp.pieces.filter(({ within }) => within);
    if (!shared.every((piece) => world.holdings(name).hasPiece(version, piece))) {
      return `, and shares a chunk that has rotted on ${name}`;
    }
  }
  return null;
}
