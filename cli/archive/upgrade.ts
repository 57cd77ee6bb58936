/** `scoutfs archive upgrade`. */

import { openArchive } from "../../archive/stored/state/home.ts";
import { upgrade } from "../../archive/stored/state/upgrade.ts";
import { openEnv, readConfig } from "../../archive/host/env.ts";
import type { DryRun, Report } from "./report.ts";

export async function upgradeAll(report: Report, { dryRun = false }: DryRun): Promise<void> {
  await using env = await openEnv(readConfig(report.options.config), report.monitor);
  const result = await upgrade(await openArchive(env), { dryRun }), { from, to, labelled } = result;
  const is = dryRun ? "would be" : "is";
  report.result(
    result,
    ...labelled.map((name) => `target ${name} ${is} labelled for format ${to}`),
    from === to
      ? `the archive has format ${to} already`
      : `the archive ${is} upgraded from format ${from} to ${to}`,
  );
}
