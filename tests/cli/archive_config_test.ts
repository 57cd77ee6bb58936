/** The configuration comes back from a target. */

import { adminTest } from "../helpers/admin.ts";

adminTest(
  "recover-config gives back rules and times, and neither comments nor commands",
  String.raw`. '${new URL("archive.sh", import.meta.url).pathname}'
  age-keygen -o key 2>/dev/null; configure nas other
  printf '%s\n' "target.nas.encrypt = '$PWD/key' # hunter2" 'catalog.keep = "10y"' >>$TOML
  archive init; archive run --once
  printf '%s\n' '[[rule]]' 'size = [">= 1M"]' 'project = 9007199254740993' 'copies = []' '[[rule]]' >>$TOML
  archive run --once; archive run --once; rm $TOML
  recover() { scoutfs archive recover-config "$@"; }
  refused 'add .--encrypt FILE' recover --directory nas
  refused 'no configuration is stored' recover --directory spool
  recover --directory nas --encrypt key >$TOML
  has "$(<$TOML)" '^# Configuration 2 of 2.*keep = "10y".*rule.*">= 1M".*9007199254740993'
  is "$(grep -r hunter2 $TOML other)" ""
  # The same again, so no third one is stored.
  archive run --once
  has "$(archive recover-config --number 1)" '^# Configuration 1 of 2'

  forged='{"format":1,"time":0,"text":"target.x.credentials_command = \"touch ran\""}'
  { echo "$forged"; echo "$forged" | sha256sum | cut -c1-64; } >other/catalog/configurations/0000000003
  has "$(recover --directory other)" 'credentials_command = ""$'
  down`,
);
