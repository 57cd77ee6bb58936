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
  const version = world.versions.of(node), stamp = currentStamp(node)!;
  assert.ok(!PINS.has(node), `${path} was released although it is pinned`);
  world.count("releases checked");
  if (world.moved.has(node.ino)) return world.count("excused: moved during its release");
  const wasReadBack =
    before.xattrs.get(`${LOCAL_PREFIX}shared`) === `${stamp.dataSeq} ${stamp.dataVersion}`;
  const hasOtherThanTape = world.targetsOf(path).some((name) => !world.site.places[name].isTape);
  for (const name of world.targetsOf(path)) {
    const isThere = world.seemingHoldings(name).canStage(node, version);
    assert.ok(isThere, `${path} was released without a copy on ${name}`);
    if (wasReadBack || world.site.places[name].isTape && hasOtherThanTape) continue;
    for (const piece of stamp.pieces.filter(({ within }) => within)) {
      const isGood = world.holdings(name).hasPiece(version, piece);
      assert.ok(isGood, `${path} was released, and shares a chunk that has rotted on ${name}`);
    }
  }
}
