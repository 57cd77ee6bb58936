/**
 * Runs seeds of the page cache's model test (main.py) on two mounts and an agent, with a slow data
 * device and a slow target. page_cache_test.ts and plant.ts call it.
 *
 * Invariants:
 * - The seeds of one kind of kernel share their mounts and agent. Each seed has files of its own.
 * - A seed always runs as the same kind of kernel, whichever seeds run beside it.
 */

import assert from "node:assert/strict";
import { FaultyS3 } from "../../helpers/faulty_s3.ts";
import { HostAgent } from "../../helpers/host_agents.ts";
import { leaveClean, PROGRAM, type TestHost, withHosts } from "../../helpers/hosts.ts";
import { sleep, until } from "../../helpers/installation.ts";
import { isKernelBefore } from "../../helpers/kernel_limits.ts";
import { run } from "../../helpers/volume.ts";
import { python } from "../recall_soak.ts";
import { EXCUSES } from "./excuses.ts";
import { onSlowDevice } from "./slow_device.ts";

const TARGET_LATENCY_MS = 40;
const LOG_LINES = 40;

/** Before Linux 6.6, a mount must use the page cache for files that are open for writing. */
const IS_BEFORE_6_6 = isKernelBefore("6.6");

export interface Run {
  /** The value of SCOUTFS_AS_KERNEL, if the mounts shall behave as on an older kernel. */
  readonly asKernel: string | null;
  readonly seeds: readonly number[];
  /** True if the data device is kept full. No agent runs then, since it would make room. */
  readonly isFull: boolean;
}

/** What main.py prints. */
interface Counts {
  calls: number;
  releases: number;
  excused: Record<string, number>;
}

export class SeedFailure extends Error {
  constructor(readonly seed: number, report: string) {
    super(`seed ${seed} fails: ${report}`);
  }
}

/** On a newer kernel, every third seed runs as on Linux 6.1. Every fourth also runs on a full device. */
export function runsOf(first: number, count: number): Run[] {
  const kernelOf = (seed: number) => !IS_BEFORE_6_6 && seed % 3 === 0 ? "6.1" : null;
  const all = Array.from({ length: count }, (_, i) => first + i);
  const runs = (seeds: number[], isFull: boolean) =>
    [...Map.groupBy(seeds, kernelOf)].map(([asKernel, seeds]) => ({ asKernel, seeds, isFull }));
  return [...runs(all, false), ...runs(all.filter((seed) => seed % 4 === 2), true)];
}

/** Returns a summary, or throws a `SeedFailure`. `program` is the scoutfs.ts to test. */
export async function runSeeds(
  { asKernel, seeds, isFull }: Run,
  program = PROGRAM,
): Promise<string> {
  const total: Counts = { calls: 0, releases: 0, excused: {} };
  const ran = await withHosts({ count: 2, members: 1, bytes: 2 ** 30, program }, async (fast) => {
    await using cleanup = new AsyncDisposableStack();
    const target = cleanup.use(slowTarget()), hosts = await onSlowDevice(fast, cleanup);
    for (const host of hosts) host.variables = asKernel ? { SCOUTFS_AS_KERNEL: asKernel } : {};
    // The agent copies only what is committed.
    await hosts[0].mount("quorum_slot_nr=0,commit=1");
    // This node queues its device I/O however fast the device is, so that requests suspend.
    await hosts[1].mount("io_method=aio,commit=1");
    await using agents = new AsyncDisposableStack();
    const running = isFull ? [] : await startAgents(hosts, target, agents);
    const kernel = IS_BEFORE_6_6 || asKernel !== null ? "old" : "new";
    const device = isFull ? "full" : "roomy";
    for (const seed of seeds) add(total, await runSeed(seed, [kernel, device], hosts, running));
    await agents.disposeAsync();
    await leaveClean(hosts);
  });
  assert.ok(ran, "no loop device could be attached");
  if (isFull) assert.ok(total.excused["hole on a full device"] > 0, "the device was never full");
  const excused = Object.keys(EXCUSES).map((name) => `${name} ${total.excused[name] ?? 0}`);
  return `${seeds.length} seeds, ${total.calls} calls, ${total.releases} releases; ` +
    `excused: ${excused.join(", ")}`;
}

function slowTarget(): FaultyS3 {
  const target = new FaultyS3();
  target.pageKeys = 1000;
  target.fault = ({ op }, serve) => op === "GET" ? sleep(TARGET_LATENCY_MS).then(serve) : serve();
  return target;
}

/** An agent sees only the programs that wait on its own node, so each node has one. */
async function startAgents(
  hosts: readonly TestHost[],
  target: FaultyS3,
  cleanup: AsyncDisposableStack,
): Promise<HostAgent[]> {
  const settings = `settle = "0s"
    target.slow = { s3 = "${target.endpoint}/vault", credentials_command = "echo ID:SECRET" }
    rule = [{ path = "wide", copies = [] }, { copies = ["slow"] }]`;
  const agents = hosts.map((host) => new HostAgent(host, settings));
  await agents[0].must("init");
  for (const agent of agents) {
    agent.start();
    cleanup.defer(async () => void await agent.end("SIGKILL"));
  }
  await until("a keeper", () => agents.some(({ term }) => term > 0));
  return agents;
}

async function runSeed(
  seed: number,
  setting: readonly string[],
  hosts: readonly TestHost[],
  agents: readonly HostAgent[],
): Promise<Counts> {
  const mounts = hosts.map(({ mnt }) => mnt);
  try {
    const counts = await python(hosts[0], "page_cache/main.py", `${seed}`, ...setting, ...mounts);
    for (const host of hosts) assert.doesNotMatch(await host.log(), / error: |defect/);
    return JSON.parse(counts);
  } catch (e) {
    const report = [(e as Error).message];
    const end = (log: string) => log.split("\n").slice(-LOG_LINES).join("\n");
    for (const host of hosts) {
      report.push(`the mount's log on node ${host.nr}:`, end(await host.log()));
    }
    for (const { host, log } of agents) {
      report.push(`the agent's log on node ${host.nr}:`, end(log));
    }
    // Processes that hang in a mount cannot be killed until its connection is aborted.
    for (const mount of mounts) await run("umount", ["-f", mount]);
    throw new SeedFailure(seed, report.join("\n"));
  }
}

function add(total: Counts, { calls, releases, excused }: Counts): void {
  total.calls += calls;
  total.releases += releases;
  for (const [name, count] of Object.entries(excused)) {
    assert.ok(name in EXCUSES, `the manual has no row for the excuse "${name}"`);
    total.excused[name] = (total.excused[name] ?? 0) + count;
  }
}
