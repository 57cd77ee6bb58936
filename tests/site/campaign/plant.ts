/** Shows that the campaign can fail: each fault is planted in the hosts' installed package. */

import { THIS_CHECKOUT } from "../../helpers/installation.ts";
import type { Site } from "../site.ts";
import { INTERRUPTED, runCampaign } from "./campaign.ts";
import { planted, PLANTED_FAULTS, type PlantedFault } from "./planted_faults.ts";

const MINUTES = 10;

/** The runtime takes TypeScript beside the package's JavaScript, so no package need be built. */
function install(site: Site, fault: PlantedFault): void {
  const text = planted(THIS_CHECKOUT, fault), name = fault.file.split("/").at(-1);
  for (const { root } of site.hosts) {
    if (fault.file.endsWith(".service")) {
      Deno.writeTextFileSync(`${root}/usr/lib/systemd/system/${name}`, text);
    } else {
      const path = `${root}/usr/lib/scoutfs/dist/${fault.file}`;
      Deno.writeTextFileSync(path, text.replaceAll('.ts";', '.js";'));
      Deno.writeTextFileSync(path.replace(/ts$/, "js"), `export * from "./${name}";\n`);
    }
  }
}

/** Sets the exit status to 1 unless all are found. */
export async function plant(names: readonly string[]): Promise<void> {
  for (const name of names) {
    const fault = PLANTED_FAULTS[name], beforeBoot = (site: Site) => install(site, fault);
    const failure = await runCampaign({
      seed: 1,
      minutes: MINUTES,
      isSmall: true,
      steps: fault.steps,
      beforeBoot,
    })
      .then(() => null, (e) => e === INTERRUPTED ? Promise.reject(e) : Deno.inspect(e));
    const symptom = failure?.match(fault.symptom);
    if (symptom) console.log(`${name}: found: ${symptom[0]}`);
    else {
      console.log(`${name}: NOT FOUND; the campaign ${failure ? `failed: ${failure}` : "passed"}`);
      Deno.exitCode = 1;
    }
  }
}
