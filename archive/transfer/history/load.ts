/**
 * Loads an `Inventory` in one of two ways. It uses either the *kept index*, which is the index of
 * the catalog that this host keeps on disk, or a *replay*. A replay reads all restore points from
 * the targets into a temporary index.
 *
 * Invariants:
 * - A point is added to the kept index only if it can be read completely. If only parts of it are
 *   readable, a replay uses those parts.
 * - Recovering a lost stamp and restoring a whole volume always use a replay, because their results
 *   can lead to the removal of packs.
 */

import * as v from "valibot";
import type { FsError } from "../../../fs/io/errors.ts";
import {
  DamageError,
  isObstacle,
  rethrowIfFatal,
  SpoolError,
  TargetError,
} from "../../base/errors.ts";
import { unreadable } from "../../base/first_readable.ts";
import { ID } from "../../base/json.ts";
import { BASES, slotsIn } from "../../stored/catalog/point_list.ts";
import type { CatalogIndex } from "../../stored/index/catalog_index.ts";
import { IndexError } from "../../base/database.ts";
import { newPacks } from "../../stored/index/new_packs.ts";
import { KeptIndex, replay } from "../../stored/index/open.ts";
import type { Findings } from "../../stored/index/update.ts";
import { Chain } from "../../stored/points/chain.ts";
import { DeletionMarks } from "../../stored/state/deletion_marks.ts";
import { type Archive, Home } from "../../stored/state/home.ts";
import type { Sources } from "../../stored/state/sources.ts";
import type { Point } from "./history.ts";
import { Inventory, type InventoryInput } from "./inventory.ts";
import type { RestoreEvent, TellRestoreEvent } from "./results.ts";

/** Listing one pack costs about as much as auditing this many inodes. */
const INODES_PER_PACK = 10;

const listsAll = () => Promise.resolve(null);

/**
 * Returns the keys in the folder `BASES` of each target that answers. When old restore points are
 * merged, the resulting *base* is stored there.
 */
async function basesOf({ usable }: Sources): Promise<Set<string>> {
  const keys = new Set<string>();
  for (const { target } of usable) {
    const slots = await slotsIn(target, BASES).catch((e) => unreadable(e) && []);
    for (const { key } of slots) keys.add(`${target.name} ${key}`);
  }
  return keys;
}

/**
 * Builds an inventory from an index. The callback `unrecorded` returns the ids of the packs that
 * may be in no restore point yet, or null if the targets must be listed to find these packs.
 */
async function inventoryOf(
  index: CatalogIndex,
  findings: Findings,
  reading: InventoryInput,
  unrecorded: (newest: Point | undefined) => Promise<string[] | null>,
): Promise<Inventory> {
  const { env, sources, tell } = reading;
  // A target or head that cannot be read now may hold newer restore points and packs, so no answer
  // is complete without it. A head that is lost for good is only noted here, because its readers
  // report the damage if no other target has that point.
  for (const failure of [...sources.unusable, ...findings.failures]) {
    const isUnread = sources.unusable.some((e) => e === failure) || isObstacle(failure);
    tell({ kind: isUnread ? "damage" : "note", path: null, message: failure.message });
  }
  using loading = new DisposableStack();
  const inventory = loading.use(new Inventory(index, findings, reading));
  const { packs, packed, history } = inventory, ids = await unrecorded(history.points.newest);
  await packs.open(sources.usable, env.targets.size);
  if (ids === null) await packed.loadSince(Infinity);
  else await packed.loadPacks(ids.filter((id) => packs.get(id).since === Infinity));
  for (const which of ["new", "tried"] as const) {
    await packed.loadPacks(index.packs.unread(which).map(({ id }) => id));
  }
  loading.move();
  return inventory;
}

/** Builds an inventory by reading all points and listing all packs. */
export async function replayedInventory(reading: InventoryInput): Promise<Inventory> {
  const { env, sources } = reading;
  for (let bases = await basesOf(sources);;) {
    using loading = new DisposableStack();
    const { index, findings } = loading.use(await replay(env, sources)), before = bases;
    // If the replay found problems and a new base has appeared, start over. Points were then merged
    // during the replay, and may have been removed before they were read.
    const isFlawed = findings.failures.length > 0 || index.points().some(({ damage }) => damage);
    if (isFlawed && !(bases = before.union(await basesOf(sources))).isSubsetOf(before)) continue;
    const inventory = await inventoryOf(index, findings, reading, listsAll);
    inventory.held.use(loading.move());
    return inventory;
  }
}

/**
 * Whether the volume's list of new packs (`newPacks`) can be relied on. The newest restore point
 * must not be partial, and this volume must have written it with a version of scoutfs that keeps
 * the list.
 */
