/** `scoutfs archive verify`. */

import { SIZE_ONLY } from "../../archive/reclaim/mend.ts";
import { verify } from "../../archive/reclaim/verify.ts";
import { openArchive } from "../../archive/state/home.ts";
import { envOf } from "./env.ts";
import type { DryRun, Report } from "./report.ts";

export async function verifyAll(report: Report, { dryRun = false }: DryRun): Promise<void> {
  await using env = await envOf(report);
  const counts = new Map([["good", 0]]), lastReasons = new Map<string, string | null>();
  let sizeOnly = 0;
  report.showProgress("verified");
  await verify(await openArchive(env), { dryRun }, (finding) => {
    const { pack, target, result, reason } = finding;
    const line = `${pack === "catalog" ? pack : `pack ${pack}`} on ${target}: ${result}: ${reason}`;
    if (reason === SIZE_ONLY) sizeOnly++;
    counts.set(result, (counts.get(result) ?? 0) + 1);
    report.result(finding, ...result === "repaired" || result === "replaced" ? [line] : []);
    // A target that is away says the same of every pack.
    if (result === "bad" || (result === "unchecked" && lastReasons.get(target) !== reason)) {
      report.problem(line);
    }
    lastReasons.set(target, result === "unchecked" ? reason : null);
  });
  if (sizeOnly > 0) report.note(`copies that have become cold, checked by size only: ${sizeOnly}`);
  report.result(null, `copies: ${[...counts].map(([result, n]) => `${n} ${result}`).join(", ")}`);
}
