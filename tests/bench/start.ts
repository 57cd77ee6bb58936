/**
 * The time of two short commands as the Debian package installs them, beside the start of the
 * runtime with an empty program. All take turns in each round, on one small volume in memory.
 *
 * `deno task bench start [--rounds N] [--beside CHECKOUT]`: 21 rounds, and beside the package of
 * another version of this program if its checkout is given.
 */

import assert from "node:assert/strict";
import { resolve } from "node:path";
import { parseArgs } from "node:util";
import { must, ROOT, tmpfs } from "./beds.ts";
import { median } from "./table.ts";

/** These rounds are not measured. They fill the runtime's cache of compiled code. */
const WARMUP_ROUNDS = 2;
const COMMANDS = { "df": "df mnt", "archive status": "archive status -c archive.toml" };

/** Installs a checkout in `home` as its packaging/package.ts does, and returns the command. */
async function install(checkout: string, home: string): Promise<string> {
  const { copyProgram } = await import(`${checkout}/cli/install/program.ts`);
  const { transpile } = await import(`${checkout}/packaging/transpile.mjs`);
  const command = copyProgram(home);
  Deno.removeSync(`${home}/dist`, { recursive: true });
  transpile(`${home}/dist`);
  return command;
}

/** Returns the median milliseconds of each run. */
function inTurns(runs: readonly (() => unknown)[], rounds: number): number[] {
  const all = runs.map((run) => ({ run, times: [] as number[] }));
  for (let round = -WARMUP_ROUNDS; round < rounds; round++) {
    for (const { run, times } of round % 2 === 0 ? all : all.toReversed()) {
      const start = performance.now();
      run();
      if (round >= 0) times.push(performance.now() - start);
    }
  }
  return all.map(({ times }) => median(times));
}

const printRow = (...cells: string[]): void => console.log(`| ${cells.join(" | ")} |`);

export async function benchStart(args: readonly string[]): Promise<void> {
  const { values: { rounds, beside } } = parseArgs({
    args: [...args],
    options: { rounds: { type: "string", default: "21" }, beside: { type: "string" } },
  });
  assert.ok(Number(rounds) >= 1, `${rounds} is no number of rounds`);
  await using held = new AsyncDisposableStack();
  const { path: dir } = held.adopt(tmpfs(), (store) => store.close());
  const programs = [await install(ROOT, `${dir}/ours`)];
  if (beside !== undefined) programs.push(await install(resolve(beside), `${dir}/beside`));
  Deno.env.set("DENO_DIR", `${dir}/cache`);
  const call = (program: string, words: string) => must(program, words.split(" "), dir);
  const scoutfs = (words: string) => call(programs[0], words);

  Deno.mkdirSync(`${dir}/mnt`);
  scoutfs("mkfs --size 1G meta.img data.img");
  scoutfs("mount -o metadev_path=meta.img,quorum_slot_nr=0 data.img mnt");
  held.defer(() => void scoutfs("umount mnt"));
  scoutfs("archive init -c archive.toml --mount mnt --directory copies --spool spool");
  Deno.writeTextFileSync(`${dir}/mnt/file`, "text");
  scoutfs("archive copy -c archive.toml mnt/file");
  scoutfs("archive run -c archive.toml --once");
  Deno.writeTextFileSync(`${dir}/empty.js`, "");

  const runtime = () => call(`${dir}/ours/bin/deno`, "run --no-config -A empty.js");
  const peers = ["the runtime's start", ...beside === undefined ? [] : [beside]];
  const heads = ["ms", "scoutfs", ...peers.flatMap((peer) => [peer, "our time ÷ that"])];
  printRow(...heads);
  printRow(...heads.map(() => "---"));
  for (const [name, words] of Object.entries(COMMANDS)) {
    const [own, ...others] = programs.map((program) => () => call(program, words));
    const [ours, ...theirs] = inTurns([own, runtime, ...others], Number(rounds));
    const cells = theirs.flatMap((ms) => [ms.toFixed(1), (ours / ms).toFixed(2)]);
    printRow(name, ours.toFixed(1), ...cells);
  }
}
