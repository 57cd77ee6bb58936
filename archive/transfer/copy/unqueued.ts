/**
 * Lists the files that may have become releasable although the keeper has not queued them yet,
 * because a rule, a pin, a name or an owner has just changed. The agent counts these files before
 * it tells a waiting writer that no space can be freed (space/outlook.ts).
 */

import { isForReleasing } from "../space/obstacle.ts";
import type { FindUnqueued } from "../space/outlook.ts";
import { arePinsApplied } from "../stage/pinned.ts";
import { rulesStatus } from "./changed_rules.ts";
import { visitReassigned } from "./reassigned.ts";

export const findUnqueued: FindUnqueued = async (agent) => {
  if (!(await rulesStatus(agent)).areApplied || !await arePinsApplied(agent)) return null;
  const files: { ino: number }[] = [];
  const isPartial = await visitReassigned(agent, (file) => {
    if (isForReleasing(file)) files.push({ ino: file.info.ino });
  });
  return isPartial ? null : files;
};
