/** The commands that the tests of silence must cover. */

import { LESSONS } from "../../../cli/archive/help.ts";

/** All but those of `tape`, which work on the drives themselves. servers_test.ts has `tape list`. */
export const COMMANDS = Object.values(LESSONS).flatMap(Object.keys)
  .filter((name) => name.split(" ")[0] !== "tape");

/** These call no target and no source, as real_test.ts shows. */
export const ASK_NOTHING = [
  ...["du", "quota", "quota set", "requests", "wait", "cancel", "pin", "unpin", "serve", "token"],
  ...["top", "log"],
];
