/**
 * Applies changed rules and targets to the files that copying has passed, in steps that a new keeper
 * goes on with.
 *
 * Invariant: it runs up no bill. What would need a cartridge, a thaw, or more than `unasked_download` out
 * of buckets is only counted, and left to `rescan`.
 */

import { bytesOfText } from "../../../format/text.ts";
import { isAtHand } from "../../base/target.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { survey } from "../../stored/copies/survey.ts";
import { sha256Of } from "../../stored/pack/manifest.ts";
import type { Archive } from "../../stored/state/home.ts";
import type { RulesScan } from "../../stored/state/home_values.ts";
import { START } from "../../stored/state/queues.ts";
import { judgedUpTo } from "./cursor.ts";
import { requeue, type RequeueOptions } from "./requeue.ts";

const FILES_PER_STEP = 20_000;

export interface RulesStatus {
  /** To all files. */
  readonly areApplied: boolean;
  readonly held: RulesScan["held"];
}

/** The same for as long as every file keeps its copies. A target counts by its label, not by its name. */
export async function rulesKey({ policy, home, targets }: Archive): Promise<string> {
  const ids = await home.targetIds(targets.keys());
  const rules = policy.rules.map((
    { conditions, copies, release },
  ) => [conditions, copies.map((name) => ids.get(name) ?? name).sort(), release]);
  return sha256Of(bytesOfText(JSON.stringify([rules, policy.samFlags]))).slice(0, 16);
}

const begun = (key: string): RulesScan => (
  { key, next: START, downloaded: 0, held: { files: 0, bytes: 0 } }
);

export const noteApplied = ({ home }: Archive, key: string): Promise<void> =>
  home.set("copy.rules", { ...begun(key), next: null });

/** Where no keeper has noted any rules, no change is known. */
export async function rulesStatus(archive: Archive): Promise<RulesStatus> {
  const key = await rulesKey(archive), scan = await archive.home.get("copy.rules");
  if (scan?.key === key) return { areApplied: scan.next === null, held: scan.held };
  return { areApplied: scan === null, held: begun(key).held };
}

/** Counts in `scan` what it allows and what it does not. */
function allowance({ targets, policy }: Archive, copies: Copies, scan: RulesScan): RequeueOptions {
  const { billed, bytes: most } = policy.unaskedDownload;
  return {
    allows({ info }, packs, bytes) {
      const sources = packs.map((pack) => copies.verifiedOn(pack))
        .filter((names) => names.length > 0)
        .map((names) => names.filter((name) => isAtHand(targets.get(name)!)));
      const isSlow = sources.some((names) => names.length === 0);
      // Any of them may be the one that is read.
      const cost = sources.flat().some((name) => billed.has(name)) ? bytes : 0;
      const isHeld = isSlow || (cost > 0 && scan.downloaded + cost > most);
      if (isHeld) scan.held = { files: scan.held.files + 1, bytes: scan.held.bytes + info.size };
      else scan.downloaded += cost;
      return !isHeld;
    },
  };
}

/** Takes one step if the rules have changed. Returns whether more are needed. */
export async function applyChangedRules(archive: Archive): Promise<boolean> {
  const { home, volume } = archive, key = await rulesKey(archive);
  const before = await home.get("copy.rules"),
    scan = before?.key === key ? { ...before } : begun(key);
  if (scan.next === null) return false;
  const walk = volume.walk("data_seq", scan.next, (await judgedUpTo(archive)).seq);
  let walked = 0;
  scan.next = null;
  for await (const entries of walk) {
    const options = allowance(archive, await Copies.of(archive), scan);
    await requeue(archive, await survey(archive, entries), options);
    if ((walked += entries.length) < FILES_PER_STEP) continue;
    scan.next = { seq: entries.at(-1)!.seq, ino: entries.at(-1)!.ino + 1 };
    break;
  }
  // `rescan` may have done all of it meanwhile.
  if (JSON.stringify(await home.get("copy.rules")) === JSON.stringify(before)) {
    await home.set("copy.rules", scan);
  }
  return scan.next !== null;
}
