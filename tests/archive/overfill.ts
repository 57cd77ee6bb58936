/**
 * `rsync -a` pours a tree into a data device of a tenth of its size, while `tar` reads released files on
 * the other node. Both agents have their defaults. No program may see an error, and the tree must read
 * back equal. Files of over a quarter of the device are left out, and so is what changes in the
 * original meanwhile.
 *
 * `deno run -A tests/archive/overfill.ts [TREE]`, by default /usr.
 */

import assert from "node:assert/strict";
import { HostAgent } from "../helpers/host_agents.ts";
import { leaveClean, withHosts } from "../helpers/hosts.ts";
import { freePort } from "../helpers/ports.ts";
import { until } from "../helpers/volume.ts";
import { ensurePackages } from "../setup.ts";

const [tree = "/usr"] = Deno.args, MIB = 2 ** 20, LEAST_MIB = 16;

async function sh(script: string): Promise<string> {
  const args = ["-eo", "pipefail", "-c", script];
  const { code, stdout, stderr } = await new Deno.Command("bash", { args }).output();
  const [out, err] = [stdout, stderr].map((bytes) => new TextDecoder().decode(bytes));
  assert.equal(`${code}${err}`, "0", `${script}: ${code}\n${err.slice(0, 2000)}`);
  return out;
}

async function timed<T>(what: string, work: Promise<T>): Promise<T> {
  const began = performance.now(), seconds = () => Math.round((performance.now() - began) / 1000);
  const timer = setInterval(() => console.log(`not yet ${what} after ${seconds()} s`), 60_000);
  const result = await work.finally(() => clearInterval(timer));
  console.log(`${what}: ${seconds()} s`);
  return result;
}

ensurePackages(["rsync"]);
const sizes = (await sh(`find '${tree}/' -type f -printf '%s\\n'`)).trim().split("\n").map(Number);
const sumUpTo = (most: number) => sizes.reduce((sum, size) => size <= most ? sum + size : sum, 0);
let deviceMib = Math.floor(sumUpTo(Infinity) / 10 / MIB);
while (10 * deviceMib * MIB > sumUpTo(deviceMib * MIB / 4)) deviceMib--;
assert.ok(deviceMib >= LEAST_MIB, `${tree} is too small for a device of ${LEAST_MIB} MiB`);
const oldMib = Math.min(100, Math.floor(deviceMib / 5)), began = Math.floor(Date.now() / 1000);
const most = deviceMib * MIB / 4, rsync = `rsync -a --max-size=${most}`;
console.log(`${sumUpTo(most)} bytes of ${tree} go into a data device of ${deviceMib} MiB`);

const mkfs = ["-d", `${deviceMib}M`, "-Q", `0,127.0.0.1,${freePort()}`];
const wasRun = await withHosts({ count: 2, members: 1, bytes: 2 ** 33, mkfs }, async (hosts) => {
  const [reader, writer] = hosts, agents = hosts.map((host) => new HostAgent(host, ""));
  await reader.mount();
  await writer.mount("");
  await agents[0].must("init");
  await reader.sh(`mkdir old; head -c ${oldMib}M /dev/urandom | split -b 100K -a 4 - old/`);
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
      `${rsync} --checksum --dry-run -8 --out-format='%i %n' '${tree}/' ${reader.mnt}/tree`,
    );
    const lines = (await timed("read back on the other node", differences)).split("\n").slice(
      0,
      -1,
    );
    const changed = new Set(
      (await sh(`find '${tree}/' -newerct @${began} -printf '%P\\n'`)).split("\n").slice(0, -1).map(
        (path) => path || ".",
      ),
    );
    assert.deepEqual(lines.filter((line) => !changed.has(line.slice(12).replace(/\/$/, ""))), []);
    console.log(`${lines.length} paths differ because their originals have changed`);
  } finally {
    for (const agent of agents) await agent.end();
    console.log(agents.map(({ log }) => log).join(""));
  }
  await leaveClean(hosts);
});
assert.ok(wasRun, "no loop device could be attached");
console.log("no program saw an error, and the tree is equal");
