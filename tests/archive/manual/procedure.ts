/** Tests that follow a procedure of the manual on a real mount, and compare what it prints. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { adminTest } from "../../helpers/admin.ts";
import { wipeLeaves } from "../../helpers/damage/wipe_leaf.ts";
import type { VolumeOptions } from "../../helpers/volume.ts";
import { type Example, examplesOf, mismatchOf } from "./examples.ts";

const HOST = new URL("host.sh", import.meta.url).pathname;
const SURGERY = import.meta.resolve("../../helpers/damage/wipe_leaf.ts");

/** What a test knows about one command of an example. */
export interface Step {
  /** Its exit status, if that is not 0. */
  readonly exit?: number;
  /** It is repeated until a line of its output matches this pattern of `grep -E`. */
  readonly until?: string;
  /** Figures of its output that depend on the moment. */
  readonly varies?: RegExp;
  /** What the test does before and after it. */
  readonly before?: string;
  readonly after?: string;
}

const steps: (Step & { readonly example: Example })[] = [];

const quoted = (text: string) => `'${text.replaceAll("'", "'\\''")}'`;

function scriptOf(example: Example, step: Step = {}): string {
  const { prompt, command } = example, { before = "", after = "", until } = step;
  const file = `$top/printed/${steps.push({ ...step, example }) - 1}`;
  // Each line of an `sh` block must succeed, and bash does not check that in a condition.
  const isScript = /\n./.test(command) && !/<<END\n[^]*\nEND\n$/.test(command) && !step.exit;
  const run = `exited=0; step >$printed 2>&1${isScript ? "" : " || exited=$?"}`;
  return `${before}
step() { ${prompt === "$" ? `alice ${quoted(command)}\n` : command}}; printed=${file}.now
${until ? `eventually ${quoted(`${run}; grep -aqE ${quoted(until)} $printed`)}` : run}
${after}
cp $printed ${file}; echo $exited >${file}.exit\n`;
}

/** The part of a test's script that runs an example. `known` is for its commands, in their order. */
export const shown = (name: string, ...known: Step[]): string =>
  examplesOf(name).map((example, i) => scriptOf(example, known[i])).join("");

/** The part of a test's script that destroys an inode of the unmounted volume. */
export const wipeInode = (ino: string): string =>
  `"$DENO" eval -c $CHECKOUT/deno.json "(await import('${SURGERY}')).${wipeLeaves.name}('$META', ${ino})"`;

type Options = VolumeOptions & {
  /** Texts of the pages that cannot stay, such as ports, with what takes their place. */
  readonly exchange?: Record<string, string>;
  readonly seconds?: number;
};

/** `script` begins with host.sh. */
export function procedureTest(name: string, script: string, options: Options = {}): void {
  const pairs = Object.entries(options.exchange ?? {});
  const problemsOf = (dir: string) =>
    steps.flatMap(({ example, exit = 0, varies }, i) => {
      const file = `${dir}/printed/${i}`;
      if (!existsSync(`${file}.exit`)) return [];
      const [text, exited] = [file, `${file}.exit`].map((path) => Deno.readTextFileSync(path));
      const printed = pairs.reduce((rest, [page, ours]) => rest.replaceAll(ours, page), text);
      const wrongExit = `${example.block}: ${example.command}exit status ${exited}${printed}`;
      return Number(exited) === exit ? mismatchOf(example, printed, varies) ?? [] : wrongExit;
    });
  const exchanged = pairs.reduce((rest, [page, ours]) => rest.replaceAll(page, ours), script);
  adminTest(name, `. '${HOST}'\n${exchanged}`, {
    seconds: 500,
    ...options,
    inspect(dir, failure) {
      const problems = problemsOf(dir);
      assert.ok(problems.length === 0, [...problems, failure].join("\n"));
    },
  });
}