async function isOwnNewest(archive: Archive, newest: Point | undefined) {
  if (newest === undefined || newest.partial || !newest.tellsDeletions) return false;
  for (const name of newest.holders) {
    if (await Chain.tipOf(archive, name) === newest.id) return true;
  }
  return false;
}

/**
 * Returns the ids of the packs that may be in no restore point: the new packs, and the packs with a
 * deletion mark. The latter are included because `reclaim` marks unused packs that have no record.
 */
async function unrecordedCandidates({ volume, home }: Archive): Promise<string[]> {
  const queued = (await Array.fromAsync(newPacks(volume))).flat();
  const marked = await new DeletionMarks({ volume, home }).list("condemned");
  return [...queued, ...marked].map(({ id }) => id).filter((id) => v.is(ID, id));
}

/**
 * Builds an inventory from this host's index. If the archive has few packs, the targets are listed
 * anyway. That finds the last packs of a volume that was rolled back to a snapshot. Such a volume
 * does not know these packs, and looks up to date if no restore point was written after the
 * snapshot.
 */
async function indexedInventory(kept: KeptIndex, reading: InventoryInput): Promise<Inventory> {
  const { env, sources } = reading, { volume } = env, home = volume && await Home.find(volume);
  const archive = volume && home ? { ...env, volume, home, id: sources.archive } : null;
  // Read the candidates before updating the index, since a pack leaves the list of new packs once a
  // restore point records it. If reading them fails, the targets are listed instead.
  const candidates = archive &&
    await unrecordedCandidates(archive).catch((e) => rethrowIfFatal(e) && null);
  if (kept.index.state.last === null) {
    env.monitor.log(
      "building this host's index of the catalog; if interrupted, it resumes next time",
    );
  }
  const findings = await kept.update(sources);
  const isCheap = !kept.index.packs.hasMoreThan(env.policy.audit.cheapInodes / INODES_PER_PACK);
  if (archive === null || isCheap || findings.lostEnd !== null) {
    return await inventoryOf(kept.index, findings, reading, listsAll);
  }
  const unrecorded = async (newest: Point | undefined) =>
    await isOwnNewest(archive, newest) ? candidates : null;
  return await inventoryOf(kept.index, findings, reading, unrecorded);
}

/**
 * The result of `consult`'s callback, and the inventory, which stays open until this is disposed
 * of.
 */
export interface InventoryResult<T> extends Disposable {
  readonly inventory: Inventory;
  readonly result: T;
}

type UseWithInventory<T> = (inventory: Inventory, tell: TellRestoreEvent) => Promise<T>;

/**
 * Calls `use` with an inventory from this host's index. Returns null if that index cannot be used.
 */
async function consultKept<T>(
  reading: InventoryInput,
  use: UseWithInventory<T>,
): Promise<InventoryResult<T> | null> {
  const { env, sources } = reading;
  using opening = new DisposableStack();
  const kept = opening.use(new KeptIndex(env, sources.archive));
  let isUpToDate = false;
  try {
    return await kept.repairing(async () => {
      // Hold the events back, since the index may yet turn out to be damaged.
      let held: RestoreEvent[] | null = [];
      const tell: TellRestoreEvent = (event) =>
        held === null ? reading.tell(event) : void held.push(event);
      using attempt = new DisposableStack();
      isUpToDate = false;
      const inventory = attempt.use(await indexedInventory(kept, { ...reading, tell }));
      isUpToDate = true;
      const result = await use(inventory, tell), events = held;
      held = null;
      for (const event of events) tell(event);
      opening.use(attempt.move());
      const opened = opening.move();
      return { inventory, result, [Symbol.dispose]: () => opened.dispose() };
    });
  } catch (e) {
    const isOfPoints = e instanceof DamageError || e instanceof TargetError;
    if (!(e instanceof IndexError) && (isUpToDate || !isOfPoints && !(e instanceof SpoolError))) {
      throw e;
    }
    // Damaged points need no warning here, because the replay reports them.
    if (!isOfPoints) {
      env.monitor.log(`warning: ${(e as FsError).message}: the whole catalog is read instead`);
    }
    return null;
  }
}

/**
 * Loads an inventory and calls `use` with it. `use` may be called more than once, so it must only
 * read and report events. If `replays` is true, all restore points are read from the targets, and
 * this host's index is not used.
 */
export async function consult<T>(
  reading: InventoryInput,
  { replays }: { replays: boolean },
  use: UseWithInventory<T>,
): Promise<InventoryResult<T>> {
  const consulted = replays ? null : await consultKept(reading, use);
  if (consulted !== null) return consulted;
  using opening = new DisposableStack();
  const inventory = opening.use(await replayedInventory(reading));
  const result = await use(inventory, reading.tell), opened = opening.move();
  return { inventory, result, [Symbol.dispose]: () => opened.dispose() };
}
