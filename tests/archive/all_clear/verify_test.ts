/** `verify` and `rehearse` do not pass when they have found nothing to read. */

import { adminTest } from "../../helpers/admin.ts";

adminTest(
  "verify and rehearse fail on nothing, and verify says what it has left out",
  String.raw`
  . '${new URL("../../cli/archive.sh", import.meta.url).pathname}'
  configure nas vault; echo 'catalog.targets = ["nas"]' >>"$TOML"; archive init
  refused 'nothing was verified' archive verify
  refused 'nothing was rehearsed' archive rehearse vault
  mkdir $MNT/empty; echo data >$MNT/old
  refused 'nothing was verified' archive verify --online
  archive run --once; echo data >$MNT/new
  refused 'nothing was verified' archive verify $MNT/empty
  rm -r vault/packs
  refused 'target vault: pack .* is missing' archive rehearse
  archive verify 2>notes; has "$(<notes)" 'no copy yet, and were not checked: 1'
  archive rehearse
  down
`,
  { seconds: 400 },
);
