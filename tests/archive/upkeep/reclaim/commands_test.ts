/** `reclaim` on S3 and `drain --cartridge`, as they are typed, on a real mount. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { runCommands } from "../../../helpers/commands.ts";
import { FaultyS3 } from "../../../helpers/faulty_s3.ts";
import { mountTest, type TestVolume } from "../../../helpers/volume.ts";

type Line = [command: string, said?: RegExp, code?: number];

/** Returns what runs commands in one process, and checks how each ends. */
async function begin(v: TestVolume, settings: string, options: { preload?: string } = {}) {
  const config = `${v.dir}/archive.toml`;
  await Deno.writeTextFile(
    config,
    `mount = "${v.mnt}"\nspool = "${v.dir}/spool"\nsettle = "0"\n${settings}`,
  );
  await v.mount();
  await v.sh("seq 50000 | tee ../kept >kept; head -c 1M /dev/urandom >dead");
  return async (...lines: Line[]) => {
    const commands = lines.map(([line]) => ["archive", "-c", config, ...line.split(" ")]);
    const all = await runCommands(commands, { env: v.env, cwd: v.dir, ...options });
    for (const [i, { code, out, err }] of all.entries()) {
      const [line, said = /^/, expected = 0] = lines[i];
      assert.equal(code, expected, `${line}: ${out}${err}`);
      assert.match(out + err, said);
    }
  };
}

mountTest("reclaim frees a bucket, once a lost point is given up", {}, async (v) => {
  await using server = new FaultyS3();
  const target =
    `target.s3 = { s3 = "${server.endpoint}/vault", credentials_command = "echo ID:SECRET" }`;
  const archive = await begin(v, `${target}\nreclaim.grace = "1ms"\ncatalog.keep = "1h"`);
  const sizes = (prefix: string) =>
    [...server.objects].filter(([key]) => key.startsWith(prefix)).map(([, { bytes }]) =>
      bytes.length
    );
  await archive(["init"], ["run --once"], ["release mnt/kept"]);
  await v.sh("chmod 600 kept");
  await archive(["run --once"]);
  await v.sh(
    "rm dead; sed -i s/1h/1ms/ ../archive.toml; sed s/'keep = .*'/'keep = \"1h\"'/ ../archive.toml >../long.toml",
  );
  server.objects.get("catalog/points/0000000001")!.bytes[9] ^= 1;
  await archive(
    ["reclaim -c long.toml", /0000000001 has a wrong checksum.*--give-up-points/, 1],
    ["status", /error: the catalog cannot be read.*--give-up-points/, 1],
    ["reclaim -c long.toml --give-up-points -n", /^would give up \d restore points on s3, from 2/],
    [
      "reclaim -c long.toml --give-up-points",
      /^will give up \d restore points on s3.*\n[^]*removed 0 packs/,
    ],
    ["status", /\nwarning: no agent runs[^;]*$/, 1],
    ["reclaim", /^error: catalog.keep was shortened.* --shorten-keep` once\n$/, 1],
    ["reclaim --shorten-keep", /will merge[^]*repacked 1 pack/],
    ["reclaim", /removed 1 pack/],
    ["verify", /copies: 2 good/],
    ["restore --at now --to mnt/then mnt/kept"],
    ["stage mnt/kept mnt/then/kept", /staged 2 files/],
  );
  assert.deepEqual(sizes("packs/").map((size) => size < 400_000), [true]);
  await v.sh("cmp kept ../kept && cmp then/kept ../kept");
});

mountTest("drain --cartridge empties a cartridge, which can then be erased", {}, async (v) => {
  const devices =
    `changer = "${v.dir}/changer", drives = ["${v.dir}/0", "${v.dir}/1"], records = "${v.dir}/lto.db"`;
  const archive = await begin(
    v,
    `target = { lto = { ${devices} }, nas = { directory = "${v.dir}/nas" } }\nrule = { copies = ["lto"] }`,
    {
      preload: new URL("../../stored/targets/tape/model_devices.ts", import.meta.url).pathname,
    },
  );
  await archive(
    ["tape test --size 1 A02", /--size: '1' is not a size of 1 MiB or more/, 1],
    ["tape test --size 1M A02", /^ok +\S+\/0 write: 4 files, 1 MB [^]*^ok +\S+\/1 seek/m],
    ["tape label"],
    ["init"],
    ["run --once"],
    ["release -r mnt", /released 2 files/],
    ["drain nas --cartridge A01", /^error: target nas has no cartridges\n$/, 1],
    ["drain lto --cartridge A09", /^error: [^\n]*A09[^\n]*\n$/, 1],
    ["drain lto --cartridge A01 --keep", /excludes --onto and --keep/, 64],
    ["drain lto --cartridge A01 -n", /^would move 1 object .* from A01 to other cartridges\n$/],
    ["tape label --reuse A01", /drain it first/, 1],
    ["drain lto --cartridge A01", /^will move 1 object .*\nmoved 1 object/],
    ["tape label --reuse A01", /A01: labelled/],
    ["tape list", /A01 +empty .* 0 packs.*\nA02 +open .* 1 pack/],
    [`tape disable ${v.dir}/1 A01`, /\/1: out of service\ncartridge A01: out of service\n$/],
    ["tape list", /A01 .*; it is out of service\n.*\n\S+\/1 is out of service\n$/],
    ["stage -r mnt", /staged 2 files/],
    ["tape enable A01 /dev/none", /^error: .* is not among its drives: [^\n]*\n$/, 1],
    ["tape enable A01", /^cartridge A01: in service\n$/],
  );
  await v.sh("cmp kept ../kept");
  assert.ok(existsSync(`${v.env.SCOUTFS_RUNTIME_DIR}/tape/drive0.lock`));
});
