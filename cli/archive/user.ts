/** `scoutfs archive stage --dry-run` for ordinary users. It needs no agent. */

import { Slots } from "../../archive/base/slots.ts";
import { type FileOptions, Outcomes } from "./outcomes.ts";
import { type ListOption, withListed } from "./path_list.ts";
import type { Report } from "./report.ts";
import { visitAll, type Walk } from "./user_walk.ts";

const OPEN_AT_ONCE = 8;

export async function wouldStage(
  report: Report,
  paths: readonly string[],
  options: FileOptions & ListOption,
): Promise<void> {
  const all = await withListed(paths, options), outcomes = new Outcomes(report, "stage", true);
  const use: Walk["use"] = ({ path }, { ino, size: bytes, offlineBlocks }) => {
    const result = offlineBlocks === 0 ? "already" : "done";
    return Promise.resolve(outcomes.add({ ino, path, bytes, reason: null, result }));
  };
  const walk = {
    report,
    recursive: options.recursive ?? false,
    slots: new Slots(OPEN_AT_ONCE),
    use,
  };
  await visitAll(walk, all, options.filesFrom === undefined);
  outcomes.sumUp();
}
