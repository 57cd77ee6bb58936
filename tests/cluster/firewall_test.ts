/** `scoutfs status` behind a firewall, for which routing rules stand in a network namespace. */

import { adminTest } from "../helpers/admin.ts";

adminTest(
  "status asks from the slot's address, and warns if the leader takes no new connection",
  String.raw`
  unshare -n sleep 999 & net=/proc/$!/ns/net
  eventually '[ ! $net -ef /proc/self/ns/net ]'
  there() { nsenter --net=$net "$@"; }
  there ip link set lo up; there ip rule add pref 100 lookup local; there ip rule del pref 0
  scoutfs mkfs -Q0,127.0.0.2,24700 --size 1G own-meta own-data
  there scoutfs mount -o metadev_path=own-meta,quorum_slot_nr=0 own-data "$MNT"
  eventually 'grep -q watchedTerm "$SCOUTFS_RUNTIME_DIR"/nodes/*.json'
  # The routes would have it ask from this address.
  there ip rule add pref 1 to 127.0.0.1 prohibit
  eventually 'there scoutfs status'
  for port in $(there ss -Htn dport 24700 | awk '{ sub(/.*:/, "", $4); print $4 }'); do
    there ip rule add pref 2 ipproto tcp sport $port lookup local
  done
  there ip rule add pref 3 ipproto tcp dport 24700 prohibit
  eventually '[[ $(there scoutfs status || :) = *"warning: this host cannot connect to the leader anew"* ]]'
  there ip rule del pref 3
  eventually 'there scoutfs status'
  down
`,
);
