/** Writers on real mounts whose data device is smaller than what they write. */

import assert from "node:assert/strict";
import { FORECAST_XATTR } from "../../../format/archive_space.ts";
import { adminTest } from "../../helpers/admin.ts";
import { HostAgent } from "../../helpers/host_agents.ts";
import { hostsTest, leaveClean } from "../../helpers/hosts.ts";
import { skipsPart } from "../../helpers/kernel_limits.ts";
import { until } from "../../helpers/volume.ts";

const WORDS = new URL("../../cli/archive.sh", import.meta.url).pathname;
const BEGINNING = String.raw`. '${WORDS}'
  configure nas; sed -i /^settle/d $TOML
  pour() { mkdir -p $MNT/$1; for i in $(seq $2); do cp original $MNT/$1/$i || return; done; }
  waiting() { [ "$(<$MNT/.scoutfs/state/writers_waiting)" = $1 ]; }
  has_forecast() { getfattr -n ${FORECAST_XATTR} $MNT/.archive/state >/dev/null 2>&1; }
  # Until the first keeper has written its forecast, the volume behaves as one without an archive.
  start_keeper() { start_agent; eventually "grep -q keeper agent.log && has_forecast"; }
  free_mib() { echo $(($(stat -f -c '%a * %S' $MNT) >> 20)); }
`;
const SMALL = { dataBytes: 96 << 20 };
const CHANGE_MODE = skipsPart("changesQueue", "chmod passes a write that waits for space")
  ? "true"
  : "chmod 600 $MNT/other";

adminTest(
  "writers wait for a target that takes nothing, can be killed, and leave readers their room",
  BEGINNING + String.raw`
  archive init; cp original $MNT/old; archive release --wait $MNT/old; start_keeper
  mkdir frozen; mount --bind -o ro nas frozen
  pour first 60
  mount --bind frozen nas
  pour second 60 & writer=$!
  eventually 'archive status 2>&1 | grep -q "writers .*1 write waiting on .*longest for"'
  # The first waits end, since files that were copied earlier can still be released.
  eventually 'has "$(archive top)" "WRITERS.*waiting on.*second/.*JOB.*releasing"'
  is "$(waiters)" 0
  cmp original $MNT/old
  echo small >$MNT/note
  # Neither the lock of the waiting file nor a signal is stuck behind the wait.
  dd if=/dev/zero of=$MNT/other bs=1M count=50 & other=$!
  eventually 'waiting 2'; ${CHANGE_MODE}; kill $other; wait $other || is $? 143
  eventually 'waiting 1'; rm $MNT/other
  umount -l nas
  wait $writer
  for f in $MNT/{first,second}/{1,30,60}; do cmp original $f; done
  eventually 'archive status >/dev/null'
  # A mount that is asked to end does not wait for its writers.
  mount --bind frozen nas
  fails 1 'Input/output error' pour third 60 & writer=$!
  eventually 'archive status 2>&1 | grep -q "1 write waiting"'
  stop_agent; eventually 'waiting 1'; kill $(server); wait $writer; released`,
  SMALL,
);

adminTest(
  "ENOSPC comes when nothing can be freed, when no agent runs, and where waiting is off",
  BEGINNING + String.raw`
  printf '[[rule]]\npath = "kept/**"\nrelease = false\n[[rule]]\n' >>$TOML
  archive init; cp original $MNT/old; archive release --wait $MNT/old; start_keeper
  # Each of these would wait for half an hour, if it waited for progress.
  fails 1 'No space left' dd if=/dev/zero of=$MNT/huge bs=1M count=200
  rm $MNT/huge
  fails 1 'No space left' fallocate -l 93M $MNT/huge
  is "$(stat -c %b $MNT/huge)" 0
  fails 1 'No space left' pour kept 40
  [ $(free_mib) -ge 3 ]; cmp original $MNT/old
  # What was removed can be written at once, and a preallocation waits as a write does.
  rm -r $MNT/kept; pour first 30; fallocate -l 60M $MNT/reserved; rm $MNT/reserved
  stop_agent
  fails 1 'No space left' pour second 40
  rm -r $MNT/second
  sed -i '1i write_wait = 0\ncopy_rate = "64 KiB/s"' $TOML; start_keeper
  fails 1 'No space left' pour third 40
  stop_agent KILL || true; down`,
  SMALL,
);

hostsTest(
  "a node without an agent writes several times the device, beside idle nodes that hold pools",
  { count: 5, members: 1 },
  async (hosts) => {
    const [keeper, writer] = hosts, agent = new HostAgent(keeper, "");
    await keeper.mount();
    await Promise.all(hosts.slice(1).map((host) => host.mount("")));
    await agent.must("init");
    agent.start();
    try {
      await until(() => agent.term > 0, "a keeper");
      await keeper.sh(`until getfattr -n ${FORECAST_XATTR} .archive/state; do sleep .1; done`);
      await writer.sh(`head -c 8M /dev/urandom >../noise
        for i in $(seq 80); do cp ../noise $i || exit; done`);
      await keeper.sh(`for i in 1 40 80; do cmp ${writer.dir}/noise $i || exit; done`);
      assert.doesNotMatch(agent.log, /error/);
    } finally {
      await agent.end();
    }
    await leaveClean(hosts);
  },
);

adminTest(
  "truncate of a released file that cannot fit gets ENOSPC, although it opens nothing",
  BEGINNING + String.raw`
  printf '[[rule]]\npath = "kept"\nrelease = false\n[[rule]]\n' >>$TOML; sed -i '1i write_wait = "1s"' $TOML
  archive init; head -c 50M /dev/zero >$MNT/old; archive release --wait $MNT/old; sync -f $MNT
  eventually 'fallocate -l 60M $MNT/kept'; start_keeper
  fails 1 'No space left' python3 -c "import os; os.truncate('$MNT/old', 40 << 20)"
  is "$(stat -c %s $MNT/old)" $((50 << 20))
  python3 -c "import os; os.truncate('$MNT/old', 1 << 20)"
  stop_agent; down`,
  SMALL,
);

adminTest(
  "files larger than the device: ENOSPC at once, only for the writer, and status names the cure",
  BEGINNING + String.raw`
  archive init; mkdir source; head -c 110M /dev/urandom >source/old; head -c 4096 source/old >first
  archive import source $MNT/in; start_keeper
  # Let the reader and the writer wait for the same block together.
  kill -STOP $agent
  head -c 4096 $MNT/in/old >read & reader=$!
  (echo row >>$MNT/in/old) 2>refused & writer=$!
  eventually 'scoutfs data-waiting -I 0 -B 0 -p $MNT | grep -q "iblock 0 ops read,write"'; kill -CONT $agent
  wait $reader; cmp read first; ! wait $writer; has "$(<refused)" 'No space left'
  eventually 'archive status | grep -q "in/old is too large .* 110 MiB .*resize-devices"'
  fails 1 'No space left' cp source/old $MNT/new
  eventually 'archive status | grep -q "new is too large .*resize-devices.*smaller files"'
  is "$(grep -c 'is too large' agent.log)" 2
  stop_agent; down`,
  SMALL,
);
