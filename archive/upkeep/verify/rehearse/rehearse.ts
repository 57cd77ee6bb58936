/**
 * Rehearses a restore from a single target: reads a random sample of files, finding them as a
 * restore would, and records the result. The data is checked and then discarded.
 *
 * Invariant: a failure stays on record until the failed object has been read successfully, or is no
 * longer needed. Only beyond `MOST_FAILURES` do new failures displace earlier ones.
 */

import { DamageError, isColdFailure, isTargetFailure } from "../../../base/errors.ts";
import { readLabelling } from "../../../stored/catalog/documents.ts";
import { Copies } from "../../../stored/copies/copies.ts";
import { nameOf, survey } from "../../../stored/copies/survey.ts";
import type { Archive } from "../../../stored/state/home.ts";
import type { RehearsalFailure } from "../../../stored/state/home_values.ts";
import {
  lastRehearsal,
  recordRehearsal,
  type RehearsalStatus,
} from "../../../stored/state/rehearsals.ts";
import { fromCatalog, fromManifests } from "./candidates.ts";
import { RehearsalSample, type SampleLimits, type SampleRead } from "./sample.ts";
import { MOST_FAILURES, RehearsalTrial } from "./trial.ts";

export interface RehearsalRequest extends SampleLimits {
  /** Whether to order thaws for cold packs, which are billed, and to wait for them. */
  readonly thaw: boolean;
}

const THAW_POLL_MS = 60_000;
const MOST_PATH_CHARS = 300;

/**
 * Fills the sample. Returns the time of the restore point from which the files were drawn, or null
 * if there is no such point or any file was drawn from the manifests.
 */
async function draw(
  trial: RehearsalTrial,
  sample: RehearsalSample,
  files: number,
): Promise<number | null> {
  const { archive, target: { name } } = trial;
  const { archive: id } = (await readLabelling(trial.target)).label ?? {};
  if (id !== archive.id) throw new DamageError("it has no label of this archive: is it mounted?");
  await sample.takeFailed();
  const retried = sample.files.size, hasCatalog = archive.policy.catalog.targets.includes(name);
  const { point, candidates = [] } = hasCatalog ? await fromCatalog(trial, files) : {};
  await sample.take(candidates);
  // Fall back to the manifests if the restore point gave no files, or is from an earlier era and
  // gave too few. A point of an earlier era uses other inode numbers, so it leads only to the files
  // whose numbers have not changed.
  const taken = sample.files.size, isOwn = point?.era === await archive.home.get("era");
  if (taken > retried && isOwn || taken >= files) return point?.time ?? null;
  await sample.take(await fromManifests(trial, files));
  return sample.files.size > taken ? null : point?.time ?? null;
}

/** Reads and checks all pieces of the sample. Returns the reads that succeeded. */
async function readAll(trial: RehearsalTrial, sample: RehearsalSample, request: RehearsalRequest) {
  const { archive: { clock, monitor }, target } = trial;
  const passed = new Set<SampleRead>(), thawing = new Set<string>();
  /** Reads one piece. Returns true if the piece is being thawed and must be tried again. */
  const read = async (one: SampleRead): Promise<boolean> => {
    const [key] = one.keys;
    try {
      await trial.read(one);
      passed.add(one);
      monitor.done.compared.files++;
      return false;
    } catch (e) {
      if (!isColdFailure(e)) throw e;
      const waits = request.thaw && (thawing.has(key) || thawing.size < request.loads);
      if (!waits) sample.unread.add(one.ino);
      else if (isTargetFailure(e, "cold")) await target.thaw(key);
      if (waits) thawing.add(key);
      return waits;
    }
  };
  for (let due = sample.reads, isFirst = true;; isFirst = false) {
    const waiting: SampleRead[] = [];
    for (const one of due) {
      const file = { ino: one.ino, offset: one.piece.offset };
      if (await trial.attempt({ file }, () => read(one))) waiting.push(one);
    }
    if ((due = waiting).length === 0) return passed;
    if (isFirst) monitor.log(`target ${target.name}: waiting for packs to thaw: ${thawing.size}`);
    await clock.sleep(THAW_POLL_MS);
  }
}

/** Adds the file's path to a failure. A long path is shortened at its beginning. */
async function withPath(archive: Archive, failure: RehearsalFailure): Promise<RehearsalFailure> {
  const [file] = failure.file ? (await survey(archive, [failure.file])).files : [];
  if (file === undefined) return failure;
  const chars = [...nameOf(file)], isLong = chars.length > MOST_PATH_CHARS;
  return { ...failure, path: (isLong ? "…" : "") + chars.slice(-MOST_PATH_CHARS).join("") };
}

export async function rehearse(
  archive: Archive,
  name: string,
  request: RehearsalRequest,
): Promise<RehearsalStatus> {
  const at = archive.clock.now(), began = archive.clock.monotonic();
  const earlier = (await lastRehearsal(archive, name))?.failures ?? [];
  const trial = new RehearsalTrial(
    archive,
    archive.targets.get(name)!,
    await Copies.of(archive),
    earlier,
  );
  const sample = new RehearsalSample(trial, request);
  const drawn = await trial.attempt({}, async () => ({
    pointTime: await draw(trial, sample, request.files),
  }));
  const passed = await readAll(trial, sample, request);
  const files = [...sample.files.values()].filter(({ reads }) => reads.every((r) => passed.has(r)));
  const isCutShort = drawn === null || trial.hasGivenUp;
  const untried = earlier.filter(({ file, pack, segment }) =>
    file && sample.unread.has(file.ino) || isCutShort && (file ?? pack ?? segment) !== undefined
  );
  const subjectOf = ({ file, pack, segment }: RehearsalFailure) =>
    JSON.stringify([file, pack, segment]);
  const failures = new Map([...untried, ...trial.failures].map((one) => [subjectOf(one), one]));
  return await recordRehearsal(archive, name, {
    at,
    tookMs: archive.clock.monotonic() - began,
    pointTime: drawn?.pointTime ?? null,
    files: files.length,
    partFiles: files.filter(({ isWhole }) => !isWhole).length,
    bytes: passed.values().reduce((sum, { piece }) => sum + piece.length, 0),
    unreadFiles: sample.unread.size,
    failures: await Array.fromAsync(
      [...failures.values()].slice(-MOST_FAILURES),
      (one) => withPath(archive, one),
    ),
  });
}
