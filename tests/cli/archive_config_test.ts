/** The configuration comes back from a target. */

import { adminTest } from "../helpers/admin.ts";
import { freePort } from "../helpers/ports.ts";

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

adminTest(
  "rules that leave files out are refused, but an agent that starts with them serves",
  String.raw`. '${new URL("archive.sh", import.meta.url).pathname}'
  configure nas; archive init; cp original $MNT/old; archive release --wait $MNT/old; start_agent
  printf '%s\n' '[[rule]]' 'path = "*.idx"' 'release = false' >>$TOML
  refused 'archive.toml:5: .*match no rule' archive init
  eventually 'grep -q "stays in force.*match no rule" agent.log'
  stop_agent; echo 1 >$MNT/a.idx
  fails 1 'match no rule' archive run --once
  fails 1 'match no rule' archive copy -r $MNT
  start_agent; cmp original $MNT/old; echo 2 >$MNT/b.idx
  eventually 'archive status $MNT/b.idx | grep -q "nas (verified)"'
  fails 1 'rules_flawed' archive status --json
  printf '%s\n' '[[rule]]' 'copies = ["nas"]' >>$TOML
  eventually 'grep -q reloaded agent.log && archive status'
  stop_agent; down`,
);

adminTest(
  "init makes no bucket plain unasked",
  String.raw`. '${new URL("archive.sh", import.meta.url).pathname}'
  fails 64 'needs --encrypt .* or --plain' archive init --mount $MNT --s3 https://127.0.0.1:1/b
  fails 64 'exclude each other' archive init --mount $MNT --s3 https://127.0.0.1:1/b --plain --encrypt k
  test ! -e $TOML; configure nas; cp $TOML near
  printf '%s\n' '127.0.0.1 localhost' '127.0.0.2 s3.invalid' '192.0.2.1 s3.invalid' >hosts
  mount --bind hosts /etc/hosts
  echo 'target.far = { s3 = "http://s3.invalid/b", credentials_command = "echo a:b" }' >>$TOML
  refused 'unencrypted.*--plain.*restore --all' archive init --dry-run
  scoutfs archive init -c near
  refused 'target far: .* unencrypted' archive init --dry-run
  archive init --dry-run --plain
  cp hosts both; grep 127 both >hosts; archive init --dry-run; cat both >hosts
  sed -i 's,s3.invalid,127.0.0.1:1,' $TOML; archive init --dry-run
  # A target that is already in use stays as it is.
  sed -i '/^target.nas/d; s/^target.far/target.nas/; s,127.0.0.1:1,s3.invalid,' $TOML
  archive init --dry-run; down`,
);

adminTest(
  "init refuses unlocked restore points, and a target in memory unless the volume is there too",
  String.raw`. '${new URL("archive.sh", import.meta.url).pathname}'
  mkdir ram; mount -t tmpfs ram ram; ln -s ram link
  printf 'mount = "%s"\nspool = "%s"\ntarget.nas.directory = "%s"\n' $MNT $PWD/{spool,link/nas} >$TOML
  refused 'target nas: .*lies in memory' archive init
  test ! -e ram/nas; cp $TOML locked
  echo 'target.vault = { s3 = "http://127.0.0.1:1/b", credentials = "/k", lock_for = "1d" }' >>locked
  echo 'catalog.targets = ["nas"]' >>locked
  refused 'add vault to catalog.targets' scoutfs archive init -c locked
  down
  cp --sparse=always $META $DATA ram; META=$PWD/ram/$(basename $META) DATA=$PWD/ram/$(basename $DATA)
  up; archive init; down`,
);

adminTest(
  "init refuses a new only copy on the system disk, for a volume that lies elsewhere",
  String.raw`. '${new URL("archive.sh", import.meta.url).pathname}'
  configure nas; archive init --dry-run; down
  [ "$(df --output=target . | tail -1)" = / ] || exit 0
  # The overlay stands for another disk.
  mkdir lower upper work disk; mount -t overlay disk -o lowerdir=lower,upperdir=upper,workdir=work disk
  cp --sparse=always $META $DATA disk; META=$PWD/disk/$(basename $META) DATA=$PWD/disk/$(basename $DATA)
  up; refused 'target nas: .*system disk.*--system-disk' archive init; test ! -e nas
  configure nas second; refused 'system disk' archive init --dry-run
  configure nas disk/far; sed -i 's,target.disk/,target.,' $TOML; archive init --dry-run
  printf '%s\n' '[[rule]]' 'path = "*.idx"' 'copies = ["nas"]' '[[rule]]' 'copies = ["far"]' >>$TOML
  refused 'target nas: .*system disk' archive init --dry-run
  configure nas; archive init --system-disk; archive init; down`,
);

