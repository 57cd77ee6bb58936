/** How the results of jobs become pauses and alerts. */

import assert from "node:assert/strict";
import { type Job, pauseAfter } from "../../../archive/agent/job.ts";
import { JobScheduler } from "../../../archive/agent/scheduler.ts";
import { type JobResult, NOTHING_DONE, problem } from "../../../archive/base/job_result.ts";
import { agentOf } from "../../../archive/agent.ts";
import { Rig } from "./rig.ts";

Deno.test("the pause follows from the result: a failure backs off, and a finding does not", () => {
  const pace = { everyMs: 100_000, busyMs: 5, share: { none: 1 / 10, more: 1 / 2 } };
  const after = (result: Partial<JobResult>, failuresInARow = 0) =>
    pauseAfter(pace, { result: { ...NOTHING_DONE, ...result }, tookMs: 10, failuresInARow });
  assert.deepEqual(
    [after({}), after({ progress: "some" }), after({ progress: "more" })],
    [100_090, 5, 10],
  );
  assert.equal(after({ problems: [problem("x", "file", "")] }), 100_090);
  const problems = [problem("x", "target", "")];
  assert.deepEqual([1, 2, 9].map((n) => after({ problems }, n)), [15_040, 30_040, 100_040]);
});

Deno.test("an alert stands through a run that fails, and ends with one that does not find it", async () => {
  const agent = agentOf(await (await Rig.make()).archive()),
    found = problem("finding", "file", "bad");
  const seen: string[][] = [], look = () => seen.push([...agent.monitor.alerts.keys()]);
  const runs = [
    () => Promise.resolve({ ...NOTHING_DONE, problems: [found] }),
    () => Promise.reject(problem("", "job", "broken").cause),
    () => Promise.resolve(NOTHING_DONE),
  ];
  const run = () => runs[look() - 1]();
  await new JobScheduler([{
    name: "job",
    run,
    pace: { everyMs: 1 },
    wakeCount: () => Math.min(seen.length, 2),
  }]).runOnce(agent);
  look();
  assert.deepEqual(seen, [[], ["finding"], ["finding", "job"], []]);
});

Deno.test("a single pass ends although its jobs keep waking each other", async () => {
  const order: string[] = [];
  const job = (name: string, other: string): Job => ({
    name,
    run: () => Promise.resolve(NOTHING_DONE).finally(() => order.push(name)),
    pace: { everyMs: 1 },
    wakeCount: () => order.filter((one) => one === other).length,
  });
  await new JobScheduler([job("a", "b"), job("b", "a")]).runOnce(
    agentOf(await (await Rig.make()).archive()),
  );
  assert.equal(order.join(""), "abababab");
});
