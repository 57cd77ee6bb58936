/** An agent starts although it has to stage its own log first. */

import { adminTest } from "../../helpers/admin.ts";

adminTest(
  "an agent whose log is offline serves readers, and goes on with that log",
  String.raw`. '${new URL("../../cli/archive.sh", import.meta.url).pathname}'
  configure nas; archive init; seq 3000 >$MNT/log; cp original $MNT/f
  archive release --wait $MNT/log $MNT/f
  bash -c "exec scoutfs archive run -c $TOML 2>>$MNT/log" & running=$!
  timeout -s KILL 60 cmp original $MNT/f
  eventually 'grep -q "this agent is the keeper" $MNT/log'
  kill $running; wait $running
  has "$(tail -n +3000 $MNT/log)" '^3000.*was offline.*serving .*stopped$'; down`,
);
