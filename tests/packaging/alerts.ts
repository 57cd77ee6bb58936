/** The alert rules under Debian's promtool: `deno test -A tests/packaging/alerts.ts`. */

import { bash, unpacked } from "../site/systems.ts";

const RULES = new URL("../../packaging/alerts.yml", import.meta.url).pathname;
const NODE = '{node="10.0.0.2",others="10.0.0.1"}';

/** A series with a sample each minute, and the minutes at which its alert is quiet and fires. */
const CASES: Record<string, [series: string, values: string, quiet: number[], firing: number[]]> = {
  ScoutfsNodeBlocks: [`scoutfs_node_blocking_seconds${NODE}`, "30 90 stale", [0, 2], [1]],
  ScoutfsNodeSilent: [`scoutfs_node_silent_seconds${NODE}`, "30 90 stale", [0, 2], [1]],
  ScoutfsMemberUnreachable: [`scoutfs_member_unreachable${NODE}`, "1 1 1 stale", [1, 3], [2]],
  // Between two servers a mount hears nothing of the failure.
  ScoutfsFencingFailed: ["scoutfs_fencing_failed", "0 1 0 1 0 0 0", [0, 6], [1, 2, 3]],
  ScoutfsFencingWouldFail: ["scoutfs_fence_checks_failed", "0 2 0", [0, 2], [1]],
};

Deno.test("Prometheus takes all rules, and those for stuck nodes and fencing fire and end", async () => {
  const tests = Object.entries(CASES).map(([alert, [series, values, quiet, firing]]) => ({
    interval: "1m",
    input_series: [{ series, values }],
    promql_expr_test: [...quiet, ...firing].map((minute) => ({
      expr: `count(ALERTS{alertname="${alert}",alertstate="firing"})`,
      eval_time: `${minute}m`,
      exp_samples: firing.includes(minute) ? [{ labels: "{}", value: 1 }] : [],
    })),
  }));
  await bash(
    '"$1" check rules --lint-fatal "$2"; "$1" test rules <(echo "$3")',
    `${await unpacked("prometheus")}/usr/bin/promtool`,
    RULES,
    JSON.stringify({ rule_files: [RULES], tests }),
  );
});
