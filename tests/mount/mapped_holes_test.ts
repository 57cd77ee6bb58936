/** A store to a mapping is kept or gets SIGBUS, and holes that are only read stay holes. */

import { adminTest } from "../helpers/admin.ts";
import { imitated } from "../helpers/kernel_limits.ts";

const PRELUDE = `
import mmap, os, subprocess, time
def sparse(name, size):
    fd = os.open(f"mnt/{name}", os.O_RDWR | os.O_CREAT); os.ftruncate(fd, size)
    return fd, mmap.mmap(fd, 0)
def free():
    subprocess.run(["sync", "mnt"], check=True); s = os.statvfs("mnt")
    return s.f_bavail * s.f_frsize`;

/** Stores to scattered pages with room for about a hundred, and prints how many it has stored. */
const SCATTER = `${PRELUDE}
fd, pages = sparse("result", 1 << 30)
for _ in range(3): os.system("fallocate -l 1T mnt/filler 2>/dev/null")
os.truncate("mnt/filler", os.path.getsize("mnt/filler") - (100 << 12)); free()
for i in range(500): pages[i << 21] = 1; print(i + 1, flush=True)`;

const COUNT = `
import os
fd = os.open("mnt/result", os.O_RDONLY)
print(sum(os.pread(fd, 1, i << 21)[0] for i in range(500)))`;

/** Reads a sparse file that is larger than the device, by loads and by calls. */
const READ_HOLES = `${PRELUDE}
before = free(); fd, pages = sparse("sparse", 192 << 20); pages[5] = 1
for at in range(4096, 192 << 20, 1 << 16): assert pages[at] == 0
pages.madvise(mmap.MADV_DONTNEED); os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
for at in range(1 << 20, 192 << 20, 1 << 20): assert os.pread(fd, 1 << 20, at) == bytes(1 << 20)
assert pages[-1] == 0 and os.lseek(fd, 0, os.SEEK_HOLE) == 4096
# What a program preallocates stays, even if a page has had the block before.
assert pages[-1] == 0; os.posix_fallocate(fd, (192 << 20) - 4096, 4096)
pages.close(); os.close(fd)
for _ in range(600):
    if before - free() == 2 * 4096: break
    time.sleep(.1)
else: raise AssertionError(before - free())`;

for (const kernel of ["", ...imitated("6.1")]) {
  const as = kernel === "" ? "" : `export SCOUTFS_AS_KERNEL=${kernel}`;
  const where = kernel === "" ? "" : `, as on Linux ${kernel}`;
  adminTest(
    `on a full device a store gets SIGBUS, and all stores before it are kept${where}`,
    `${as}
    up; ulimit -c 0; status=0; python3 -c '${SCATTER}' >stored || status=$?
    is $status 135; stored=$(tail -1 stored); test $stored -ge 90
    scoutfs umount mnt; released; up; is $(python3 -c '${COUNT}') $stored
    fails 1 '' logged 'is lost'; down; scoutfs fsck -n $META $DATA`,
    { dataBytes: 64 << 20 },
  );

  adminTest(
    `holes that are only read take no space for long${where}`,
    `${as}
    up; python3 -c '${READ_HOLES}'
    is $(tr -d '\\0' <mnt/sparse | wc -c) 1; down; scoutfs fsck -n $META $DATA`,
    { dataBytes: 128 << 20 },
  );
}

/** Creates a file of 16 blocks whose first has data, keeps it open, and reads a hole into a page. */
const READ_HOLE = `read_hole() {
  echo data >mnt/$1; truncate -s 64K mnt/$1; exec {fd}<>mnt/$1
  python3 -c "import mmap; assert mmap.mmap($fd, 0)[8192] == 0"
}
version() { scoutfs stat -s data_version mnt/$1; }`;

const HOLE_CASES = {
  "move-blocks fills it": `echo moved >mnt/part
    scoutfs move-blocks mnt/part mnt/f -f 0 -l 6 -t 8K; is "$(tr -d '\\0' <mnt/f | xargs)" "data moved"`,
  "move-blocks skips it": `truncate -s 8K mnt/whole; echo kept >>mnt/whole
    scoutfs move-blocks mnt/f mnt/whole -f 0 -l 64K -t 0
    is "$(tr -d '\\0' <mnt/whole | xargs)" "data kept"`,
  "release leaves it a hole": `scoutfs release -V $(version f) mnt/f
    is $(scoutfs stat -s offline_blocks mnt/f) 1`,
  "punch-offline skips it": "scoutfs punch-offline -V $(version f) -o 4K -l 60K mnt/f",
};

for (const [what, script] of Object.entries(HOLE_CASES)) {
  adminTest(
    `after a hole of an open file was read, ${what}`,
    `${READ_HOLE}
    up; read_hole f; ${script}
    exec {fd}>&-; down; scoutfs fsck -n $META $DATA`,
  );
}
