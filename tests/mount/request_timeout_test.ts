/** The warning on the kernel's FUSE request timeout. The script covers the settings with its own. */

import { adminTest } from "../helpers/admin.ts";

adminTest(
  "mounting warns where a long wait for offline data would abort the mount",
  `
  mount -t tmpfs settings /proc/sys/fs
  mkdir /proc/sys/fs/fuse
  warning() {
    echo $1 >/proc/sys/fs/fuse/default_request_timeout
    echo $2 >/proc/sys/fs/fuse/max_request_timeout
    up 2>told
    down
    said=$(sed -n 's/.*aborts this mount when a program //p' told)
  }
  warning 0 0
  is "$said" ""
  warning 0 60
  is "$said" "waits 60 s for offline data; run sysctl fs.fuse.max_request_timeout=0 and mount again"
  warning 30 60
  has "$said" "waits 30 s .* fs.fuse.default_request_timeout=0 fs.fuse.max_request_timeout=0"
  logged "warning: the kernel aborts this mount"
  `,
);
