/**
 * The quick start: makes a filesystem in two image files, mounts it, changes files and shows after
 * each `sync` what the metadata index says about it, takes a file through the archive's cycle,
 * writes more than the device holds, unmounts, and checks that nothing is left.
 */

import { whyNoLoops } from "./helpers/needs.ts";
import { ensurePackages, MOUNT_PACKAGES } from "./setup.ts";

const SCOUTFS = new URL("../scoutfs.ts", import.meta.url).pathname;
/** Below those that the kernel gives to whoever asks for any. */
const PORT = 26000 + (Deno.pid % 1000);
const REPORT = "worth keeping";
const DEVICE_MIB = 256, FILE_MIB = 8;
/** The signals that interrupt the quick start, with their numbers. */
const INTERRUPTS = new Map<Deno.Signal, number>([["SIGHUP", 1], ["SIGINT", 2], ["SIGTERM", 15]]);

function fail(message: string): never {
  console.error(`quick start: ${message}`);
  Deno.exit(1);
}

function interrupt(name: Deno.Signal): void {
  Deno.exitCode = 128 + INTERRUPTS.get(name)!;
  interruption.abort(new Error(`interrupted by ${name}`));
}

/** Runs a program and returns what it printed. Ctrl-C lets it finish, so that no mount is half made. */
async function run(
  command: string,
  args: string[],
  shown = `${command} ${args.join(" ")}`,
): Promise<string> {
  interruption.signal.throwIfAborted();
  console.log(`$ ${shown.trimEnd()}`);
  const done = await new Deno.Command("setsid", { args: [command, ...args], cwd: dir }).output();
  // Ctrl-C still reaches a program that has not called setsid yet. Its end can be reported before
  // this process hears of the signal.
  if (done.signal !== null && INTERRUPTS.has(done.signal)) interrupt(done.signal);
  const out = new TextDecoder().decode(done.stdout);
  if (!done.success) {
    throw new Error(`${shown}: ${new TextDecoder().decode(done.stderr).trim()}`);
  }
  return out;
}

function scoutfs(...args: string[]): Promise<string> {
  return run(Deno.execPath(), ["run", "-A", SCOUTFS, ...args], `scoutfs ${args.join(" ")}`);
}

interface Entry {
  major: number;
  ino: number;
}

if (Deno.uid() !== 0) fail("mounting needs root");
ensurePackages(MOUNT_PACKAGES);
// Most containers have no loop devices. This volume is thrown away, so it needs no `sync`.
if (whyNoLoops() !== null) Deno.env.set("SCOUTFS_LOOP", "0");
const interruption = new AbortController();
for (const name of INTERRUPTS.keys()) Deno.addSignalListener(name, () => interrupt(name));
const start = performance.now();
const dir = Deno.realPathSync(Deno.makeTempDirSync({ prefix: "scoutfs-quickstart-" }));
const mnt = `${dir}/mnt`;
Deno.mkdirSync(mnt);
const mounted = () => Deno.readTextFileSync("/proc/self/mountinfo").includes(` ${mnt} `);

/** Walks the index of metadata changes and says what each entry is, and what moved since last. */
async function walk(
  names: Map<number, string>,
  before: Map<number, number>,
): Promise<Map<number, number>> {
  await run("sync", []);
  const walked = await scoutfs("walk-inodes", "--json", "-p", "mnt", "meta_seq", "0", "--", "-1");
  const entries: Entry[] = walked.trim().split("\n").map((line) => JSON.parse(line));
  for (const { ino, major } of entries) {
    const name = names.get(ino) ?? `inode ${ino}`;
    const old = before.get(ino);
    const what = old === undefined
      ? before.size === 0 ? "" : ": new"
      : old === major
      ? ": unchanged"
      : `: changed, it was at ${old}`;
    console.log(`  position ${major}  inode ${ino}  ${name}${what}`);
  }
  return new Map(entries.map((e) => [e.ino, e.major]));
}

const show = (text: string): void => console.log(text.trimEnd().replace(/^/gm, "  "));
const archive = async (line: string): Promise<void> =>
  show(await scoutfs("archive", ...line.split(" "), "-c", "archive.toml"));

