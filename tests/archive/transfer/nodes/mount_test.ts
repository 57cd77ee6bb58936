/** What the model of a volume takes for granted of agents, on a real mount. */

import { adminTest } from "../../../helpers/admin.ts";

adminTest(
  "the gateway's flag stages a file; status knows the keeper; tapes are one host's",
  String.raw`. '${new URL("../../../cli/archive.sh", import.meta.url).pathname}'
  flags() { getfattr --absolute-names --only-values -n scoutfs.hide.sam_flags $MNT/f; }
  configure nas; echo 'sam_flags = true' >>$TOML; archive init
  cp original $MNT/f; archive release --wait $MNT/f
  start_agent; setfattr -n scoutfs.hide.sam_flags -v 9 $MNT/f
  eventually '[ $(flags) = 8 ]'; is_online $MNT/f; cmp original $MNT/f
  has "$(archive status)" "keeper +$HOSTNAME, pid $agent"
  kill -9 $agent; wait $agent || true
  eventually 'archive status | grep -Eq "^keeper +none: no agent runs"'

  printf '%s\n' 'keeper = "far"' "target.lto = { drives = ['$PWD/none'], records = '$PWD/db' }" >>$TOML
  has "$(archive status)" 'target lto +see on far'
  refused 'only the host far uses its tapes' scoutfs archive tape list -c $TOML
  printf '%s\n' '[[rule]]' 'copies = ["lto"]' | cat $TOML - >to-tape
  fails 1 'only the host far uses its tapes' scoutfs archive release --wait -c to-tape $MNT/f
  sed -i 's/"far"/["far", "near"]/' $TOML
  refused 'name only the host that has the tapes of lto' archive run
  test ! -e db; down`,
);

adminTest(
  "a mount tells all nodes of a wait that no agent serves, until it has ended",
  String.raw`. '${new URL("../../../cli/archive.sh", import.meta.url).pathname}'
  elsewhere() { unshare --uts sh -c 'hostname elsewhere; "$@" || true' sh scoutfs archive status -c $TOML; }
  configure nas; archive init
  cp original $MNT/f; archive release --wait $MNT/f
  cmp original $MNT/f & reader=$!
  eventually 'scoutfs list-hidden-xattrs $MNT/.archive/state | grep -q waiters'
  has "$(elsewhere)" "programs wait on $HOSTNAME, and no agent serves them"
  archive stage $MNT/f; wait $reader
  eventually '! scoutfs list-hidden-xattrs $MNT/.archive/state | grep -q waiters'
  down`,
);

adminTest(
  "a file that only Ganesha keeps open is released, and its close ends no other program's open",
  String.raw`. '${new URL("../../../cli/archive.sh", import.meta.url).pathname}'
  configure nas; archive init; cp /bin/bash ganesha.nfsd; mkfifo end
  cp original $MNT/shared; exec 7>>$MNT/shared
  ./ganesha.nfsd -c "exec 8>$MNT/own; cat original >&8; : >>$MNT/shared; : >ready; read <end" & server=$!
  eventually 'test -e ready'
  archive copy -r $MNT; archive release -r $MNT || true
  is $(online_blocks $MNT/own) 0; is_online $MNT/shared
  echo >end; wait $server; exec 7>&-; down`,
);
