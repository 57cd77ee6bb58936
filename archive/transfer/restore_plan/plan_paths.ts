/**
 * Builds the plan of a restore or an export. Reports requested paths that the archive lacks, and
 * restore points that are missing or damaged.
 */

import { gapText } from "../../stored/catalog/gaps.ts";
import { spellingOf } from "../../base/lists.ts";
import type { TimeZone } from "../../base/policy/times.ts";
import type { Point } from "../history/history.ts";
import type { Inventory, InventoryInput } from "../history/inventory.ts";
import { LateHistories } from "../history/late_history.ts";
import { consult, type InventoryResult } from "../history/load.ts";
import { closeAsLater } from "./closed_later.ts";
import { RestorePlan } from "./plan.ts";
import { type OwnEras, planInode, type PlanOptions, planPath } from "./planner.ts";
import type { RestoreRequest } from "../history/results.ts";

const STEPS_PER_PAUSE = 4096;

/** Adds all the paths to the plan. Returns the time of the newest restore point that was used. */
async function planAll(
  options: PlanOptions,
  paths: readonly string[],
  zone: TimeZone,
  { lastStates, spellings }: Pick<RestoreRequest, "lastStates" | "spellings">,
): Promise<number | null> {
  const { inventory: { history }, plan, at, tell } = options, used: Point[] = [];
  const points = new Map(lastStates && history.points.from().map((point) => [point.id, point]));
  for (const path of paths) {
    const last = lastStates?.get(path), point = last && points.get(last.point);
    used.push(
      ...await (point ? planInode(options, path, point, last.ino) : planPath(options, path)),
    );
    const isArchived = async (spelling: string) => {
      if (spelling !== path) used.push(...await planPath(options, spelling));
      return plan.typeAt(spelling) !== null;
    };
    const meant = await spellingOf(path, "the list", isArchived, spellings?.get(path) ?? []);
    if (plan.typeAt(meant) !== null) continue;
    const message = `not in the archive${at === undefined ? "" : " at that time"}`;
    tell({ kind: "failed", path, message });
  }
  const damages = new Set(used.map((point) => point.damage));
  if ((at ?? Infinity) > (history.points.newest?.time ?? 0)) damages.add(history.lostEnd);
  const time = used.sort((a, b) => a.nr - b.nr).at(-1)?.time ?? null;
  // Report a gap in the restore points if `at` lies in it. Do not report it if a point from within
  // the gap was used, which another target may have supplied.
  const gap = history.gaps.find(({ from, to }) =>
    at !== undefined && from < at && at < to && (time ?? 0) <= from
  );
  if (gap !== undefined) damages.add(`${gapText(gap, zone)}, and with them renames and deletions`);
  for (const damage of damages) {
    if (damage !== null) {
      tell({ kind: "damage", path: null, message: `files may be missing or old: ${damage}` });
    }
  }
  if (history.points.newest === undefined) {
    // The packs alone know no links, empty directories, renames or deletions, so they can give a
    // named file, but not a tree.
    const hasTree = paths.some((path) => plan.typeAt(path) === "directory");
    const message = "no catalog was found: only the packs are used";
    tell({ kind: hasTree ? "damage" : "note", path: null, message });
  }
  return time;
}

/**
 * Loads the inventory and builds the plan for `paths`, which must be normalized. The result's
 * `pointTime` is the time of the newest restore point that was used.
 */
export function planPaths(
  reading: InventoryInput,
  paths: readonly string[],
  request: Pick<RestoreRequest, "at" | "from" | "lastStates" | "spellings" | "oldPermissions">,
  findOwnEras?: (inventory: Inventory) => Promise<OwnEras | undefined>,
): Promise<InventoryResult<{ plan: RestorePlan; pointTime: number | null }>> {
  const { env } = reading;
  const replays = paths.includes("") || request.from !== undefined;
  return consult(reading, { replays }, async (inventory, tell) => {
    using phase = env.monitor.begin("planning the restore", "path");
    // Planning blocks the event loop, so yield now and then to handle signals and show progress.
    const pause = () => ++phase.count % STEPS_PER_PAUSE === 0 ? env.clock.sleep(0) : undefined;
    const plan = new RestorePlan(inventory.tables), late = new LateHistories(inventory, tell);
    const ownEras = await findOwnEras?.(inventory);
    const options = { inventory, plan, late, ownEras, at: request.at, tell, pause };
    const pointTime = await planAll(options, paths, env.zone, request);
    // The newest state of everything already has the last rights.
    if (request.at !== undefined || paths.some((path) => path !== "")) {
      await closeAsLater(options, request.oldPermissions === true);
    }
    return { plan, pointTime };
  });
}
