/**
 * Counts the FUSE requests that programs cause for each new file. A request's round trip costs more
 * than its handler, so one more request for each file slows tar down by about a tenth.
 */

import { adminTest } from "../helpers/admin.ts";
import { isKernelBefore } from "../helpers/kernel_limits.ts";
import { testUnless } from "../helpers/needs.ts";

const NAME = "a new file costs tar at most eight requests, and cp -a six";

// Both programs cause LOOKUP, CREATE, WRITE, a SETATTR for the times, and RELEASE. tar adds a chown
// with its GETXATTR, and a chmod. cp adds a SETXATTR for the ACL. The average is rounded down, which
// allows for the requests about directories. Each file with its header occupies 2 KiB of the archive,
// so that no file spans two of tar's records and needs a second WRITE.
const SCRIPT = `
  mkdir tree
  for i in $(seq 500); do head -c 1500 /dev/zero >tree/$i; done
  tar cf tree.tar --format=gnu -C tree $(seq 500)
  at_most() {
    local most=$1 before=$(cat mnt/.scoutfs/state/requests)
    "\${@:2}"
    local each=$((($(cat mnt/.scoutfs/state/requests) - before) / 500))
    ((each <= most)) || { echo "$2 causes $each requests for each file"; return 1; }
  }
  up
  at_most 8 tar xf tree.tar -C mnt
  at_most 6 cp -a tree mnt/copy
  down
`;

if (isKernelBefore("7.3")) testUnless("older kernels send further requests", NAME, () => {});
else adminTest(NAME, SCRIPT);
