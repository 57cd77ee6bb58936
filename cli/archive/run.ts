/** `scoutfs archive run`: the agent's process, and its one pass with `--once`. */

import { runOnce } from "../../archive/agent/run.ts";
import { rethrowIfFatal } from "../../archive/base/errors.ts";
import { Monitor } from "../../archive/base/monitor.ts";
import { requireSoundRules } from "../../archive/base/policy/flaws.ts";
import { openArchive } from "../../archive/stored/state/home.ts";
import { daemonLog } from "../daemon/log.ts";
import { onRequestToEnd } from "../daemon/signals.ts";
import { AgentDaemon, failureLogOf } from "../../archive/host/daemons/agent.ts";
import { isLogOffline, warnIfOffline } from "../../archive/host/agent_files.ts";
import { envOf } from "../../archive/host/env.ts";
import { amountText, durationText } from "./progress.ts";
import type { Report } from "./report.ts";

/**
 * On stopping, the agent waits this long for its work to end. Work that takes longer, such as a
 * call to a hanging target, is abandoned as in a crash.
 */
const STOP_GRACE_MS = 5000;

export async function onePass(report: Report): Promise<void> {
  await using env = await envOf(report);
  report.showProgress("copied");
  const archive = await openArchive(env), log = failureLogOf(report.monitor);
  const { hasUnsettled } = await runOnce(archive).finally(() =>
    log.write(archive).catch((e) =>
      report.note(`cannot keep the failures: ${rethrowIfFatal(e).message}`)
    )
  );
  const { finished: { copied, released, staged }, failures, alerts } = report.monitor;
  if (failures.copy + failures.stage > 0) Deno.exitCode = 1;
  report.result(
    { copied, released, staged, failures, hasUnsettled, alerts: [...alerts.values()] },
    `copied ${amountText(copied)}, released ${amountText(released)}`,
  );
  requireSoundRules(env.policy);
  if (!hasUnsettled) return;
  const settle = durationText(env.policy.settleMs);
  report.result(
    null,
    `files that changed in the last ${settle} (settle) are left; \`scoutfs archive copy\` takes them now`,
  );
}

export async function serve(configPath: string, stageOnly: boolean): Promise<void> {
  const stop = new AbortController(), overdue = Promise.withResolvers<void>();
  const monitor = new Monitor(daemonLog({ isOffline: await isLogOffline() }));
  await warnIfOffline(configPath, monitor);
  await using service = new AgentDaemon(configPath, monitor, stageOnly, stop.signal);
  using cleanup = new DisposableStack();
  cleanup.defer(onRequestToEnd(() => {
    stop.abort();
    cleanup.adopt(setTimeout(overdue.resolve, STOP_GRACE_MS), clearTimeout);
    return overdue.promise;
  }));
  await Promise.race([service.run(), overdue.promise]);
  service.monitor.log("stopped");
}
