/**
 * Decides whether a volume may write to a target, so that two volumes, or a volume and its
 * snapshot, never share a target. Also creates a new archive and labels its targets. The volume
 * records its ownership in the `Home` values `target.NAME` (the target's id), `claim.ID` and
 * `begun.ID.NUMBER.POINT`.
 *
 * Invariants:
 * - A target has one owner: the volume that created its newest label and began its newest point.
 * - Before the volume stores a label or a point, it commits the label's random `claim` or the
 *   point's id. So no crash can make a volume mistake its own target for another volume's.
 */

import { EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { NEWEST_FORMAT } from "../../base/format.ts";
import { type Label, type Labelling, LABELS, POINTS, readLabelling } from "../catalog/documents.ts";
import { hasObject } from "../catalog/objects.ts";
import { type ArchiveEnv, newId } from "../../base/env.ts";
import { isTargetFailure, rethrowIfFatal, TargetError } from "../../base/errors.ts";
import { findFlaw } from "../../base/policy/flaws.ts";
import type { Target } from "../../base/target.ts";
import { type Archive, Home, PREFIX, setRootOnly } from "./home.ts";
import { changeOne, describeOne } from "./inodes.ts";
import { LastStored, NO_PACK } from "./last_stored.ts";
import { noteLeftUploads } from "./left_uploads.ts";
import { PackRecords } from "./pack_records.ts";
import { StoreFence, targetsInUse } from "./store_fence.ts";

/**
 * An attempt to store a point's head. Each attempt is a separate attribute, so that two processes
 * cannot overwrite each other's attempts.
 */
interface Attempt {
  readonly attribute: string;
  readonly nr: number;
  readonly point: string;
  readonly time: number;
}

/**
 * Stands for the id of a point that this volume did not write: the last point that a target had
 * when the volume became its owner.
 */
const INHERITED = "inherited";
/**
 * How many earlier attempts to store the same head number are remembered. They matter because a
 * request that has timed out can still reach the target.
 */
const KEPT_ATTEMPTS = 16;
const ADOPT = "if this volume is to replace it, run `scoutfs archive adopt`";

const OTHER_WRITER =
  `another copy of this volume has written to its catalog (is one a snapshot?): ${ADOPT}`;

const foreign = (target: Target, why: string) => new TargetError(target.name, "foreign", why);

/** Returns the volume's attempts on the target with this id, newest first. */
async function attemptsOn({ volume, home }: Archive, id: string): Promise<Attempt[]> {
  const prefix = `${PREFIX}begun.${id}.`, { xattrs } = await describeOne(volume, home.stateIno);
  return [...xattrs].filter(([name]) => name.startsWith(prefix)).map(([attribute, time]) => {
    const [nr, point] = attribute.slice(prefix.length).split(".");
    return { attribute, nr: +nr, point, time: +time };
  }).sort((a, b) => b.nr - a.nr || b.time - a.time);
}

const forget = ({ volume, home }: Archive, attempts: readonly Attempt[]): Promise<void> =>
  changeOne(volume, { ino: home.stateIno, remove: attempts.map(({ attribute }) => attribute) });

async function requireOwnLabel(archive: Archive, target: Target, label: Label): Promise<void> {
  if (label.archive !== archive.id) {
    const advice =
      "name an empty place; to recover that volume, run `scoutfs archive restore --all`";
    throw foreign(target, `it holds the archive of another volume (${label.volume}): ${advice}`);
  }
  if (label.volume !== archive.volume.fsid) {
    throw foreign(target, `it belongs to another volume (${label.volume}): ${ADOPT}`);
  }
  if (label.claim !== await archive.home.get(`claim.${label.target}`)) {
    throw foreign(target, `it belongs to another copy of this volume: ${ADOPT}`);
  }
}

/**
 * Whether the target has no head after `nr`, and head `nr` was stored by one of `attempts`. The
 * second test is skipped if `attempts` is empty, or if the head is missing or unreadable. If head
 * `nr` exists and the next does not, no listing is needed: old heads are removed in ascending
 * order, so the next was never stored.
 */
async function isNewest(
  target: Target,
  nr: number,
  attempts: readonly Attempt[],
): Promise<boolean> {
  if (await hasObject(target, POINTS.key(nr + 1))) return false;
  const head = attempts.length === 0 ? null : await POINTS.find(target, nr);
  if (head !== null) return attempts.some(({ point }) => point === head.id);
  return (await POINTS.numbers(target, nr)).length === 0;
}

async function requireOwnPoints(archive: Archive, target: Target, id: string): Promise<void> {
  for (let attempts = await attemptsOn(archive, id);;) {
    const { nr = 0, point = INHERITED } = attempts.at(0) ?? {};
    if (await isNewest(target, nr, point === INHERITED ? [] : attempts)) return;
    // The target has an unexpected head. Read the attempts again, since another process of this
    // volume may have written that point meanwhile.
    const before = new Set(attempts.map(({ attribute }) => attribute));
    attempts = await attemptsOn(archive, id);
    if (attempts.some(({ attribute }) => !before.has(attribute))) continue;
    throw foreign(target, OTHER_WRITER);
  }
}

/**
 * Throws if another volume has written points to the first catalog target that answers.
 * `requireOwned` calls this for a target that holds no points, because only points can distinguish
 * a volume from its snapshot.
 */
async function requireOwnCatalog(archive: Archive): Promise<void> {
  for (const name of archive.policy.catalog.targets) {
    const id = await archive.home.get(`target.${name}`);
    if (id === null || await archive.home.get(`claim.${id}`) === null) continue;
    try {
      const target = archive.targets.get(name)!;
      if ((await readLabelling(target)).label?.target !== id) continue;
      return await requireOwnPoints(archive, target, id);
    } catch (e) {
      if (!(e instanceof TargetError) || e.kind === "foreign") throw e;
    }
  }
}

const samePlace = (target: Target, other: string): TargetError =>
  foreign(target, `it is the same place as target ${other}, or a copy of it`);

const otherPlace = (target: Target): TargetError =>
  foreign(
    target,
    "it is not the place that had this name: if that is intended, run `scoutfs archive init`",
  );

const damagedLabel = (target: Target): TargetError =>
  foreign(target, "its label is damaged: if it is this volume's, run `scoutfs archive adopt`");

const outdatedLabel = (target: Target, { format }: Label): TargetError =>
  foreign(target, `it is still in format ${format}: run \`scoutfs archive upgrade\``);

/**
 * Returns the target's id, or throws unless this volume may write to the target and rely on it. The
 * check reads the target's label and newest head, which costs a few small requests. For a target
 * without the catalog, it also checks one catalog target.
 */
export async function requireOwned(archive: Archive, name: string): Promise<string> {
  const target = archive.targets.get(name);
  if (target === undefined) throw new TargetError(name, "unavailable", "it is not configured");
  const flaw = findFlaw(archive.policy, "target", name);
  if (flaw !== undefined) {
    throw new TargetError(name, "unavailable", `it is only read: ${flaw.message}`);
  }
  const ids = await archive.home.targetIds(archive.targets.keys()), id = ids.get(name) ?? null;
  const [first = name] = ids.entries().find(([, other]) => other === id) ?? [];
  if (first !== name) throw samePlace(target, first);
  // Run both checks at once, since every pack waits for them. Throw the label's error first,
  // because a wrong label explains the other error.
  const checks = [
    requireLabelled(archive, target, id),
    id !== null && requireOwnPoints(archive, target, id),
  ];
  await Promise.allSettled(checks);
  for (const check of checks) await check;
  if (!archive.policy.catalog.targets.includes(name)) await requireOwnCatalog(archive);
  return id!;
}

/**
 * Throws unless the target has this volume's current label. `id` is the id that the volume has
 * stored for the target's name.
 */
async function requireLabelled(archive: Archive, target: Target, id: string | null): Promise<void> {
  const { label, isDamaged } = await readLabelling(target);
  if (isDamaged) throw damagedLabel(target);
  if (label === null) {
    const advice = id === null
      ? "If it is new, run `scoutfs archive init`"
      : `If it is lost, run \`scoutfs archive init --replace ${target.name}\``;
    throw foreign(target, `it has no label: is it mounted? ${advice}`);
  }
  await requireOwnLabel(archive, target, label);
  if (label.target !== id) throw otherPlace(target);
  // Refuse a label with an outdated format. An older agent would accept that label, although it
  // cannot read the newer stamps, and would then remove packs that those stamps still need.
  if (label.format < await archive.home.format()) throw outdatedLabel(target, label);
}

/**
 * Throws if a target's label shows that it is another of the archive's targets. Its packs would then
 * pass for copies that do not exist. This demands less than `requireOwned`: it ignores a target whose
 * label cannot be read, and who owns the target.
 */
export async function requireNoMixUp({ targets, home }: Archive): Promise<void> {
  const ids = await home.targetIds(targets.keys()), known = [...ids.values()];
  if (known.length < 2) return;
  await Promise.all(
    targets.values().map(async (target) => {
      const found = await readLabelling(target).catch(rethrowIfFatal);
      const id = found instanceof FsError ? undefined : found.label?.target;
      if (id && id !== ids.get(target.name) && known.includes(id)) throw otherPlace(target);
    }),
  );
}

/**
 * Like `requireOwned`, but also lists the target's later heads. `requireOwned` only checks that the
 * next head number is absent, which is also true if that head was lost. A snapshot of the volume
 * could then mistake its own last point for the target's newest.
 */
export async function requireOwnedByListing(archive: Archive, target: Target): Promise<string> {
  const id = await requireOwned(archive, target.name);
  const [known] = await attemptsOn(archive, id);
  const newest = (await POINTS.numbers(target, known?.nr)).at(-1) ?? 0;
  // Read the attempts after the listing, since another process of this volume may be adding a
  // point.
  const [last] = await attemptsOn(archive, id);
  if (newest > (last?.nr ?? 0)) throw foreign(target, OTHER_WRITER);
  return id;
}

/**
 * Notes in the volume that `point` is about to be stored, and commits the note. Returns the number
 * for the point's head, which directly follows the target's last head unless heads have been lost.
 */
export async function beginPoint(archive: Archive, target: Target, point: string): Promise<number> {
  const id = await requireOwnedByListing(archive, target), attempts = await attemptsOn(archive, id);
  const { nr: last = 0, point: lastPoint = INHERITED } = attempts.at(0) ?? {};
  const nr = lastPoint === INHERITED || await hasObject(target, POINTS.key(last)) ? last + 1 : last;
  await archive.home.set(`begun.${id}.${nr}.${point}`, archive.clock.now());
  await forget(archive, attempts.filter((attempt, i) => attempt.nr < nr || i >= KEPT_ATTEMPTS));
  await archive.volume.sync();
  return nr;
}

/**
 * Whether this volume has claimed the target, the target's newest label is damaged or missing, and
 * the target's points show that no other volume has written there.
 */
export async function hasWrittenLast(
  archive: Archive,
  target: Target,
  { label, isDamaged }: Labelling,
): Promise<boolean> {
  const id = await archive.home.get(`target.${target.name}`);
  if (id === null || label !== null && !isDamaged) return false;
  if (await archive.home.get(`claim.${id}`) === null) return false;
  return await requireOwnPoints(archive, target, id)
    .then(() => true, (e) => e instanceof TargetError ? false : Promise.reject(e));
}

/**
 * Stores a label that makes this volume the target's owner, whoever owned the target before.
 * Returns the target's id.
 */
export async function claim(archive: Archive, target: Target, found: Labelling): Promise<string> {
  const { home, volume, random } = archive, id = found.label?.target ?? newId(random);
  const era = (await home.get("era"))!;
  const format = Math.max(await home.format(), found.label?.format ?? 1);
  const label = {
    format,
    archive: archive.id,
    volume: volume.fsid,
    era,
    target: id,
    claim: newId(random),
  };
  await home.set(`claim.${id}`, label.claim);
  const last = (await POINTS.numbers(target)).at(-1) ?? 0;
  await forget(archive, await attemptsOn(archive, id));
  await home.set(`begun.${id}.${last}.${INHERITED}`, archive.clock.now());
  await home.set(`target.${target.name}`, id);
  await new LastStored(archive, target, id).set(found.label === null ? NO_PACK : null);
  await volume.sync();
  await LABELS.store(target, found.nr + 1, label);
  return id;
}

/**
 * Throws if two configured targets have the same id, since two copies in one place are really one
 * copy. `names` maps the ids seen so far to their targets' names. This function adds `target` to
 * it.
 */
export function requireDistinct(names: Map<string, string>, target: Target, id: string): void {
  if (names.has(id)) throw samePlace(target, names.get(id)!);
  names.set(id, target.name);
}

export async function requireOursOrEmpty(archive: Archive, target: Target): Promise<Labelling> {
  const found = await readLabelling(target);
  if (found.label !== null) {
    await requireOwnLabel(archive, target, found.label);
    if (found.isDamaged) throw damagedLabel(target);
    await requireOwnPoints(archive, target, found.label.target);
    return found;
  }
  for (const folder of ["packs/", "catalog/"]) {
    // Ignore the probe objects that `prepare` leaves behind when its credentials may not delete.
    for await (const key of target.list(folder)) {
      if (!key.includes("/probe-")) throw damagedLabel(target);
    }
  }
  return found;
}

/** Yields the copies that the volume has recorded under the id of this target's name. */
async function* copiesOn(archive: Archive, { name }: Target) {
  const id = await archive.home.get(`target.${name}`);
  if (id === null) return;
  for await (const record of new PackRecords(archive).all()) {
    const copy = record.copies.get(id);
    if (copy !== undefined) yield { record, id, copy };
  }
}

async function hadCopies(archive: Archive, target: Target): Promise<boolean> {
  for await (const _ of copiesOn(archive, target)) return true;
  return false;
}

async function giveUpCopies(archive: Archive, target: Target): Promise<void> {
  const records = new PackRecords(archive);
  for await (const { record, id, copy } of copiesOn(archive, target)) {
    await records.setCopy(record, id, { ...copy, state: "bad" });
  }
}

const namesOf = (targets: readonly Target[]) => targets.map(({ name }) => name).join(" and ");

/**
 * Returns the error for targets that had copies but show no label. Such a target may merely be
 * unmounted, so it is replaced only on request.
 */
function absence(absent: readonly Target[], replaced: readonly Target[]): TargetError {
  const [first, ...others] = absent, options = absent.map(({ name }) => `--replace ${name}`);
  const also = others.length > 0 ? `, nor those of ${namesOf(others)}` : "";
  const advice = `If they are lost, run \`scoutfs archive init ${options.join(" ")}\``;
  const done = replaced.length > 0 ? `. Replaced so far: ${namesOf(replaced)}` : "";
  return foreign(first, `its copies are not there${also}: is it mounted? ${advice}${done}`);
}

/**
 * Creates the volume's archive and labels its targets. It can be repeated, for example to add a
 * target. `replace` names the targets that were lost, or were drained and are to be used again. If
 * another target also lacks its label and its copies, the named targets are still replaced, and
 * then the call throws. `format` is the format for a new archive.
 */
export async function initArchive(
  env: ArchiveEnv,
  replace: readonly string[] = [],
  format?: number,
): Promise<Archive> {
  const home = await Home.make(env.volume), known = await home.get("id");
  const archive = { ...env, home, id: known ?? newId(env.random) };
  if (known !== null && format !== undefined && format !== await home.format()) {
    const what = `the archive has format ${await home.format()}`;
    throw new FsError(EINVAL, `${what}, which only \`scoutfs archive upgrade\` changes`);
  }
  // Check all targets before the volume gets an archive id. If they hold another volume's archive,
  // this volume must remain able to restore it.
  const labelled = new Map<string, string>(), empty: Target[] = [], absent: Target[] = [];
  const silences = new Map<Target, TargetError>();
  for (const target of env.targets.values()) {
    const found = await requireOursOrEmpty(archive, target).catch((e) => {
      if (e instanceof TargetError && e.isUnanswered) silences.set(target, e);
      // The target may not exist yet. `prepare` creates it below.
      if (!isTargetFailure(e, "missing") && !isTargetFailure(e, "unavailable")) throw e;
    });
    if (found?.label) {
      const { name } = target, id = found.label.target;
      requireDistinct(labelled, target, id);
      if (targetsInUse(env.policy).includes(name) && !replace.includes(name)) {
        await new StoreFence(archive, name, id).requireOpen();
      }
    } else if (replace.includes(target.name)) empty.push(target);
    else if (await hadCopies(archive, target)) absent.push(target);
  }
  // Never advise replacing a target that has not answered, since its copies may all be there.
  const refusal = () => {
    const lacking = absent.filter((target) => !silences.has(target));
    return lacking.length > 0 ? absence(lacking, empty) : silences.get(absent[0])!;
  };
  if (absent.length > 0 && empty.length === 0) throw refusal();
  const present = [...env.targets.values()].filter((target) => !absent.includes(target));
  for (const target of present) {
    await target.prepare();
    await requireOursOrEmpty(archive, target);
  }
  for (const target of empty) await giveUpCopies(archive, target);
  await setRootOnly(env, known === null);
  if (known === null) {
    await home.set("format", format ?? NEWEST_FORMAT);
    await home.set("era", env.clock.now());
    await home.set("id", archive.id);
  }
  const names = new Map<string, string>();
  for (const target of present) {
    const found = await requireOursOrEmpty(archive, target);
    const id = found.label?.target ?? await claim(archive, target, found);
    requireDistinct(names, target, id);
    await home.set(`target.${target.name}`, id);
    await noteLeftUploads(archive, target, id);
    if (replace.includes(target.name)) await new StoreFence(archive, target.name, id).takeDown();
  }
  await env.volume.sync();
  if (absent.length > 0) throw refusal();
  return archive;
}
