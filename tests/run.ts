/**
 * The test command: formatting, lint, types, then every test. Ends with one line of counts.
 *
 * `deno task test [FILTER…]` runs only the test files whose path contains one of the words.
 */

import { type FileResult, runTestFile } from "./runner/test_file.ts";
import { ensurePackages, TEST_PACKAGES } from "./setup.ts";

/** A test file that takes longer hangs. */
const FILE_MS = 10 * 60_000;

/** A niceness that gives way, and still leaves a test a quarter of a contested processor. */
const YIELDING = 5;

const root = new URL("..", import.meta.url).pathname;
const deno = Deno.execPath();

function step(name: string, args: string[]): void {
  console.log(`== ${name}`);
  const done = new Deno.Command(deno, { args, cwd: root, stdout: "inherit", stderr: "inherit" })
    .outputSync();
  if (!done.success) {
    console.error(`${name} failed`);
    Deno.exit(1);
  }
}

/** All `*_test.ts` files below `dir`, sorted. */
function testFiles(dir: string): string[] {
  const found: string[] = [];
  for (const entry of Deno.readDirSync(dir)) {
    const path = `${dir}/${entry.name}`;
    if (entry.isDirectory) found.push(...testFiles(path));
    else if (entry.name.endsWith("_test.ts")) found.push(path);
  }
  return found.sort();
}

/** Writes to standard output, which may be a pipe that takes some now and some later. */
async function show(text: string): Promise<void> {
  for (let rest = new TextEncoder().encode(text); rest.length > 0;) {
    try {
      rest = rest.subarray(Deno.stdout.writeSync(rest));
    } catch (e) {
      if (!(e instanceof Deno.errors.WouldBlock)) throw e;
      await new Promise((resolve) => setTimeout(resolve, 5));
    }
  }
}

ensurePackages(TEST_PACKAGES);
const words = Deno.args;
if (words.length === 0) {
  step("format", ["fmt", "--check", "--quiet"]);
  step("lint", ["lint", "--quiet"]);
  step("types", ["check", "--quiet", "."]);
}
console.log("== tests");
const files = testFiles(`${root}tests`).map((file) => file.slice(root.length))
  .filter((file) => words.length === 0 || words.some((word) => file.includes(word)));
const golden = Deno.makeTempDirSync({ prefix: "scoutfs-golden-" });
const results = new Map<string, FileResult>();
let shown = Promise.resolve();

/** Takes files from `queue` until it is empty. */
async function work(queue: string[], niceness: number): Promise<void> {
  for (let file = queue.shift(); file !== undefined; file = queue.shift()) {
    // Files that were asked for by name may be long forms.
    const limit = words.length > 0 ? new AbortController().signal : AbortSignal.timeout(FILE_MS);
    const result = await runTestFile(file, { SCOUTFS_GOLDEN_CACHE: golden }, limit, niceness);
    results.set(file, result);
    shown = shown.then(() => show(result.output));
  }
}

// Tests of mounts take turns, and so do those of clusters: they share the machine's devices and
// helpers. Both wait much, and the others get the processor time that they leave. Whichever row ends
// goes on with the others, so that no processor idles at the end.
const inFolder = (name: string) => files.filter((file) => file.split("/")[1] === name);
const [mounts, clusters, commands] = ["mount", "cluster", "cli"].map(inFolder);
const others = files.filter((file) => ![mounts, clusters, commands].flat().includes(file));
await Promise.all([mounts, clusters, []].map(async (first) => {
  await work(first, 0);
  await work(others, YIELDING);
  await work(commands, YIELDING);
}));
await shown;
Deno.removeSync(golden, { recursive: true });

for (const [file, { failed }] of results) if (failed > 0) await show(`FAILED: ${file}\n`);
const sum = (what: "passed" | "failed" | "skipped") =>
  results.values().reduce((n, result) => n + result[what], 0);
await show(`${sum("passed")} passed, ${sum("failed")} failed, ${sum("skipped")} skipped\n`);
Deno.exit(sum("failed") === 0 && sum("passed") > 0 ? 0 : 1);
