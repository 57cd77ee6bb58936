/** Pins on a real mount: what does not fit, and what they outlast. */

import { adminTest } from "../../../helpers/admin.ts";

adminTest(
  "pins that do not fit are refused, and a pin outlasts rm -rf .archive",
  String.raw`
  . '${new URL("../../../cli/archive.sh", import.meta.url).pathname}'
  configure nas; archive init; mkdir $MNT/{a,b,kept}; cp original $MNT/kept/f
  size=$(($(stat -Lc %s $DATA) * 6 / 10))
  for dir in a b; do
    head -c $size /dev/urandom >$MNT/$dir/f; archive release --wait $MNT/$dir/f
  done
  refused 'do not fit.*at least .* MiB, and the data device has' archive pin $MNT
  is "$(archive pin --list)" 'no pins'
  archive pin $MNT/a; archive pin $MNT/a/f; refused 'do not fit' archive pin $MNT/b
  archive unpin -r $MNT/a; archive pin $MNT/b; archive unpin $MNT/b; rm -r $MNT/{a,b}

  archive pin $MNT/kept; archive run --once; rm -rf $MNT/.archive || true
  has "$(archive pin --list)" 'kept for good'
  fails 1 'it is pinned' archive release $MNT/kept/f
  cp original $MNT/later; archive run --once; archive release $MNT/later
  mv $MNT/later $MNT/kept; archive run --once; is_online $MNT/kept/later
  down
`,
  { dataBytes: 128 << 20 },
);
