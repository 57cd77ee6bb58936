/**
 * The long form of the campaign: `main.ts [--seed N] [--minutes M] [--checkout PATH]`. Exits with 1
 * and prints the history if the program of that checkout does something wrong.
 */

import { parseArgs } from "node:util";
import { Installation, THIS_CHECKOUT } from "../../helpers/installation.ts";
import { runCampaign } from "./campaign.ts";

const { values } = parseArgs({
  options: {
    seed: { type: "string", default: `${Math.floor(Math.random() * 1e6)}` },
    minutes: { type: "string", default: "60" },
    checkout: { type: "string", default: THIS_CHECKOUT },
  },
});
const [seed, minutes] = [values.seed, values.minutes].map(Number);
if (!Number.isInteger(seed) || !(minutes > 0)) {
  console.error("--seed takes a whole number, and --minutes a positive one");
  Deno.exit(2);
}

const interrupted = Promise.withResolvers<never>();
for (const signal of ["SIGINT", "SIGTERM"] as const) {
  Deno.addSignalListener(signal, () => interrupted.reject(new Error(`ended by ${signal}`)));
}

try {
  await using site = new Installation(Deno.realPathSync(values.checkout));
  console.log(`seed ${seed}, in ${site.dir}`);
  const campaign = runCampaign(site, { seed, seconds: minutes * 60, onStep: console.log });
  console.log(`seed ${seed} passed ${await Promise.race([campaign, interrupted.promise])} steps`);
} catch (e) {
  console.error(e instanceof SuppressedError || !(e instanceof Error) ? e : e.message);
  Deno.exit(1);
}
