/**
 * A tree three times as large as the data device is written and read back beside the agent. Then the
 * volume is destroyed, and restored from a directory and from S3. `SCOUTFS_TREE` names a real tree.
 */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { openMountedVolume } from "../../fs/live/mounted_volume.ts";
import { sampleOr } from "../helpers/long.ts";
import { testUnless } from "../helpers/needs.ts";
import { startRadosgw, whyNoRadosgw } from "../helpers/radosgw.ts";
import { type Ran, run, TestVolume, whyNoMounts } from "../helpers/volume.ts";

const PROGRAM = new URL("../../scoutfs.ts", import.meta.url).pathname;
const TREES = new URL("./real_tree.py", import.meta.url).pathname;

async function output(running: Promise<Ran>): Promise<string> {
  const { code, out, err } = await running;
  assert.equal(code, 0, err + out.slice(-1000));
  return out;
}

const trees = (verb: string, dir: string) => output(run("python3", [TREES, verb, dir]));

function assertSameLines(actual: string, wanted: string): void {
  const ours = new Set(actual.split("\n")), theirs = new Set(wanted.split("\n"));
  assert.deepEqual(
    [...ours.difference(theirs)].slice(0, 9),
    [...theirs.difference(ours)].slice(0, 9),
  );
}

const configOf = (v: TestVolume) => `${v.dir}/archive.toml`;
const archive = (v: TestVolume, ...args: string[]) =>
  output(v.scoutfs("archive", ...args, "-c", configOf(v)));

/** On a new volume, which is checked and destroyed afterwards. */
async function onVolume(
  dataBytes: number,
  targets: Record<string, string>,
  work: (v: TestVolume) => Promise<void>,
) {
  const v = (await TestVolume.make({ dataBytes, metaBytes: 4 * 2 ** 30 }))!;
  const names = JSON.stringify(Object.keys(targets));
  const config = `
    mount = "${v.mnt}"
    spool = "${v.dir}/spool"
    settle = "1s"
    release = { above = "40%", down_to = "10%" }
    catalog = { targets = ${names}, every = "5s" }
    [target]
    ${Object.entries(targets).map(([name, keys]) => `${name} = { ${keys} }`).join("\n")}
    [[rule]]
    copies = ${names}`;
  try {
    await Deno.writeTextFile(configOf(v), config);
    await v.mount();
    await work(v);
    await v.umountAndWait();
    await output(v.scoutfs("fsck", "-n", v.meta, v.data));
  } finally {
    await v.remove();
  }
}

async function besideAgent<T>(v: TestVolume, work: () => Promise<T>): Promise<T> {
  const args = ["run", "-A", "--no-check", PROGRAM, "archive", "run", "-c", configOf(v)];
  await using agent = new Deno.Command(Deno.execPath(), { args, env: v.env }).spawn();
  return await Promise.race([work(), agent.status.then(() => assert.fail("the agent has ended"))]);
}

/** Waits whenever the data device is nearly full. */
async function copyAtPace(tree: string, v: TestVolume): Promise<void> {
  await using volume = await openMountedVolume(v.mnt);
  await Deno.mkdir(`${v.mnt}/tree`);
  await using from = new Deno.Command("tar", { args: ["-cC", tree, "."], stdout: "piped" }).spawn();
  await using to = new Deno.Command("tar", { args: ["-xC", `${v.mnt}/tree`], stdin: "piped" })
    .spawn();
  const writer = to.stdin.getWriter();
  const isFull = () => volume.dataSpace().then(({ free, total }) => free < 0.4 * total);
  let unchecked = 0;
  for await (const chunk of from.stdout) {
    await writer.write(chunk);
    if ((unchecked += chunk.length) < 2 ** 20) continue;
    await volume.sync();
    for (unchecked = 0; await isFull();) await sleep(50);
  }
  await writer.close();
  assert.ok((await from.status).success && (await to.status).success);
}

/** With what only ScoutFS has: creation time, project, retention; and the holes. */
async function listing(v: TestVolume): Promise<string> {
  let text = await trees("list", v.mnt);
  for (const name of ["retained", "shared"]) {
    const fields = await output(v.scoutfs("get-attr-x", "-rtp", `${v.mnt}/odd/${name}`));
    text += `${name} ${JSON.stringify(fields)}\n`;
  }
  return text + await v.sh("stat -c '%n %b' odd/sparse odd/retained");
}

/** Returns the volume's listing. */
async function fill(v: TestVolume, tree: string): Promise<string> {
  await archive(v, "init");
  const written = await besideAgent(v, async () => {
    await copyAtPace(tree, v);
    await trees("odd", `${v.mnt}/odd`);
    await output(v.scoutfs("set-attr-x", "-p", "77", `${v.mnt}/odd/shared`));
    await output(v.scoutfs("set-attr-x", "-p", "78", "-t", "1", `${v.mnt}/odd/retained`));
    return await listing(v);
  });
  const copied = written.match(/^\['\.\/tree.*|^\["\.\/tree.*/gm)!.map((line) =>
    `${line.replace("/tree", "")}\n`
  );
  const contents = (text: string) => text.replace(/\t.*/g, "");
  assertSameLines(contents(copied.join("")), contents(await trees("list", tree)));
  await archive(v, "copy", "-r", v.mnt);
  await archive(v, "run", "--once");
  return written;
}

testUnless(
  whyNoMounts() ?? whyNoRadosgw(),
  "a tree outgrows and outlives its volume",
  async (t) => {
    await using stack = new AsyncDisposableStack();
    const dir = stack.adopt(
      await Deno.makeTempDir(),
      (dir) => Deno.remove(dir, { recursive: true }),
    );
    const s3 = stack.use(await startRadosgw()),
      tree = Deno.env.get("SCOUTFS_TREE") ?? `${dir}/sample`;
    if (!Deno.env.has("SCOUTFS_TREE")) await trees("sample", tree);
    const dataBytes = Math.floor(parseInt(await output(run("du", ["-sm", tree]))) / 3) * 2 ** 20;
    const targets = {
      nas: `directory = "${dir}/nas"`,
      cloud: `s3 = "${s3.endpoint}/vault", credentials = "${s3.credentials}"`,
    };
    let wanted = "";
    const write = () =>
      onVolume(dataBytes, targets, async (v) => void (wanted = await fill(v, tree)));
    if (!await t.step("written and read back", write)) return;
    // In the suite, golden/stored_test.ts fills new volumes from directories.
    for (const name of sampleOr<("nas" | "cloud")[]>(["cloud"], ["nas", "cloud"])) {
      const keys = targets[name];
      await t.step(
        `restored from ${name}`,
        () =>
          onVolume(dataBytes, { [name]: keys }, async (v) => {
            await archive(v, "restore", "--all");
            await archive(v, "adopt");
            assertSameLines(await besideAgent(v, () => listing(v)), wanted);
            await archive(v, "run", "--once");
            const { out } = await v.scoutfs("archive", "status", "-c", configOf(v));
            assert.match(out, /\nwarning: no agent runs[^;]*$/);
          }),
      );
    }
  },
);
