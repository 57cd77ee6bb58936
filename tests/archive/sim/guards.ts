/**
 * Shows that the lives can fail: `guards.ts [NAME…]` switches off each guard of removing and releasing
 * in a copy of this checkout, and runs lives until one fails, or the test that stands in for
 * them. Exits with 1 unless all guards are missed.
 */

import assert from "node:assert/strict";
import { system, THIS_CHECKOUT } from "../../helpers/installation.ts";
import { planted } from "../../site/campaign/planted_faults.ts";
import { type Guard, GUARDS } from "./guard_list.ts";

const MOST_LIVES = Number(Deno.env.get("SCOUTFS_LIVES") ?? 300);
/** Without a guard a life takes another course, and may fail in a way that says nothing of the guard. */
const HARM = /has lost its last copy|was released|was reclaimed|the drain has cost/;

async function live(checkout: string, kind: Guard["life"], seed: number): Promise<void> {
  const load = (file: string) => import(`${checkout}/tests/archive/sim/${file}`);
  if (kind === "plain") return await new (await load("life.ts")).Life(seed).run();
  if (kind === "crowded") return await new (await load("crowded_life.ts")).CrowdedLife(seed).run();
  await new (await load("mishaps/life.ts")).MishapLife(seed, new Map()).run();
}

async function failingLife(copy: string, { life, harm = HARM }: Guard): Promise<string | null> {
  for (let seed = 1; seed <= MOST_LIVES; seed++) {
    const failure = await live(copy, life, seed).catch((e: Error) => e);
    if (!failure) continue;
    if (!harm.test(failure.message)) {
      console.log(`life ${seed} fails for another reason: ${failure.message}`);
      continue;
    }
    // It must pass with the guard.
    await live(THIS_CHECKOUT, life, seed);
    return `life ${seed}: ${failure.message.split("\n")[0]}`;
  }
  return null;
}

/** The word that the test's line ends with. A file that does not load has no such line. */
async function outcomeIn(checkout: string, { file, test }: NonNullable<Guard["instead"]>) {
  const options = ["-A", "--no-check", "-c", `${THIS_CHECKOUT}deno.json`, "--filter", test];
  const args = ["test", ...options, `${checkout}/tests/archive/${file}`], env = { NO_COLOR: "1" };
  const { stdout } = await new Deno.Command(Deno.execPath(), { args, env }).output();
  const line = new TextDecoder().decode(stdout).split("\n").find((line) => line.includes(test));
  return /\.\.\. (\w+)/.exec(line ?? "")?.[1];
}

async function failingTest(copy: string, instead: NonNullable<Guard["instead"]>) {
  assert.equal(await outcomeIn(THIS_CHECKOUT, instead), "ok", "it must pass with the guard");
  const hasFailed = await outcomeIn(copy, instead) === "FAILED";
  return hasFailed ? `${instead.file}, and not the lives: ${instead.why}` : null;
}

/** What fails, or null. */
async function failureWithout(guard: Guard): Promise<string | null> {
  await using cleanup = new AsyncDisposableStack();
  const copy = Deno.makeTempDirSync({ prefix: "scoutfs-guard-" });
  cleanup.defer(() => Deno.remove(copy, { recursive: true }));
  const parts = ["archive", "cli", "format", "fs", "net", "tests"];
  await system("cp", "-r", ...parts.map((name) => THIS_CHECKOUT + name), copy);
  Deno.writeTextFileSync(`${copy}/${guard.file}`, planted(copy, guard));
  return await (guard.instead ? failingTest(copy, guard.instead) : failingLife(copy, guard));
}

const known = Object.keys(GUARDS), names = Deno.args.length > 0 ? Deno.args : known;
if (!names.every((name) => known.includes(name))) {
  console.error(`the guards are: ${known.join(", ")}`);
  Deno.exit(2);
}
for (const name of names) {
  const failure = await failureWithout(GUARDS[name]);
  console.log(`${name}: ${failure ?? "NOT MISSED"}`);
  if (failure === null) Deno.exitCode = 1;
}
