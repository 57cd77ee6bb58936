/**
 * Shows that the campaign can fail: `plant.ts [NAME…]` plants each fault of planted_faults.ts in a
 * copy of this checkout, and runs a campaign on it. Exits with 1 unless all of them are found.
 */

import { Installation, system, THIS_CHECKOUT } from "../../helpers/installation.ts";
import { runCampaign } from "./campaign.ts";
import { planted, PLANTED_FAULTS, type PlantedFault } from "./planted_faults.ts";

const SETTINGS = { seed: 1, seconds: 20 * 60 };

/** The step that failed and its error, or null if the campaign passed. */
async function failureWith(fault: PlantedFault): Promise<string | null> {
  await using cleanup = new AsyncDisposableStack();
  const copy = Deno.makeTempDirSync({ prefix: "scoutfs-planted-" });
  cleanup.defer(() => Deno.remove(copy, { recursive: true }));
  const program = [...Deno.readDirSync(THIS_CHECKOUT)].filter(({ name }) =>
    !/^(\.|tests$)/.test(name)
  );
  await system("cp", "-r", ...program.map(({ name }) => THIS_CHECKOUT + name), copy);
  Deno.writeTextFileSync(`${copy}/${fault.file}`, planted(copy, fault));
  let step = "the start";
  const site = cleanup.use(new Installation(copy));
  return await runCampaign(site, { ...SETTINGS, onStep: (title) => step = title })
    .then(() => null, ({ cause }: Error) => `${step}: ${cause}`);
}

const known = Object.keys(PLANTED_FAULTS), names = Deno.args.length > 0 ? Deno.args : known;
if (!names.every((name) => known.includes(name))) {
  console.error(`the faults are: ${known.join(", ")}`);
  Deno.exit(2);
}
for (const name of names) {
  const fault = PLANTED_FAULTS[name], failure = await failureWith(fault);
  if (failure !== null && fault.symptom.test(failure)) {
    console.log(`${name}: found in ${failure.split("\n").slice(0, 2).join("\n  ")}`);
  } else {
    console.log(`${name}: NOT FOUND; the campaign ${failure ? `failed in ${failure}` : "passed"}`);
    Deno.exitCode = 1;
  }
}
