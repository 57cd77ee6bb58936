/** The state that the two writers of an export, tree_writer.ts and tar_writer.ts, share. */

import type { ReadingEnv } from "../../base/env.ts";
import { sha256Of } from "../../stored/pack/manifest.ts";
import {
  JOINT,
  type PlannedDirectory,
  type PlannedFile,
  type RestorePlan,
} from "../restore_plan/plan.ts";
import type { Outcomes } from "./outcomes.ts";
import type { PieceReader } from "./piece_reader.ts";
import type { Schedule } from "./schedule.ts";
import type { ChecksumList } from "./streams.ts";

export interface ExportContext {
  readonly env: ReadingEnv;
  /** The paths that were asked for. The plan has everything below them. */
  readonly paths: readonly string[];
  readonly plan: RestorePlan;
  readonly schedule: Schedule;
  readonly reader: PieceReader;
  readonly outcomes: Outcomes;
  readonly checksums: ChecksumList | null;
  /**
   * Yields to the event loop now and then. Call it between small steps, since system calls block.
   */
  readonly pause: (steps?: number) => void | Promise<void>;
}

/** Yields the files in `dirs`, each only once. A file without a copy is reported instead. */
export function* filesOf(
  { plan, outcomes }: ExportContext,
  dirs: Iterable<PlannedDirectory> = plan.directories("parents first"),
): Generator<PlannedFile> {
  const message = "not exported: it has no copy";
  for (const dir of dirs) {
    for (const file of plan.takeFilesIn(dir, JOINT).flatMap((batch) => batch)) {
      if (file.item.pieces !== null) yield file;
      else for (const path of file.paths) outcomes.tell({ kind: "no-copy", path, message });
    }
  }
}

/**
 * Returns the SHA-256 of the whole file, if that is known without reading it: for an empty file, or
 * a file with one piece and no holes.
 */
export function knownChecksum({ item: { pieces } }: PlannedFile): string | null {
  if (pieces!.length === 0) return sha256Of(new Uint8Array(0));
  return pieces!.length === 1 && pieces![0].map === undefined ? pieces![0].sha256 : null;
}
