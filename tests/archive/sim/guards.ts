/**
 * Shows that the lives can fail: `guards.ts [NAME…]` switches off each guard of removing and releasing
 * in a copy of this checkout, and runs lives with mishaps until one fails. Exits with 1 unless all
 * guards are missed.
 */

import { system, THIS_CHECKOUT } from "../../helpers/installation.ts";
import { planted } from "../../site/campaign/planted_faults.ts";
import { MishapLife } from "./mishaps/life.ts";

const MOST_LIVES = Number(Deno.env.get("SCOUTFS_LIVES") ?? 300);
const GATE = "archive/reclaim/gate.ts", PROOFS = "archive/space/proofs.ts";
const PINS = "archive/state/pins.ts";

/** The text that is the guard, and what takes its place. */
const GUARDS: Record<string, [file: string, right: string, wrong: string]> = {
  "later-edition-is-read": [GATE, "if (replacedBy !== null) {", "if (false) {"],
  "duplicates-are-read": [GATE, "!isBegun && await leadBackTo", "false && await leadBackTo"],
  "drained-copy-is-read": [GATE, "isRead ? undefined : read", "undefined"],
  "copies-are-verified": [
    PROOFS,
    "if (reason !== null) return reason;",
    "if (reason) return null;",
  ],
  "copies-are-there": [PROOFS, "await this.#check(name, record!))", "null)"],
  "shared-chunks-are-read": [PROOFS, "this.dryRun ? null :", "true ? null :"],
  "pins-hold": [PINS, "if (infos.length === 0", "if (true"],
};

/** The first life that fails, or null. */
async function failureWithout([file, right, wrong]: typeof GUARDS[string]): Promise<string | null> {
  await using cleanup = new AsyncDisposableStack();
  const copy = Deno.makeTempDirSync({ prefix: "scoutfs-guard-" });
  cleanup.defer(() => Deno.remove(copy, { recursive: true }));
  const parts = ["archive", "format", "fs", "tests"];
  await system("cp", "-r", ...parts.map((name) => THIS_CHECKOUT + name), copy);
  Deno.writeTextFileSync(`${copy}/${file}`, planted(copy, { file, right, wrong }));
  const { MishapLife: Unguarded } = await import(`${copy}/tests/archive/sim/mishaps/life.ts`);
  for (let seed = 1; seed <= MOST_LIVES; seed++) {
    const failure = await new Unguarded(seed, new Map()).run().catch((e: Error) => e);
    if (!failure) continue;
    // It must pass with the guard.
    await new MishapLife(seed, new Map()).run();
    return `life ${seed}: ${failure.message.split("\n")[0]}`;
  }
  return null;
}

const known = Object.keys(GUARDS), names = Deno.args.length > 0 ? Deno.args : known;
if (!names.every((name) => known.includes(name))) {
  console.error(`the guards are: ${known.join(", ")}`);
  Deno.exit(2);
}
for (const name of names) {
  const failure = await failureWithout(GUARDS[name]);
  console.log(`${name}: ${failure ?? `NOT MISSED in ${MOST_LIVES} lives`}`);
  if (failure === null) Deno.exitCode = 1;
}
