/**
 * Writes a restore point, or a part of it, as ordinary files or as a tar stream. It needs no
 * volume.
 */

import type { ReadingEnv } from "../../base/env.ts";
import type { Point } from "../history/history.ts";
import { normalized } from "../history/paths.ts";
import { JOINT } from "../restore_plan/plan.ts";
import { planPaths } from "../restore_plan/plan_paths.ts";
import type { RestoreRequest, TellRestoreEvent } from "../history/results.ts";
import type { Surroundings } from "../../stored/state/exposure.ts";
import { findSources } from "../../stored/state/sources.ts";
import { Destination, UNFINISHED_MODE } from "./destination.ts";
import { type ExportContext, filesOf } from "./context.ts";
import { Outcomes } from "./outcomes.ts";
import { PieceReader } from "./piece_reader.ts";
import { Schedule } from "./schedule.ts";
import { ChecksumList, type ExportSink } from "./streams.ts";
import { TarWriter } from "./tar_writer.ts";
import { TreeWriter } from "./tree_writer.ts";

export interface ExportRequest
  extends Pick<RestoreRequest, "at" | "from" | "thaw" | "spellings" | "oldPermissions"> {
  /** Relative to the volume's root. An empty list means everything. */
  readonly paths: readonly string[];
  /** A directory, or the sink for a tar stream. Null in a dry run. */
  readonly to: string | ExportSink | null;
  /** The source is the volume's mount point, and the destination is `to`, if that is a directory. */
  readonly above?: Surroundings | undefined;
  /** Receives a list of checksums for `sha256sum -c`. */
  readonly checksums?: ExportSink | undefined;
  /** Gets the result's `newest` before anything is written, and throws to refuse the export. */
  readonly approve?: (newest: ExportedPoint | null) => Promise<void>;
}

/** A restore point, and the id of its archive. */
export interface ExportedPoint extends Pick<Point, "era" | "seq" | "time"> {
  readonly archive: string;
}

export interface ExportResult {
  /** The archive's newest restore point when the export was planned, or null if it had none. */
  readonly newest: ExportedPoint | null;
  /** The time of the newest restore point that was used. Null if only packs were used. */
  readonly pointTime: number | null;
  /** The number of names of any type that were written. */
  readonly exported: number;
  /** The total size of the files that were written. */
  readonly bytes: number;
  /**
   * The number of names that already existed. For files, the type, size and mtime were the same.
   */
  readonly present: number;
  /**
   * The number of names in the destination that the export does not have, such as files that were
   * deleted or renamed since an earlier export. A directory counts once.
   */
  readonly surplus: number;
  /** The number of problems that were reported. The command fails unless this is 0. */
  readonly problems: number;
}

const STEPS_PER_PAUSE = 1024;

/** Performs a dry run, which reports the paths that would be exported as `restored`. */
async function list(context: ExportContext): Promise<void> {
  const { outcomes } = context;
  const tell = (path: string) => outcomes.tell({ kind: "restored", path, message: "would export" });
  for (const dir of context.plan.directories("parents first")) {
    if (dir.path !== "") {
      tell(dir.path);
      outcomes.exportedDirectory();
    }
    for (const file of filesOf(context, [dir])) {
      await context.pause();
      file.paths.forEach(tell);
      outcomes.exported(file);
    }
  }
}

/**
 * Runs an export. An export into a directory replaces nothing, and can be run again after an
 * interruption.
 */
export async function exportPaths(
  env: ReadingEnv,
  request: ExportRequest,
  listener: TellRestoreEvent,
): Promise<ExportResult> {
  const { to } = request, paths = request.paths.length === 0 ? [""] : request.paths.map(normalized);
  let problems = 0, steps = 0;
  const tell: TellRestoreEvent = (event) => {
    if (event.kind !== "restored" && event.kind !== "note") problems++;
    listener(event);
  };
  const sources = await findSources(env, request.from);
  // Open the destination before the planning, which can take hours. For an export of everything, a
  // new destination starts as unfinished, because it will get the owner and mode of the volume's
  // root.
  using destination = typeof to === "string"
    ? new Destination(to, paths.includes("") ? UNFINISHED_MODE : 0o777)
    : null;
  const reading = { env, sources, tell, mayThaw: request.thaw === true && to !== null };
  using consulted = await planPaths(reading, paths, request);
  const { inventory: { tables, packs, history }, result: { plan, pointTime } } = consulted;
  const point = history.points.newest,
    newest = point ? { ...point, archive: sources.archive } : null;
  await request.approve?.(newest).catch((e: unknown) => {
    destination?.abandon();
    throw e;
  });
  env.monitor.expected = plan.amount(JOINT);

  const schedule = new Schedule(tables, packs);
  await using reader = new PieceReader(reading, consulted.inventory, schedule);
  const outcomes = new Outcomes(env.monitor, tell);
  const checksums = request.checksums === undefined ? null : new ChecksumList(request.checksums);
  const pause = (more = 1) =>
    (steps += more) % STEPS_PER_PAUSE < more ? env.clock.sleep(0) : undefined;
  const job = { env, paths, plan, schedule, reader, outcomes, checksums, pause };
  try {
    if (destination !== null) await new TreeWriter(job, destination, request.above).run();
    else if (typeof to === "function") {
      using writer = new TarWriter(job, to, request.above?.source);
      await writer.run();
    } else await list(job);
    await checksums?.flush();
  } finally {
    outcomes.finish();
  }
  return { newest, pointTime, ...outcomes.counts, problems };
}
