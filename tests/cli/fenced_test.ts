/** The fencing daemon: the reference's configuration and files, and what is never called fenced. */

import assert from "node:assert/strict";
import { scanRequests } from "../../cli/fenced/scan.ts";
import { mountTest, processesWith, run, until } from "../helpers/volume.ts";
import { FenceRunner } from "../../net/fencing/command.ts";
import { checkFencing, checkNode } from "../../cli/fenced/check.ts";

const RID = "00c0ffee00c0ffee";

/** A runtime directory with one open request, and a command that notes what it is asked. */
async function request(status: number): Promise<{ dir: string; fence: string; command: string }> {
  const dir = await Deno.makeTempDir({ prefix: "scoutfs-fenced-" });
  const fence = `${dir}/fs/scoutfs/f.012345.r.6789ab/fence/${RID}`;
  await Deno.mkdir(fence, { recursive: true });
  const files = {
    rid: RID,
    ipv4_addr: "192.0.2.7",
    reason: "client_reconnect",
    fenced: "0",
    error: "0",
  };
  for (const [name, text] of Object.entries(files)) {
    await Deno.writeTextFile(`${fence}/${name}`, text);
  }
  const command = `${dir}/run me`;
  const note = `echo "$SCOUTFS_FENCED_REQ_RID $SCOUTFS_FENCED_REQ_IP $*" >> '${dir}/asked'`;
  await Deno.writeTextFile(command, `#!/bin/sh\n${note}\nexit ${status}\n`, { mode: 0o755 });
  return { dir, fence, command };
}

const answers = async (fence: string) =>
  await Promise.all(["fenced", "error"].map((name) => Deno.readTextFile(`${fence}/${name}`)));

Deno.test("requests are served with the reference's configuration file", async () => {
  const { dir, fence, command } = await request(0);
  const config = `${dir}/conf`;
  const text = `# shell\nWHERE='${dir}'\nSCOUTFS_FENCED_RUN="$WHERE/run me"\n` +
    `SCOUTFS_FENCED_RUN_ARGS=" -o  off "\nSCOUTFS_FENCED_DELAY=1\n`;
  await Deno.writeTextFile(config, text);
  const program = new URL("../../scoutfs.ts", import.meta.url).pathname;
  const env = { SCOUTFS_RUNTIME_DIR: dir, SCOUTFS_FENCED_CONFIG_FILE: config };
  const once = () =>
    run(Deno.execPath(), ["run", "-A", "--no-check", program, "fenced", "-1"], { env });
  const r = await once();
  assert.equal(r.code, 0, r.err);
  assert.match(
    r.out,
    /server f\.012345\.r\.6789ab fencing rid \w{16} at IP 192\.0\.2\.7 for client_reconnect/,
  );
  assert.equal(await Deno.readTextFile(`${dir}/asked`), `${RID} 192.0.2.7 -o off\n`);
  assert.deepEqual(await answers(fence), ["1", "0"]);
  await once();
  assert.equal((await Deno.readTextFile(`${dir}/asked`)).split("\n").length, 2, "served once");
  await Deno.chmod(command, 0o644);
  const bad = await once();
  assert.equal(bad.code, 1);
  assert.match(bad.err, /SCOUTFS_FENCED_RUN .*run me is no executable file, exiting\n/);
  await Deno.remove(dir, { recursive: true });
});

