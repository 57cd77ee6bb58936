/**
 * A file server on which closing a file waits, as on NFS with unwritten data, hangs under the agent.
 * unionfs is that server. A child that is stuck in execve holds up every `ps` on the host, so a guard
 * continues the server in any case, and a script fails if the guard was needed.
 */

import { adminTest } from "../../helpers/admin.ts";
import { freePort } from "../../helpers/ports.ts";

const WORDS = new URL("../../cli/archive.sh", import.meta.url).pathname;

const SITE = String.raw`
  . '${WORDS}'
  mkdir real server; unionfs -f -o allow_other $PWD/real=RW server & nfs=$!
  eventually 'mountpoint -q server'
  configure a; cat >>$TOML <<END
takeover = '10s'
copy_rate = '1 MiB/s'
catalog.targets = ['a']
target.nas.directory = '$PWD/server/nas'
[[rule]]
path = 'far/**'
copies = ['nas']
[[rule]]
copies = ['a']
END
  archive init; mkdir $MNT/far
  # hang SECONDS: stops the server for at most so long, while the agent has a pack open on it.
  hang() {
    head -c 30M /dev/urandom >$MNT/far/big
    eventually 'find real/nas/.incoming -size +1M | grep -q .'
    setsid timeout 600 sh -c "for i in \$(seq $1); do sleep 1; [ ! -e back ] && kill -0 $nfs || exit; done
      touch guarded; kill -CONT $nfs" & disown
    freeze $nfs
  }
  come_back() { test ! -e guarded; touch back; kill -CONT $nfs; }
  finish() { stop_agent; umount -l server; down; }
`;

adminTest(
  "the agent starts programs while a target hangs with a file open on it",
  SITE + String.raw`
  printf '#!/bin/sh\ntouch %s/asked\necho 0\n' $PWD >bin/id; chmod +x bin/id
  start_agent; hang 25
  sed "s/^path = 'far.*/&\nuser = 'alice'/" $TOML >new; mv new $TOML; kill -HUP $agent
  eventually '[ -e asked ] || [ -e guarded ]'
  come_back; finish
`,
);

for (const signal of ["TERM", "KILL"]) {
  adminTest(
    `an agent that a target holds after SIG${signal} leaves copying and its socket to the next`,
    SITE + String.raw`
    socket() { stat -c '%i %z' $SCOUTFS_RUNTIME_DIR/questions/*.requests; }
    [ ${signal} = KILL ] || sed -i "1i metrics = '127.0.0.1:${freePort()}'" $TOML
    start_agent; old=$agent; before=$(socket); hang 200
    kill -${signal} $old; eventually "grep -q '^State:.[ZD]' /proc/$old/status && ! grep -qs . /proc/$old/cmdline"
    start_agent
    eventually 'grep -q "is the keeper" agent.log'
    packs() { find a/packs -name '*.tar' 2>/dev/null | wc -l; }
    echo text >$MNT/new; eventually '[ $(packs) = 1 ]'
    test "$(socket)" != "$before"
    if ended $old; then echo "the target has not held the old agent"; false; fi
    come_back; wait $old || true; finish
  `,
    { seconds: 300 },
  );
}

adminTest(
  "the agent's main thread closes no file of a target",
  SITE + String.raw`
  sed -i /copy_rate/d $TOML
  for i in $(seq 20); do echo $i >$MNT/far/$i; done; archive release --wait -r $MNT/far
  start_agent
  # Without -f, strace follows only the main thread.
  strace -y -e trace=close -o closed -p $agent 2>strace.log & tracer=$!
  eventually 'grep -q attached strace.log'
  cat $MNT/far/* >/dev/null; echo text >$MNT/far/new
  eventually '[ $(find real/nas/packs -name "*.tar" | wc -l) = 2 ]'
  kill $tracer; wait $tracer || true
  grep -q 'close(' closed
  is "$(grep -E 'server/nas/(\.incoming/|labels/|.*\.tar)' closed)" ""
  finish
`,
);