adminTest(
  "init leaves somebody's own .archive alone, and release a file whose copy is known to be bad",
  String.raw`. '${new URL("archive.sh", import.meta.url).pathname}'
  configure nas; mkdir $MNT/.archive; echo mail >$MNT/.archive/mbox
  refused "not the archive's: rename it" archive init
  mkdir -p $MNT/.archive/packs/2020; refused "not the archive's" archive init; rm -r $MNT/.archive/packs
  echo Ohio >$MNT/.archive/state; refused "not the archive's" archive init; rm $MNT/.archive/state
  is "$(ls -A $MNT/.archive)" mbox; mv $MNT/.archive $MNT/mail; archive init
  cp original $MNT/f; archive copy $MNT/f; rm -r nas; archive init --replace nas
  raw() { scoutfs release -V "$(scoutfs stat -s data_version $1)" -c $TOML $1; }
  fails 1 'has no verified copy' raw $MNT/f; cmp original $MNT/f
  archive copy $MNT/f; raw $MNT/f; archive stage $MNT/f; cmp original $MNT/f
  down`,
);

adminTest(
  "the low-level release reads a copy again, and refuses where it cannot",
  String.raw`. '${new URL("archive.sh", import.meta.url).pathname}'
  raw() { scoutfs release -V "$(scoutfs stat -s data_version $1)" "$@"; }
  mkdir $MNT/.archive; cp original $MNT/.archive/own; raw $MNT/.archive/own; rm -r $MNT/.archive
  echo 'const now = Date.now; Date.now = () => now() - 60 * 86400e3;' >earlier.js
  earlier() { "$DENO" run -A --preload ./earlier.js "$CHECKOUT/scoutfs.ts" archive -c $TOML "$@"; }
  configure nas; earlier init; cp original $MNT/f; earlier copy $MNT/f
  pack=$(echo nas/packs/*/*.tar); touch -r $pack times; spoil $pack 1000000; touch -r times $pack
  fails 1 'cannot be checked.*scoutfs archive release.*--force' raw $MNT/f
  sed "s,^mount.*,mount = '$PWD'," $TOML >other.toml
  fails 1 'cannot be checked' raw $MNT/f -c other.toml
  fails 1 'its copy on nas is bad' raw $MNT/f -c $TOML; is_online $MNT/f
  archive copy $MNT/f; archive pin $MNT/f
  install_for_users; chmod 666 $MNT/f
  DENO_DIR=$PWD/home fails 1 'only root.*--force' as_user program/packaging/launcher.sh release \
    -V "$(scoutfs stat -s data_version $MNT/f)" $MNT/f
  raw $MNT/f -c $TOML; is "$(online_blocks $MNT/f)" 0; archive stage $MNT/f; cmp original $MNT/f
  down`,
);

adminTest(
  "a shorter catalog.keep is refused without a keeper, and on a recovered volume",
  String.raw`. '${new URL("archive.sh", import.meta.url).pathname}'
  configure nas; echo 'catalog.keep = "10y"' >>$TOML; archive init; archive run --once
  configure nas; archive run --once
  refused 'catalog.keep was shortened' archive reclaim
  down; scoutfs mkfs -f -A -Q 0,127.0.0.1,${freePort()} $META $DATA; up
  archive restore --all; archive adopt; archive run --once
  mv nas away; mkdir nas; start_agent; eventually 'grep -q "is the keeper" agent.log'; sleep 3
  stop_agent; rmdir nas; mv away nas
  refused 'catalog.keep was shortened from 365[0-9]d' archive reclaim
  archive reclaim --shorten-keep; archive reclaim
  down`,
);