Deno.test("a command that fails, and a mount that runs on, are errors", async () => {
  for (const [status, alive] of [[3, false], [0, true]] as const) {
    const { dir, fence, command } = await request(status);
    const said: string[] = [];
    const served = await scanRequests({
      roots: [`${dir}/fs/scoutfs`, `${dir}/nowhere`],
      command: { run: command, args: [] },
      runner: new FenceRunner(() => {}),
      serving: new Set(),
      runsHere: () => alive,
      log: (line) => said.push(line),
    });
    assert.equal(served, 1);
    assert.deepEqual(await answers(fence), ["0", "1"]);
    assert.match(Deno.readTextFileSync(`${fence}/why`), alive ? /runs on/ : /failed with status 3/);
    assert.match(said[1] ?? "", alive ? /succeeded, but the mount runs on/ : /saw error status 3/);
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("under the daemon, ipmi repeats no order for a request that is withdrawn", async () => {
  const { dir, fence } = await request(0),
    ipmi = new URL("../../packaging/fence/ipmi", import.meta.url).pathname;
  const mock =
    `#!/bin/sh\ncase $* in *off) echo off >>${dir}/orders; rm -r ${fence};; esac; exit 1\n`;
  Deno.writeTextFileSync(`${dir}/ipmitool`, mock, { mode: 0o755 });
  Deno.writeTextFileSync(`${dir}/bmc`, "192.0.2.7 bmc.invalid\n");
  Deno.writeTextFileSync(`${dir}/bmc.password`, "secret\n");
  const args = [
    `PATH=${dir}:/usr/bin:/bin`,
    `SCOUTFS_FENCE_DIR=${dir}`,
    "SCOUTFS_FENCE_SECONDS=4",
    ipmi,
  ];
  await scanRequests({
    roots: [`${dir}/fs/scoutfs`],
    command: { run: "env", args },
    runner: new FenceRunner(() => {}),
    serving: new Set(),
    runsHere: () => false,
    log() {},
  });
  assert.equal(Deno.readTextFileSync(`${dir}/orders`), "off\n");
  await Deno.remove(dir, { recursive: true });
});

Deno.test("a command that hangs is killed with its children, and one not wanted is not run", async () => {
  const runner = new FenceRunner(() => {}, { turnMs: 10, limitMs: 500 });
  const command = { run: "/bin/sh", args: ["-c", "trap '' TERM; sleep 500 & wait"] };
  const rid = crypto.randomUUID();
  const runs = [true, false].map((wanted) => runner.run(command, rid, "127.0.0.1", () => wanted));
  assert.deepEqual(await Promise.all(runs), [137, null]);
  await until(() => processesWith({ SCOUTFS_FENCED_REQ_RID: rid }).length === 0, "their end");
});

Deno.test("the daemon serves on beside a command that hangs, and reloads at SIGHUP", async () => {
  const { dir, fence, command } = await request(0);
  const read = (path: string) => Deno.readTextFileSync(path);
  const configure = (text: string) =>
    Deno.writeTextFileSync(`${dir}/conf`, `SCOUTFS_FENCED_DELAY=0.05\nSCOUTFS_FENCED_RUN=${text}`);
  const logged = (text: string) => until(() => read(`${dir}/log`).includes(text), text);
  // It ends only when a later command has run.
  Deno.writeTextFileSync(`${dir}/hang`, "echo hanging; until [ -e asked ]; do sleep .1; done");
  Deno.writeTextFileSync(`${dir}/log`, "");
  configure("/bin/sh SCOUTFS_FENCED_RUN_ARGS=hang");
  const program = new URL("../../scoutfs.ts", import.meta.url).pathname;
  await using daemon = new Deno.Command("sh", {
    args: ["-c", 'exec "$0" run -A "$1" fenced -c conf >>log', Deno.execPath(), program],
    env: { SCOUTFS_RUNTIME_DIR: dir, SCOUTFS_STATE_DIR: dir },
    cwd: dir,
  }).spawn();
  await logged("hanging");
  for (const [run, said] of [["/absent", "configuration stays"], [`'${command}'`, command]]) {
    configure(run);
    daemon.kill("SIGHUP");
    await logged(said);
  }
  await run("cp", ["-r", fence, `${fence}2`]);
  await until(() => read(`${fence}/fenced`) + read(`${fence}2/fenced`) === "11", "both answers");
  assert.equal(read(`${dir}/log`).match(/hanging/g)?.length, 1);
  await Deno.remove(dir, { recursive: true });
});

Deno.test("a check runs COMMAND.check, and never the command", async () => {
  const { dir, command } = await request(0);
  const check = (run = command) => checkFencing({ run, args: ["x"] }, RID, "127.0.0.1");
  assert.equal(await check(), null);
  Deno.symlinkSync(command, `${command}.check`);
  assert.equal(await check(), null);
  Deno.removeSync(`${command}.check`);
  Deno.writeTextFileSync(`${command}.check`, "#!/bin/sh\necho no $1; exit 1", { mode: 0o755 });
  assert.equal(await check(), "no x");
  assert.match(`${await check(`${dir}/absent`)}`, /is missing/);
  assert.throws(() => Deno.statSync(`${dir}/asked`), Deno.errors.NotFound);
  await Deno.remove(dir, { recursive: true });
});

Deno.test("a check also tries the address that a member connects from", async () => {
  const { dir, command } = await request(0);
  const script = "#!/bin/sh\necho not listed; [ $SCOUTFS_FENCED_REQ_IP = 127.0.0.1 ]";
  Deno.writeTextFileSync(`${command}.check`, script, { mode: 0o755 });
  const from = (addr: number) =>
    checkNode({ run: command, args: [] }, RID, "127.0.0.1", [{ rid: BigInt(`0x${RID}`), addr }]);
  assert.equal(await from(0x7f000001), null);
  assert.equal(await from(0x7f000002), "it connects from 127.0.0.2: not listed");
  await Deno.remove(dir, { recursive: true });
});

mountTest("what has no reservations is refused, and left alone", {}, async (v) => {
  const why = /^\S*meta\S*: fence=scsi needs a whole SCSI disk/;
  for (
    const ran of [await v.tryMount("fence=scsi"), await v.scoutfs("fenced", "--clear", v.meta)]
  ) {
    assert.match(ran.err, why);
    assert.equal(ran.code, 1);
  }
});
