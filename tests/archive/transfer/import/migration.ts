/**
 * A tree moves in on a real mount, in three ways: from a source that changes during five imports,
 * and as `.tar.gz` and `.zip` onto a data device of a fifth of its size. rsync judges each.
 *
 * `deno run -A tests/archive/transfer/import/migration.ts [TREE [live|tar.gz|zip]...]`, by default
 * /usr/share in all ways.
 */

import assert from "node:assert/strict";
import { HostAgent } from "../../../helpers/host_agents.ts";
import { leaveClean, type TestHost, withHosts } from "../../../helpers/hosts.ts";
import { freePort } from "../../../helpers/ports.ts";
import { until } from "../../../helpers/volume.ts";
import { ensurePackages } from "../../../setup.ts";

const [tree = "/usr/share", ...named] = Deno.args;
const CHANGE = new URL("change_tree.py", import.meta.url).pathname;

async function timed<T>(what: string, work: Promise<T>): Promise<T> {
  const began = performance.now(), result = await work;
  console.log(`${what}: ${((performance.now() - began) / 1000).toFixed(1)} s`);
  return result;
}

/** Runs `work` on a new volume with an agent. */
async function onVolume(deviceMib: number, work: (agent: HostAgent) => Promise<void>) {
  const mkfs = ["-d", `${deviceMib}M`, "-Q", `0,127.0.0.1,${freePort()}`];
  const wasRun = await withHosts({ count: 1, members: 1, bytes: 2 ** 33, mkfs }, async (hosts) => {
    const agent = new HostAgent(hosts[0], "");
    await hosts[0].mount();
    await agent.must("init");
    agent.start();
    try {
      await until(() => agent.term > 0, "a keeper");
      await work(agent);
    } finally {
      await agent.end();
      console.log(agent.log);
    }
    await leaveClean(hosts);
  });
  assert.ok(wasRun, "no loop device could be attached");
}

const sh = (host: TestHost, script: string) => host.sh(`cd ${host.dir} && ${script}`);

async function live(agent: HostAgent): Promise<void> {
  const { host } = agent, places = [`${host.dir}/old`, `${host.mnt}/in`];
  await sh(host, `cp -a '${tree}' old`);
  for (let round = 1; round <= 5; round++) {
    const changing = sh(host, `python3 ${CHANGE} ${places[0]} ${round} 300`);
    const { out, code } = await timed(
      `import ${round}`,
      agent.try("import", "--delete", ...places),
    );
    console.log(`  ends with ${code}: ${out.split("\n")[0]}`);
    await changing;
  }
  await agent.must("import", "--delete", ...places);
  await timed("copied", agent.must("copy", "-r", places[1]));
  // The first of these is the first pass that finds nothing new. rsync compares the same two trees.
  for (const _ of [1, 2, 3]) {
    const began = performance.now();
    assert.match(await timed("repeat", agent.must("import", "--delete", ...places)), /imported 0 /);
    const between = performance.now();
    await timed("rsync -na", sh(host, "rsync -na old/ mnt/in"));
    console.log(`  ratio ${((between - began) / (performance.now() - between)).toFixed(2)}`);
  }
  assert.equal(await timed("compared", sh(host, "rsync -inaHAXc --delete old/ mnt/in")), "");
}

/** `compare`: rsync's options for what this kind of file keeps. */
async function unpacked(agent: HostAgent, name: string, pack: string, compare: string) {
  const { host } = agent, { dir, env, program, mnt } = host;
  await host.sh(`cd '${tree}' && ${pack} ${dir}/${name} .`);
  const variables = Object.entries(env).map((pair) => pair.join("=")).join(" ");
  const command = `${Deno.execPath()} run -A ${program} archive -c archive.toml import ${name}`;
  await timed(name, sh(host, `${variables} /usr/bin/time -o peak -f %M ${command} ${mnt}/in`));
  const peakMib = Number(Deno.readTextFileSync(`${dir}/peak`)) / 1024;
  console.log(`  in at most ${peakMib.toFixed(0)} MiB`);
  assert.ok(peakMib < 512);
  const differences = sh(host, `rsync -inc ${compare} --delete '${tree}/' mnt/in`);
  assert.equal(await timed("compared", differences), "");
}

ensurePackages(["rsync", "time", "zip", "bsdtar"]);
const du = await new Deno.Command("du", { args: ["-sm", tree] }).output();
const treeMib = parseInt(new TextDecoder().decode(du.stdout)), fifth = Math.floor(treeMib / 5);
const TAR = "tar --format=posix --acls --xattrs -I 'gzip -1' -cf";
const ways: Record<string, () => Promise<void>> = {
  "live": () => onVolume(2 * treeMib + 256, live),
  "tar.gz": () => onVolume(fifth, (agent) => unpacked(agent, "tree.tar.gz", TAR, "-aHAX")),
  "zip": () => onVolume(fifth, (agent) => unpacked(agent, "tree.zip", "zip -qry1", "-rl")),
};
for (const way of named.length > 0 ? named : Object.keys(ways)) await ways[way]();
console.log("rsync has found no difference");
