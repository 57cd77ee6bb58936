/**
 * Shows that the model test of the page cache can fail: `plant.ts [NAME…]` puts each fault of
 * planted_faults.ts into a copy of this checkout, and prints the first seed that fails on it.
 * SCOUTFS_PAGE_SEEDS is the number of seeds to try. Exits with 1 if a fault is not found.
 */

import { system, THIS_CHECKOUT } from "../../helpers/installation.ts";
import { isKernelBefore } from "../../helpers/kernel_limits.ts";
import { planted } from "../../site/campaign/planted_faults.ts";
import { PLANTED_FAULTS, type PlantedFault } from "./planted_faults.ts";
import { runSeeds, runsOf, SeedFailure } from "./seeds.ts";

const MOST_SEEDS = Number(Deno.env.get("SCOUTFS_PAGE_SEEDS") ?? 200);
/** Seeds are tried in batches, so that each kind of kernel soon has its turn. */
const BATCH = 20;

async function firstFailure(program: string): Promise<SeedFailure | null> {
  for (let first = 1; first <= MOST_SEEDS; first += BATCH) {
    for (const run of runsOf(first, Math.min(BATCH, MOST_SEEDS - first + 1))) {
      try {
        await runSeeds(run, program);
      } catch (e) {
        if (e instanceof SeedFailure) return e;
        throw e;
      }
    }
  }
  return null;
}

async function failureWith(fault: PlantedFault): Promise<SeedFailure | null> {
  await using cleanup = new AsyncDisposableStack();
  const copy = Deno.makeTempDirSync({ prefix: "scoutfs-planted-" });
  cleanup.defer(() => Deno.remove(copy, { recursive: true }));
  const parts = ["archive", "cli", "format", "fs", "net", "scoutfs.ts", "deno.json", "deno.lock"];
  await system("cp", "-r", ...parts.map((name) => THIS_CHECKOUT + name), copy);
  Deno.writeTextFileSync(`${copy}/${fault.file}`, planted(copy, fault));
  return await firstFailure(`${copy}/scoutfs.ts`);
}

const known = Object.keys(PLANTED_FAULTS), names = Deno.args.length > 0 ? Deno.args : known;
if (!names.every((name) => known.includes(name))) {
  console.error(`the faults are: ${known.join(", ")}`);
  Deno.exit(2);
}
for (const name of names) {
  const fault = PLANTED_FAULTS[name];
  if (fault.before !== undefined && !isKernelBefore(fault.before)) {
    console.log(`${name}: skipped, needs a kernel before Linux ${fault.before}`);
    continue;
  }
  const failure = await failureWith(fault);
  console.log(`${name}: ${failure?.message.split("\n", 2).join("\n") ?? "NOT FOUND"}`);
  if (failure === null) Deno.exitCode = 1;
}
