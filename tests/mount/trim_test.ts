/** fstrim(8) on real mounts: image files and loop devices shrink, and keep what is in use. */

import { adminTest } from "../helpers/admin.ts";
import { whyNoLoops } from "../helpers/needs.ts";

adminTest(
  "after rm and fstrim, images shrink to what is in use",
  `
  used() { du -m "$1" | cut -f1; }
  # Each commit writes metadata blocks in new places.
  fill() {
    head -c 30M /dev/zero >"$1"; dd if=/dev/zero of="$1" bs=4k count=60 oflag=sync conv=notrunc status=none
    [ $(used $DATA) -ge 35 -a $(used $META) -ge 12 ]
  }
  is_small() { is $(used $DATA) 6; has $(used $META) '^[1-4]$'; }
  up trim_metadata; head -c 5M /dev/urandom >kept; cp kept "$MNT/kept"
  fill "$MNT/a"; rm "$MNT/a"
  has "$(fstrim -v "$MNT")" 'bytes\\) trimmed'
  is_small
  chmod 755 . "$MNT"
  fails 1 'not permitted' setpriv --reuid 1000 fstrim "$MNT"
  fails 1 'Invalid argument' fstrim -o 1P "$MNT"

  # A client on loop devices trims its own pool; the leader does the rest.
  attach() { printf -v $1 %s "$(losetup -f --show --direct-io=on $2)"; exec {held}<\${!1}; losetup -d \${!1}; }
  attach META2 $META; attach DATA2 $DATA; mkdir second
  scoutfs mount -o metadev_path=$META2,trim_metadata $DATA2 second
  fill second/b; rm second/b; fstrim second; fstrim "$MNT"
  is_small
  cmp kept second/kept
  scoutfs umount second; down
  scoutfs fsck -n $META2 $DATA2
`,
  { metaBytes: 2 ** 30, dataBytes: 2 ** 30, unless: whyNoLoops() },
);
