/**
 * Many command lines in one process: this file is a program that runs those it is told on its
 * standard input, one after the other, and what tests use to run it. Starting the runtime takes far
 * longer than most commands.
 */

import type { Ran } from "./volume.ts";

/** Stands on both streams after each command's output. */
const END = "\x01end of command\x01";

/** Runs the command lines in order; with the status and output of each. `preload` is imported first. */
export async function runCommands(
  commandLines: readonly (readonly string[])[],
  { env = {}, cwd, preload }: { env?: Record<string, string>; cwd?: string; preload?: string } = {},
): Promise<Ran[]> {
  const child = new Deno.Command(Deno.execPath(), {
    args: [
      "run",
      "-A",
      "--no-check",
      ...preload ? ["--preload", preload] : [],
      new URL(import.meta.url).pathname,
    ],
    env: { LC_ALL: "C", ...env },
    ...(cwd === undefined ? {} : { cwd }),
    stdin: "piped",
    stdout: "piped",
    stderr: "piped",
  }).spawn();
  const writer = child.stdin.getWriter();
  await writer.write(new TextEncoder().encode(JSON.stringify(commandLines)));
  await writer.close();
  const { stdout, stderr } = await child.output();
  // After its output stands each command's status.
  const ends = [
    ...new TextDecoder().decode(stdout).matchAll(new RegExp(`([^]*?)${END}(\\d+)\n`, "g")),
  ];
  const errors = new TextDecoder().decode(stderr).split(END);
  if (ends.length !== commandLines.length) {
    throw new Error(`command ${ends.length + 1} ended the process: ${errors.at(-1)}`);
  }
  return ends.map(([, out, code], i) => ({ code: Number(code), out: out!, err: errors[i]! }));
}

if (import.meta.main) {
  const { main } = await import("../../cli/main.ts");
  const commandLines = JSON.parse(await new Response(Deno.stdin.readable).text()) as string[][];
  for (const args of commandLines) {
    Deno.exitCode = 0;
    const code = await main(args);
    Deno.stdout.writeSync(new TextEncoder().encode(`${END}${code}\n`));
    Deno.stderr.writeSync(new TextEncoder().encode(END));
  }
  Deno.exit(0);
}