/** Runs a script while an agent does, and shows what it printed. */
async function withAgent(script: string, expected: string): Promise<void> {
  const words = ["archive", "run", "-c", "archive.toml"];
  console.log(`$ scoutfs ${words.join(" ")} &\n$ ${script}`);
  const args = ["run", "-A", SCOUTFS, ...words];
  const { signal } = interruption;
  signal.throwIfAborted();
  await using agent = new Deno.Command(Deno.execPath(), { args, cwd: dir, stderr: "piped", signal })
    .spawn();
  const started = Promise.withResolvers<void>();
  const log = (async () => {
    let text = "";
    for await (const more of agent.stderr.pipeThrough(new TextDecoderStream())) {
      if ((text += more).includes("is the keeper")) started.resolve();
    }
    return text;
  })();
  await Promise.race([started.promise, log]);
  // `timeout` passes a signal on to the script's programs, which would wait for the agent forever.
  await using shell = new Deno.Command("timeout", {
    args: ["0", "sh", "-c", `exec 2>&1; ${script}`],
    cwd: dir,
    stdout: "piped",
  }).spawn();
  const text = await Promise.race([new Response(shell.stdout).text(), log]);
  signal.throwIfAborted();
  if (text !== expected) throw new Error(`${script}: ${text}`);
  show(text);
  console.log("$ kill %1");
}

const readBack = () => withAgent("cat mnt/report", `${REPORT}\n`);

async function overfill(): Promise<void> {
  console.log(`# Twice as much is written as the device of ${DEVICE_MIB} MiB holds, and read back`);
  const make = `head -c ${FILE_MIB}M /dev/urandom > noise`;
  await run("sh", ["-c", make], make);
  const each = `for i in $(seq ${2 * DEVICE_MIB / FILE_MIB}); do`;
  const script = `${each} cp noise mnt/$i; done; ${each} cmp noise mnt/$i; done; echo all equal`;
  await withAgent(script, "all equal\n");
  await archive("du mnt");
  console.log();
}

async function archiveCycle(): Promise<void> {
  console.log("\n# The archive: a file is written and copied");
  await archive("init --mount mnt --directory copies --spool spool");
  const write = `echo '${REPORT}' > mnt/report`;
  await run("sh", ["-c", write], write);
  await archive("copy -r mnt");
  console.log("\n# released: its blocks are free");
  await archive("release mnt/report");
  await archive("status mnt/report");
  console.log("\n# read back: the agent stages it for whoever reads");
  await readBack();
  console.log("\n# recorded in the catalog, deleted and undeleted");
  await archive("run --once");
  await run("rm", ["mnt/report"]);
  await archive("restore mnt/report");
  await readBack();
  console.log();
}

/**
 * umount returns when the kernel let go; the daemon then writes its last commit, says farewell to
 * the cluster and ends. After that no mount is recorded in the volume and nobody locks the images.
 */
async function untilClean(): Promise<void> {
  for (let tries = 0; tries < 600; tries++) {
    const lock = new Deno.Command("flock", { args: ["-n", `${dir}/meta.img`, "true"] });
    if (lock.outputSync().success) {
      const left = await scoutfs("print", "-S", "meta.img");
      if (/mounted_clients: blkno 0 /.test(left)) return;
      throw new Error("the volume was not left clean");
    }
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
  throw new Error("the daemon did not end");
}

try {
  console.log(
    await scoutfs(
      "mkfs",
      "-Q",
      `0,127.0.0.1,${PORT}`,
      "--size",
      `${DEVICE_MIB}M`,
      "meta.img",
      "data.img",
    ),
  );
  await scoutfs("mount", "-o", "metadev_path=meta.img,quorum_slot_nr=0", "data.img", "mnt");
  const names = new Map([[1, "the root directory"]]);
  const touch = async (name: string) => {
    await run("touch", [`mnt/${name}`]);
    names.set(Deno.lstatSync(`${mnt}/${name}`).ino!, `'${name}'`);
  };
  let seen = await walk(names, new Map());
  await touch("one");
  seen = await walk(names, seen);
  await touch("two");
  seen = await walk(names, seen);
  await touch("one");
  await walk(names, seen);
  await archiveCycle();
  await overfill();
  await run("umount", ["mnt"]);
  if (mounted()) throw new Error(`${mnt} is still mounted`);
  await untilClean();
  console.log("unmounted; the volume is clean");
  console.log(`done in ${((performance.now() - start) / 1000).toFixed(1)} s`);
} catch (e) {
  if (mounted()) new Deno.Command("umount", { args: ["-l", mnt] }).outputSync();
  console.error(`quick start: ${e instanceof Error ? e.message : e}`);
  Deno.exitCode ||= 1;
} finally {
  Deno.removeSync(dir, { recursive: true });
}
