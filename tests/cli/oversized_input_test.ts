/** Input far beyond any use gets a quick refusal that names it and the limit. */

import { adminTest } from "../helpers/admin.ts";
import { freePort } from "../helpers/ports.ts";

adminTest(
  "an image in place of a small file, and an endless path, are refused with their limits",
  String.raw`. '${new URL("archive.sh", import.meta.url).pathname}'
  configure nas; archive init; truncate -s 700M image; chmod 600 image; large='image: it is larger than 4 MiB'
  refused "$large" scoutfs archive status -c image
  refused 'zero: it is larger' scoutfs archive run -c /dev/zero
  fails 1 "$large" scoutfs fenced --once -c image
  refused "$large" archive serve --listen 127.0.0.1:${freePort()} --cert image --key image
  fails 1 'standard input: it is larger' scoutfs quota-restore -p $MNT <image
  refused 'image: it is no list: .*1048576 empty lines' archive stage --files-from image
  refused "$large" archive recover-config --s3 http://127.0.0.1:1/b --credentials image
  deep() { printf %s $MNT; printf '/a%.0s' $(seq $1); }
  for command in versions restore; do
    refused "^error: $MNT/a/a.{0,80}: .*more than 4096 names" archive $command $(deep 50000)
    fails 1 'not in the archive' archive $command $(deep 4000)
  done
  echo "target.far = { directory = '$PWD/far', encrypt = '$PWD/image' }" >>$TOML
  refused 'image: .*at most 1 MiB' archive init
  down`,
);
