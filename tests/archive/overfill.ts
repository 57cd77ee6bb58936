/**
 * `rsync -a` pours a tree into a data device of a tenth of its size, while `tar` reads released files on
 * the other node. Both agents have their defaults. No program may see an error, and the tree must read
 * back equal. Files of over a quarter of the device are left out.
 *
 * `deno run -A tests/archive/overfill.ts [TREE]`, by default /usr.
 */

import assert from "node:assert/strict";
import { HostAgent } from "../helpers/host_agents.ts";
import { leaveClean, withHosts } from "../helpers/hosts.ts";
import { freePort } from "../helpers/ports.ts";
import { until } from "../helpers/volume.ts";
import { ensurePackages } from "../setup.ts";

const [tree = "/usr"] = Deno.args, MIB = 2 ** 20;

async function sh(script: string): Promise<string> {
  const args = ["-eo", "pipefail", "-c", script];
  const { code, stdout, stderr } = await new Deno.Command("bash", { args }).output();
  const [out, err] = [stdout, stderr].map((bytes) => new TextDecoder().decode(bytes));
  assert.equal(`${code}${err}`, "0", `${script}: ${code}\n${err.slice(0, 2000)}`);
  return out;
}

async function timed<T>(what: string, work: Promise<T>): Promise<T> {
  const began = performance.now(), result = await work;
  console.log(`${what}: ${((performance.now() - began) / 1000).toFixed(0)} s`);
  return result;
}

ensurePackages(["rsync"]);
const sizes = (await sh(`find '${tree}' -type f -printf '%s\\n'`)).trim().split("\n").map(Number);
const sumUpTo = (most: number) => sizes.reduce((sum, size) => size <= most ? sum + size : sum, 0);
let deviceMib = Math.floor(sumUpTo(Infinity) / 10 / MIB);
while (10 * deviceMib * MIB > sumUpTo(deviceMib * MIB / 4)) deviceMib--;
const most = deviceMib * MIB / 4, rsync = `rsync -a --max-size=${most}`;
console.log(`${sumUpTo(most)} bytes of ${tree} go into a data device of ${deviceMib} MiB`);

const mkfs = ["-d", `${deviceMib}M`, "-Q", `0,127.0.0.1,${freePort()}`];
const wasRun = await withHosts({ count: 2, members: 1, bytes: 2 ** 33, mkfs }, async (hosts) => {
  const [reader, writer] = hosts, agents = hosts.map((host) => new HostAgent(host, ""));
  await reader.mount();
  await writer.mount("");
  await agents[0].must("init");
  await reader.sh("mkdir old; head -c 100M /dev/urandom | split -b 100K -a 4 - old/");
  const tar = `tar c -C ${reader.mnt} old | cksum`, sum = await sh(tar);
  const release = () => agents[0].must("release", "--wait", "-r", `${reader.mnt}/old`);
  await release();
  for (const agent of agents) agent.start();
  try {
    await until(() => agents.some(({ term }) => term > 0), "a keeper");
    let isPouring = true, rounds = 0;
    const pouring = timed("poured", sh(`${rsync} '${tree}/' ${writer.mnt}/tree`))
      .finally(() => isPouring = false);
    const reading = (async () => {
      for (; isPouring; rounds++) {
        assert.equal(await sh(tar), sum);
        await release();
      }
    })();
    await Promise.all([pouring, reading]);
    console.log(`tar has read the released files ${rounds} times`);
    const differences = sh(
      `${rsync} --checksum --dry-run --itemize-changes '${tree}/' ${reader.mnt}/tree`,
    );
    assert.equal(await timed("read back on the other node", differences), "");
  } finally {
    for (const agent of agents) await agent.end();
    console.log(agents.map(({ log }) => log).join(""));
  }
  await leaveClean(hosts);
});
assert.ok(wasRun, "no loop device could be attached");
console.log("no program saw an error, and the tree is equal");
