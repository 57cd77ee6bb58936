/**
 * Runs test files on Debian's kernels for `main.ts`, and prints a table of the results.
 *
 * Invariant: each file gets a new guest, so a file that hangs or crashes the kernel fails alone.
 */

import { Buffer } from "node:buffer";
import { availableParallelism } from "node:os";
import { setTimeout as pause } from "node:timers/promises";
import { root } from "../house/imports.ts";
import { Failures } from "../runner/failures.ts";
import { Progress, type TestRun } from "../runner/progress.ts";
import { countsIn, TEST_ENV, testCommand } from "../runner/test_file.ts";
import type { KernelVersion } from "./debian.ts";
import { quoted, runInGuest } from "./job.ts";
import type { Machine } from "./machines.ts";

/** A test file hangs if it takes longer than this time, multiplied by the machine's slowness. */
const FILE_SECONDS = 10 * 60;
/** A guest keeps one processor busy, so more guests would only slow each other down. */
const GUESTS = availableParallelism();
const SIGNAL_MS = 1000;
const COLUMN = 20;

interface Outcome {
  readonly hasPassed: boolean;
  readonly output: string;
}

interface Run extends Required<TestRun> {
  readonly version: KernelVersion;
  readonly machine: Machine;
}

async function runFile({ version, machine, file }: Run, stop: AbortSignal): Promise<Outcome> {
  const chunks: Uint8Array[] = [];
  const variables = Object.entries(TEST_ENV).map(([name, value]) => `${name}=${value}`);
  const { status, console } = await runInGuest({
    version,
    machine,
    script: ["env", ...variables, ...testCommand([file])].map(quoted).join(" "),
    cwd: root,
    seconds: FILE_SECONDS * machine.slowness,
    stop,
    onOutput: (bytes) => chunks.push(bytes),
  });
  const said = Buffer.concat(chunks).toString();
  const hasPassed = status === 0 && countsIn(said) !== null;
  return { hasPassed, output: hasPassed ? said : `${said}\n== the kernel's console\n${console}` };
}

function cellOf(progress: Progress, run: Run): string {
  const state = progress.stateOf(run);
  if (state !== "passed") return state;
  const { passed, skipped } = countsIn(progress.outputOf(run))!;
  return skipped === 0 ? `${passed} ok` : `${passed} ok, ${skipped} skipped`;
}

/** Runs the files that have not yet passed, several at a time. Returns whether all have passed now. */
export async function runSuite(
  versions: readonly KernelVersion[],
  files: readonly string[],
  machineFor: (file: string, version: KernelVersion) => Machine,
  stop: AbortSignal,
): Promise<boolean> {
  const progress = new Progress("kernels");
  const began = new Date().toISOString().replaceAll(":", "");
  const failures = new Failures(`${root}build/failures/${began}`);
  const runsOf = (file: string): Run[] =>
    versions.map((version) => {
      const machine = machineFor(file, version);
      return { version, machine, file, place: `${version}/${machine.name}` };
    });
  const runs = files.flatMap(runsOf);
  const open = () => runs.filter((r) => progress.stateOf(r) !== "passed");
  const queue = open();
  const work = async () => {
    for (let run = queue.shift(); run !== undefined; run = queue.shift()) {
      const start = performance.now();
      const { hasPassed, output } = await runFile(run, stop);
      // Ctrl-C also reaches the guest, which may end before this process has heard of the signal.
      if (!hasPassed) await pause(SIGNAL_MS);
      if (stop.aborted) return;
      progress.record(run, hasPassed, output);
      if (!hasPassed) failures.keep(`${run.place}/${run.file}`, output);
      const seconds = Math.round((performance.now() - start) / 1000);
      console.log(`${run.file} on ${run.version}: ${cellOf(progress, run)}, ${seconds} s`);
    }
  };
  await Promise.all(Array.from({ length: GUESTS }, work));
  const printRow = (cells: readonly string[], file: string) =>
    console.log(cells.map((cell) => cell.padEnd(COLUMN)).join("") + file);
  console.log(
    `${failures.summary()}== all runs on this source; their output is in ${progress.folder}`,
  );
  printRow(versions.map((version) => `Linux ${version}`), "file");
  for (const file of files) {
    const machines = new Set(runsOf(file).map(({ machine }) => machine.name));
    printRow(
      runsOf(file).map((run) => cellOf(progress, run)),
      `${file} (${[...machines].join(", ")})`,
    );
  }
  console.log(`${runs.length - open().length} of ${runs.length} runs of a file have passed`);
  return open().length === 0;
}
