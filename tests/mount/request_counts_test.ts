/**
 * Counts the FUSE requests that programs cause for each new file. A request's round trip costs more
 * than its handler, so one more request for each file slows tar down by about a tenth.
 */

import { adminTest } from "../helpers/admin.ts";
import { isKernelBefore, kernelHasLimit } from "../helpers/kernel_limits.ts";

/** Returns the requests for each file, as counted on Linux 5.10, on 6.1 and 6.12, and on 7.3. */
function mostRequests(): { tar: number; cp: number } {
  if (kernelHasLimit("flush")) return { tar: 11, cp: 8 };
  return isKernelBefore("7.3") ? { tar: 9, cp: 7 } : { tar: 8, cp: 6 };
}

const { tar, cp } = mostRequests();

// On 7.3, both programs cause LOOKUP, CREATE, WRITE, a SETATTR for the times, and RELEASE. tar adds
// a chown with its GETXATTR, and a chmod. cp adds a SETXATTR for the ACL. The average is rounded
// down, which allows for the requests about directories. Each file with its header occupies 2 KiB of
// the archive, so that no file spans two of tar's records and needs a second WRITE.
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
  at_most ${tar} tar xf tree.tar -C mnt
  at_most ${cp} cp -a tree mnt/copy
  down
`;

adminTest(`a new file costs tar at most ${tar} requests, and cp -a ${cp}`, SCRIPT);
