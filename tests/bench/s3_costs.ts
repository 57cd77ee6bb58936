/**
 * Counts the requests and the egress of the archive's commands on a real mount, against the small
 * server of the tests. The estimates of docs/archive/s3.md come from it. Run it as root:
 *
 *     deno test -A tests/bench/s3_costs.ts
 */

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { runCommands } from "../helpers/commands.ts";
import { FaultyS3 } from "../helpers/faulty_s3.ts";
import { mountTest, type TestVolume } from "../helpers/volume.ts";

const PROGRAM = new URL("../../scoutfs.ts", import.meta.url).pathname;
const COLUMNS = ["write", "list", "read", "delete", "thaw"] as const;
/** By the server's names. The rest are writes. */
const COLUMN_OF: Record<string, typeof COLUMNS[number]> = {
  GET: "read",
  HEAD: "read",
  list: "list",
  uploads: "list",
  DELETE: "delete",
  abort: "delete",
  restore: "thaw",
};
const FILES = "mkdir small; head -c 4000K /dev/urandom | split -b 4K -a 3 - small/";
const LARGE_FILE = "head -c 256M /dev/urandom >large";

/** Returns what runs a command or the agent, and prints a row for each that has a label. */
async function meter(v: TestVolume, server: FaultyS3, settings: string) {
  const config = `${v.dir}/archive.toml`;
  await Deno.writeTextFile(
    config,
    `mount = "${v.mnt}"\nspool = "${v.dir}/spool"\nsettle = "0"\npack_size = "64M"
    reclaim.grace = "1ms"\ncatalog.keep = "1ms"
    [target.s3]\ns3 = "${server.endpoint}/vault"\ncredentials_command = "echo ID:SECRET"\n${settings}`,
  );
  await v.mount();
  let egress = 0;
  server.pageKeys = 1000;
  server.fault = async ({ op }, serve) => {
    const reply = serve();
    if (op !== "HEAD") egress += (await reply.clone().bytes()).length;
    return reply;
  };
  const counted = async (label: string | undefined, work: () => Promise<void>) => {
    egress = server.ops.length = 0;
    await work();
    const counts = COLUMNS.map((column) =>
      server.ops.filter((op) => (COLUMN_OF[op] ?? "write") === column).length
    );
    const size = egress < 1 << 20
      ? `${Math.ceil(egress / 1024)} KiB`
      : `${(egress / 2 ** 20).toFixed(1)} MiB`;
    if (label !== undefined) console.log(`| ${[label, ...counts, size].join(" | ")} |`);
  };
  const archive = (line: string, label?: string, said = /^/) =>
    counted(label, async () => {
      const command = ["archive", "-c", config, ...line.split(" ")];
      const [{ code, out, err }] = await runCommands([command], { env: v.env, cwd: v.dir });
      assert.equal(code, 0, `${line}: ${out}${err}`);
      assert.match(out, said);
    });
  const idle = async (label: string) => {
    const args = ["run", "-A", PROGRAM, "archive", "run", "-c", config];
    await using _agent = new Deno.Command(Deno.execPath(), { args, env: v.env, stderr: "null" })
      .spawn();
    await setTimeout(20_000);
    await counted(label, () => setTimeout(60_000));
  };
  return { archive, idle };
}

mountTest("a class that can be read at once", { dataBytes: 1 << 30 }, async (v) => {
  await using server = new FaultyS3();
  const { archive, idle } = await meter(v, server, "");
  console.log(`| operation | ${COLUMNS.join(" | ")} | egress |`);
  await archive("init", "`init`");
  await v.sh(FILES);
  await archive("copy -r mnt/small", "`copy` the small files");
  await v.sh(LARGE_FILE);
  await archive("copy mnt/large", "`copy` the large file");
  await archive("run --once", "`run --once` that writes a restore point");
  await archive("run --once", "`run --once` with nothing to do");
  await idle("an idle agent, for a minute");
  await archive("status", "`status`");
  await archive("release -r mnt", "`release` all files");
  await archive("stage -r mnt/small", "`stage` the small files");
  await archive("stage mnt/large", "`stage` the large file");
  await archive("verify", "`verify`");
  await archive("versions mnt/large", "`versions` of one file");
  await archive("restore --at now --to mnt/then mnt/large", "`restore` one file, offline");
  await v.sh("rm -r then large small/a[a-z][b-z]");
  await archive("run --once");
  await archive("reclaim", "`reclaim` that repacks one pack", /repacked 1 pack/);
  await archive("reclaim", "`reclaim` that removes five packs", /removed 5 packs/);
});

mountTest("a cold class", { dataBytes: 1 << 30 }, async (v) => {
  await using server = new FaultyS3();
  const { archive } = await meter(v, server, 'class = "GLACIER"');
  await archive("init", "cold: `init`");
  await v.sh(`${FILES}; ${LARGE_FILE}`);
  await archive("copy -r mnt/small", "cold: `copy` the small files");
  await archive("copy mnt/large", "cold: `copy` the large file");
  await archive("run --once");
  await archive("verify", "cold: `verify`");
  await archive("release -r mnt");
  await archive("stage -r mnt/small", "cold: `stage` orders the small files");
  await archive("stage mnt/large", "cold: `stage` orders the large file");
});
