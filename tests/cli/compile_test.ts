/** The standalone executable: made, and used for a volume without Deno at hand. */

import assert from "node:assert/strict";
import { FaultyS3 } from "../helpers/faulty_s3.ts";
import { freePort } from "../helpers/ports.ts";
import { processesWith, until } from "../helpers/volume.ts";

const ROOT = new URL("../..", import.meta.url).pathname;

function run(command: string, args: string[], env: Record<string, string>): string {
  const done = new Deno.Command(command, { args, clearEnv: true, env }).outputSync();
  const text = new TextDecoder();
  assert.ok(done.success, `${command} ${args.join(" ")}: ${text.decode(done.stderr)}`);
  return text.decode(done.stdout);
}

async function archiveToS3(dir: string, env: Record<string, string>): Promise<void> {
  await using server = new FaultyS3();
  const target = `target.t = { s3 = "${server.endpoint}/vault", credentials_command = "echo a:b" }`;
  Deno.writeTextFileSync(`${dir}/toml`, `mount = "${dir}/mnt"\nspool = "${dir}/spool"\n${target}`);
  for (const words of ["init", "release --wait mnt/file", "stage mnt/file", "report -o r"]) {
    const args = ["archive", ...words.split(" "), "-c", "toml"];
    const done = await new Deno.Command(`${dir}/scoutfs`, { args, cwd: dir, clearEnv: true, env })
      .output();
    assert.ok(done.success, new TextDecoder().decode(done.stderr));
  }
  assert.ok(server.objects.keys().some((key) => key.endsWith(".tar")));
  assert.match(Deno.readTextFileSync(`${dir}/r`), /<script>\/\*\*\s+\* plotly\.js v/);
}

function assertLeavesHomeAlone(dir: string, PATH: string): void {
  const HOME = `${dir}/home of zoë`, TMPDIR = `${dir}/tmp`;
  Deno.chmodSync(dir, 0o755);
  run("install", ["-d", "-o", "1234", HOME, TMPDIR], { PATH });
  const user = ["--reuid=1234", "--regid=1234", "--clear-groups", `${dir}/scoutfs`, "--version"];
  assert.match(run("setpriv", user, { PATH, HOME, TMPDIR }), /^scoutfs /);
  // As by a cleaner of old files.
  run("sh", ["-c", "rm -f $TMPDIR/*/*/ready $TMPDIR/*/*/bin/deno"], { PATH, TMPDIR });
  assert.match(run("setpriv", user, { PATH, HOME, TMPDIR }), /^scoutfs /);
  assert.deepEqual([...Deno.readDirSync(HOME)], []);
}

Deno.test("the standalone executable makes, mounts, archives and prints a volume", {
  ignore: Deno.uid() !== 0,
}, async () => {
  const dir = Deno.makeTempDirSync({ prefix: "scoutfs-standalone-" });
  const mnt = `${dir}/mnt`;
  Deno.mkdirSync(mnt);
  const made = new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", `${ROOT}packaging/compile.ts`, `${dir}/scoutfs`],
    // With the runner's setting, `deno compile` might leave out what is imported late.
    env: { DENO_UNSTABLE_LAZY_DYNAMIC_IMPORTS: "0" },
  }).outputSync();
  assert.ok(made.success, new TextDecoder().decode(made.stderr));
  // A machine where only the executable is known: no cache, no Deno in the path.
  const own = { SCOUTFS_RUNTIME_DIR: `${dir}/run`, SCOUTFS_STATE_DIR: `${dir}/state` };
  const env = { PATH: "/usr/bin:/bin:/usr/sbin:/sbin", SCOUTFS_CACHE: `${dir}/cache`, ...own };
  const scoutfs = (...args: string[]) => run(`${dir}/scoutfs`, args, env);
  assertLeavesHomeAlone(dir, env.PATH);
  const meta = `${dir}/meta.img`;
  const data = `${dir}/data.img`;
  const port = freePort();
  const mount = () => {
    scoutfs("mount", "-o", `metadev_path=${meta},quorum_slot_nr=0`, data, mnt);
  };
  const ended = () => until(() => processesWith(own).length === 0, "the mounts to end");
  scoutfs("mkfs", "-Q", `0,127.0.0.1,${port}`, "--size", "256M", meta, data);
  let mounted = false;
  try {
    mount();
    mounted = true;
    Deno.writeTextFileSync(`${mnt}/file`, "kept");
    await archiveToS3(dir, env);
    run("umount", [mnt], env);
    mounted = false;
    // The second mount waits for the end of the first one's daemon.
    mount();
    mounted = true;
    assert.equal(Deno.readTextFileSync(`${mnt}/file`), "kept");
    run("umount", [mnt], env);
    mounted = false;
    await ended();
    assert.match(scoutfs("print", "-S", meta), /mounted_clients: blkno 0 /);
    assert.match(scoutfs("fsck", "-p", "--workers", "2", meta, data), /no problems/);
  } finally {
    if (mounted) new Deno.Command("umount", { args: ["-l", mnt] }).outputSync();
    await ended();
    Deno.removeSync(dir, { recursive: true });
  }
});
