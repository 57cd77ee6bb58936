/** Agents on one and on three real mounts, each with the same `copy_rate`, and a backlog of files. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setTimeout as pause } from "node:timers/promises";
import { HostAgent } from "../helpers/host_agents.ts";
import { leaveClean, type TestHost, withHosts } from "../helpers/hosts.ts";
import { freePort } from "../helpers/ports.ts";
import { tmpfs } from "./beds.ts";

/** Low enough that two processors, which all mounts and agents share, are not the limit. */
const MIB_PER_SECOND = 8, FILES_A_MOVER = 320;
const SETTINGS = `settle = 0\npack_size = "32 MiB"\ncopy_rate = "${MIB_PER_SECOND} MiB/s"`;

async function copiedBy(port: number): Promise<number> {
  const text = await fetch(`http://127.0.0.1:${port}/metrics`).then((r) => r.text(), () => "");
  return Number(/^scoutfs_archive_files_total\{action="copied".* (\d+)$/m.exec(text)?.[1] ?? 0);
}

/** Seconds from the agents' start until all files are stamped. */
async function timeOf(hosts: TestHost[], files: number): Promise<number> {
  const ports = hosts.map(() => freePort());
  const agents = hosts.map((host) =>
    new HostAgent(
      host,
      `${SETTINGS}\nmetrics = "127.0.0.1:${ports[host.nr]}"`,
    )
  );
  await Promise.all(hosts.map((host) => host.mount()));
  await agents[0].must("init");
  for (let i = 0; i < files; i++) Deno.writeFileSync(`${hosts[0].mnt}/${i}`, randomBytes(1 << 20));
  await hosts[0].sh("sync -f .");
  const began = performance.now();
  for (const agent of agents) agent.start();
  const copied = async () => (await Promise.all(ports.map(copiedBy))).reduce((a, b) => a + b);
  while (await copied() < files) await pause(250);
  const seconds = (performance.now() - began) / 1000;
  assert.equal(JSON.parse(await agents[0].must("status", "--json")).backlog.files, 0);
  assert.equal(await copied(), files);
  for (const agent of agents) await agent.end();
  await leaveClean(hosts);
  return seconds;
}

export async function benchMovers(printRow: (...cells: (string | number)[]) => void) {
  for (const count of [1, 3]) {
    await using stack = new AsyncDisposableStack();
    const store = stack.adopt(tmpfs(), (t) => t.close()).path, files = count * FILES_A_MOVER;
    const ran = await withHosts({ count, bytes: 2 ** 31, store }, async (hosts) => {
      const seconds = await timeOf(hosts, files), factor = files / seconds / MIB_PER_SECOND;
      const work = `${files} files of 1 MiB, ${count} × ${MIB_PER_SECOND} MiB/s`;
      printRow(work, "scoutfs", `${seconds.toFixed(2)}: ${factor.toFixed(2)} × the rate`, "", "");
    });
    assert.ok(ran, "no loop devices to be had");
  }
}
