/** The refusal of the kernel's FUSE request timeout. The script covers the settings with its own. */

import { adminTest } from "../helpers/admin.ts";

adminTest(
  "mounting is refused where a long wait for offline data would abort the mount",
  `
  mount -t tmpfs settings /proc/sys/fs
  mkdir /proc/sys/fs/fuse
  timeouts() {
    echo $1 >/proc/sys/fs/fuse/default_request_timeout
    echo $2 >/proc/sys/fs/fuse/max_request_timeout
  }
  before=$(cksum $META $DATA)
  timeouts 0 60
  fails 1 'waits 60 s for offline data.*; run sysctl fs.fuse.max_request_timeout=0 and mount again' up
  timeouts 30 60
  fails 1 'waits 30 s .* fs.fuse.default_request_timeout=0 fs.fuse.max_request_timeout=0' up
  is "$(cksum $META $DATA)" "$before"
  timeouts 0 0
  up; down
  `,
);
