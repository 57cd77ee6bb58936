/** The mount option `log_requests`. */

import { adminTest } from "../helpers/admin.ts";

adminTest(
  "requests are logged while log_requests asks for it",
  `
  log=$SCOUTFS_RUNTIME_DIR/mount.log switch=mnt/.scoutfs/mount_options/log_requests
  up; mkdir mnt/quiet
  echo 1 >$switch; mkdir mnt/secret; sync mnt/secret; fails 1 'No such' stat mnt/absent
  eventually 'logged "request LOOKUP inode 1 pid [0-9]* uid 0: ENOENT in [0-9]* µs$"'
  eventually 'logged "request FSYNCDIR inode .*: ok in [0-9]* µs, waited$"'
  echo 2000000000 >$switch; rmdir mnt/secret
  echo 0 >$switch; rmdir mnt/quiet
  down
  is $(grep -c "request MKDIR" $log) 1
  if grep "request RMDIR\\|secret" $log; then exit 1; fi
`,
);
