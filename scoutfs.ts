/** The program: `scoutfs COMMAND …`. */

import { exactArguments } from "./cli/terminal/arguments.ts";
import { obeyNohup } from "./cli/terminal/nohup.ts";
import { ensurePermissions, exitIfNotPermitted } from "./cli/terminal/permissions.ts";

// Loading the rest already takes permissions.
ensurePermissions();
obeyNohup();
const { main } = await import("./cli/main.ts").catch((e: unknown) => {
  exitIfNotPermitted(e);
  throw e;
});

// Output is written when main returns. A worker of a mount that was given up may still sit in a wait:
// the program must not sit there with it.
Deno.exit(await main(exactArguments(Deno.args)));
