/** A setting that no longer fits stops only what depends on it. */

import { adminTest } from "../helpers/admin.ts";
import { freePort } from "../helpers/ports.ts";

/** The name service is the folder `accounts`, with a file for each user that holds the uid. */
const WORDS = String.raw`. '${new URL("archive.sh", import.meta.url).pathname}'
  mkdir accounts; printf '#!/bin/sh\n[ ! -e %s/outage ] || exit 124\ncat %s/accounts/$3\n' $PWD $PWD >bin/id
  chmod +x bin/id
  owned() { cp original $MNT/$2; chown $1 $MNT/$2; }
  released_files() { for n in $(seq $1); do owned 0 f$n; done; archive release --wait $MNT/f?; }
  # serves PATTERN: a new agent stages one of those files, and status shows the pattern.
  serves() { start_agent; cmp original $MNT/f$n; n=$((n - 1)); eventually "archive status | grep -q '$1'"; }
  # Puts new contents in place of the configuration in one step.
  add() { (cat $TOML; printf '%s\n' "$@") >next; mv next $TOML; }`;

adminTest(
  "a deleted account keeps only its own files online, and stops no reader, edit or recovery",
  String.raw`${WORDS}
  echo 54321 >accounts/leaver; configure nas; add '[[rule]]' 'user = "leaver"' '[[rule]]'; archive init
  owned 0 old; owned 0 new; owned 54321 hers; archive release --wait $MNT/old; rm accounts/leaver
  start_agent; cmp original $MNT/old
  fails 1 "setting_unresolved.*archive.toml:6: rule.user: unknown user 'leaver'.*write 54321" archive status --json
  archive release --wait $MNT/new
  fails 1 'uid 54321 are not released' archive release --wait --force $MNT/hers; is_online $MNT/hers
  touch outage; fails 1 'name service does not answer' archive status; rm outage
  add 'copies = ["nas"]'; eventually 'grep -q reloaded agent.log'
  add '[[rule]]'; sed -i 's/^copies.*/user = "slip"/' $TOML
  eventually "grep -q \"stays in force.*unknown user 'slip'\" agent.log"
  refused "unknown user 'slip'" archive init
  sed -i 's/"slip"/7/; s/"leaver"/54321/' $TOML; eventually 'archive status'
  archive release --wait $MNT/hers; stop_agent; archive run --once; down

  # A new host has never heard of her.
  sed -i 's/54321/"leaver"/' $TOML; rm -r $SCOUTFS_STATE_DIR/users
  scoutfs mkfs -f -A -Q 0,127.0.0.1,${freePort()} $META $DATA; up
  archive restore --all; archive adopt; start_agent; cmp original $MNT/hers; stop_agent; down`,
);

adminTest(
  "a user who was never found holds back all that the rule might cover, until the agent finds her",
  String.raw`${WORDS}
  echo 54321 >accounts/ann; configure nas far; add 'release = { above = "0%", down_to = "0%" }'
  add '[[rule]]' 'user = "ann"' 'path = "/home"' 'copies = ["nas"]' '[[rule]]'; archive init
  mkdir $MNT/home; owned 54321 home/hers; archive copy $MNT/home/hers
  rm -r $SCOUTFS_STATE_DIR/users; touch outage; owned 0 home/roots; owned 0 outside
  start_agent; eventually '[ $(online_blocks $MNT/outside) = 0 ]'
  eventually 'archive status $MNT/home/roots | grep -q "far (verified)"'
  is_online $MNT/home/hers; is_online $MNT/home/roots
  has "$(archive status $MNT/home/hers)" 'far \(missing\)'
  for command in reclaim 'drain far' rescan; do fails 1 "cannot look up user 'ann'" archive $command; done
  rm outage; eventually 'grep -q "user ann: working again" agent.log'
  eventually '[ $(online_blocks $MNT/home/hers)$(online_blocks $MNT/home/roots) = 00 ]'
  is "$(archive status $MNT/home/hers | grep -c far)" 0
  stop_agent; archive reclaim; down`,
);

adminTest(
  "an agent serves readers while its address is taken or gone, and listens once it can",
  String.raw`${WORDS}
  port=${freePort()}; configure nas; archive init; owned 0 f; archive release --wait $MNT/f
  "$DENO" eval "Deno.listen({ hostname: '127.0.0.1', port: $port }); console.log(1); setInterval(() => {}, 1e6)" >taken &
  holder=$!; eventually '[ -s taken ]'; add "metrics = '127.0.0.1:$port'"
  start_agent; cmp original $MNT/f
  eventually 'archive status | grep -q "alert.*metrics=127.0.0.1:$port: cannot listen"'
  add 'catalog.every = "20m"'; eventually 'grep -q reloaded agent.log'
  kill $holder; eventually 'archive status'; exec 7<>/dev/tcp/127.0.0.1/$port 7>&-
  stop_agent; down`,
);

adminTest(
  "an agent serves readers while its spool or index is unusable, or leads into the volume",
  String.raw`${WORDS}
  configure nas; add "index = '$PWD/index'"; archive init; released_files 4
  for place in spool index; do
    rm -rf $place; touch $place; serves "$PWD/$place"; stop_agent
    rm $place; mkdir $MNT/$place; ln -s $MNT/$place $place
    serves "$place: .*must not be inside"; stop_agent; rmdir $MNT/$place; rm $place
  done
  down`,
);

adminTest(
  "an agent serves readers while a key leads into the volume, or other targets or the keeper are gone",
  String.raw`${WORDS}
  age-keygen -o key 2>/dev/null; configure nas; add "target.nas.encrypt = '$PWD/key'"
  archive init; owned 0 kept; archive copy $MNT/kept; released_files 3
  mv key $MNT; ln -s $MNT/key key; serves 'the key of target nas: .*must not be inside'
  fails 1 'must not be inside' archive release $MNT/kept; is_online $MNT/kept
  fails 1 'must not be inside' archive reclaim
  rm key; mv $MNT/key .; eventually 'grep -q "setting target nas: working again" agent.log'
  archive release --wait $MNT/kept; stop_agent
  add "target.s3 = { s3 = 'https://127.0.0.1:1/b', credentials = '$PWD/gone', ca = '$PWD/gone' }" \
    "target.lto = { drives = ['$PWD/gone'], changer = '$PWD/gone', records = '$PWD/original/db' }" \
    "target.disk = { directory = '$PWD/original/disk', encrypt = '$PWD/gone' }"
  serves 'target s3 fails.*target lto fails.*target disk fails'; stop_agent
  add 'keeper = "renamed"' 'takeover = "5s"'; serves "add $HOSTNAME to .keeper"; stop_agent; down`,
);

adminTest(
  "a second host's agent stages, and leaves the tapes to the first, until `keeper` names one",
  String.raw`${WORDS}
  configure nas; archive init; owned 0 f; archive release --wait $MNT/f
  add 'takeover = "5s"' "target.lto = { drives = ['$PWD/none'], records = '$PWD/db' }"
  SCOUTFS_RUNTIME_DIR=$PWD/run2 unshare --uts sh -c 'hostname far; exec "$@"' sh scoutfs archive run -c $TOML 2>far.log &
  far=$!; eventually 'grep -qs "is the keeper" far.log'
  start_agent; eventually 'archive status | grep -q "leaves that role to far.*set keeper"'
  kill $far; wait $far; cmp original $MNT/f
  eventually 'grep -q "no agent is the keeper" agent.log'
  add 'keeper = "far"'; eventually 'grep -q "setting keeper far: working again" agent.log'
  stop_agent; down`,
);
