/** The campaign is too long for the suite, which only keeps its planted faults up to date. */

import assert from "node:assert/strict";
import { THIS_CHECKOUT } from "../../helpers/installation.ts";
import { STEP_NAMES } from "./campaign.ts";
import { planted, PLANTED_FAULTS } from "./planted_faults.ts";

Deno.test("the faults that the campaign must find can still be planted", () => {
  for (const fault of Object.values(PLANTED_FAULTS)) {
    planted(THIS_CHECKOUT, fault);
    assert.deepEqual(fault.steps.filter((step) => !STEP_NAMES.includes(step)), []);
  }
});
