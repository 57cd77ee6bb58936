/**
 * Real mounts on block devices with the latency of shared storage, which also stop answering.
 * SCOUTFS_TREE names a larger tree to copy, SCOUTFS_SILENCE the seconds of a failover.
 */

import { adminTest } from "../helpers/admin.ts";
import { whyNoLoops } from "../helpers/needs.ts";
import { freePort } from "../helpers/ports.ts";

const here = (path: string) => new URL(path, import.meta.url).pathname;
const TREE = Deno.env.get("SCOUTFS_TREE") ?? here("../../fs");
const SILENCE = Number(Deno.env.get("SCOUTFS_SILENCE") ?? 0);

/** $META and $DATA become slow; `freeze $data_disk` silences one. */
const SLOW = `
  cc -O2 -o slowdisk '${here("../helpers/slowdisk.c")}' $(pkg-config --cflags --libs fuse3)
  mkdir slow-meta slow-data; META_IMAGE=$META
  ./slowdisk "$META" 300 slow-meta & meta_disk=$!
  ./slowdisk "$DATA" 5000 slow-data & data_disk=$!
  eventually '[ -e slow-meta/disk -a -e slow-data/disk ]'
  # Detached while it is open here, a loop device goes with its last user.
  attach() {
    printf -v $1 %s "$(losetup -f --show --direct-io=on slow-$2/disk)"
    blockdev --setrw \${!1}; exec {held}<\${!1}; losetup -d \${!1}
  }
  attach META meta; attach DATA data
  OPTIONS=metadev_path=$META,quorum_slot_nr=0
  in_flight() { awk -v kind=$2 '{ print kind == "reads" ? $1 : $2 }' /sys/block/\${1#/dev/}/inflight; }
  # Gives a file an offline tail. No kernel caches such a file, so its reads go through our cache.
  bypass_kernel() {
    truncate -s +1M "$1"; echo tail >>"$1"
    scoutfs release "$1" -V $(scoutfs stat -s data_version "$1") -o $(($(stat -c %s "$1") & -4096)) -l 4K
  }
`;

function slowTest(name: string, script: string): void {
  const long = Deno.env.has("SCOUTFS_TREE") ? { seconds: 1800 } : {};
  adminTest(name, SLOW + script, {
    metaBytes: 2 ** 31,
    dataBytes: 2 ** 33,
    unless: whyNoLoops(),
    ...long,
  });
}

slowTest(
  "a tree that one node copies onto slow devices is equal on another",
  `
  up; attach META2 meta; attach DATA2 data; mkdir second
  scoutfs mount -o metadev_path=$META2,io_method=aio $DATA2 second
  cp -a '${TREE}' "$MNT/copy"
  is "$(ls -A second/copy)" "$(ls -A '${TREE}')"
  ls -A '${TREE}' | xargs -d '\\n' -P 16 -I @@ diff -r --no-dereference '${TREE}/@@' second/copy/@@
  is "$(cat {"$MNT",second}/.scoutfs/counters/block_cache_blocking_read | xargs)" "0 0"
  scoutfs umount second; down
  scoutfs fsck -n $META $DATA
`,
);

for (const method of ["auto", "aio", "threads"]) {
  slowTest(
    `io_method=${method}: silent devices hold up only who needs them`,
    `
    up io_method=${method}
    seq 1000000 >whole; cp whole "$MNT/cold"; echo hot >"$MNT/hot"; mkdir "$MNT/dir"
    bypass_kernel "$MNT/hot"; sync "$MNT/hot"
    hot() { head -c 4 "$MNT/hot"; }
    is "$(hot)" hot
    freeze $data_disk
    cmp whole "$MNT/cold" & reader=$!
    dd if=/dev/zero of="$MNT/new" bs=1M count=200 conv=fsync status=none & writer=$!
    eventually '[ $(in_flight $DATA reads) -gt 0 -a $(in_flight $DATA writes) -gt 0 ]'
    sleep ${SILENCE}
    mkdir "$MNT/dir/made"; mv "$MNT/dir/made" "$MNT/dir/moved"
    freeze $meta_disk
    scoutfs df -p "$MNT" >/dev/null & asker=$!
    eventually '[ $(in_flight $META reads) -gt 0 ]'
    sleep ${SILENCE}
    is "$(hot) $(ls "$MNT/dir")" "hot moved"
    kill -0 $reader; kill -0 $writer
    kill -CONT $data_disk $meta_disk
    wait $reader; wait $writer; wait $asker
    head -c 200M /dev/zero | cmp - "$MNT/new"
    down; scoutfs fsck -n $META $DATA
  `,
  );
}

const [FIRST, SECOND] = [freePort(), freePort()];
/** `first` and `second` mount members, each with its own path to the metadata. */
const TWO_PATHS = `
  mkdir slow-other second
  ./slowdisk "$META_IMAGE" 300 slow-other &
  eventually '[ -e slow-other/disk ]'
  attach META2 other; attach DATA2 data
  timing=quorum_heartbeat_timeout_ms=3000
  member() {
    scoutfs mount -o $timing,server_addr=127.0.0.1:$1,metadev_path=$2 $3 $4
  }
  first() { member ${FIRST} $META $DATA "$MNT"; }
  second() { member ${SECOND} $META2 $DATA2 second; }
`;

slowTest(
  "a leader with open slots and a silent metadata device grants locks, and status answers",
  `
  scoutfs mkfs -A -f -Q 3 $META $DATA; ${TWO_PATHS}
  timing+=,commit=600
  first; echo kept >"$MNT/f"; sync "$MNT/f"; second
  scoutfs status second
  # A commit can make the server read, which stops its thread. Idle mounts commit every ten seconds,
  # whatever the option says. So each mount keeps a change, under another lock than that of the file.
  mkdir "$MNT/a" second/b; sync "$MNT/a" second/b; touch "$MNT/a" second/b
  freeze $meta_disk
  sleep 1
  timeout -s KILL 20 cat second/f >read || :
  scoutfs status second >status || echo "exit $?" >>status
  # Through a pipe, which nothing that is left behind may keep open.
  { scoutfs status "$MNT" 2>&1 || echo "exit $?"; } | cat >own &
  scoutfs status --json "$MNT" >own.json || :
  wait $!
  kill -CONT $meta_disk
  grep -q "^critical: the metadata device $META has not answered" own; grep -qx 'exit 2' own
  grep -q '"health":"critical"' own.json
  is "$(cat read)" kept
  grep -q 'cannot read its metadata device' status; grep -qx 'exit 1' status
  scoutfs umount second; down
`,
);

for (
  const [what, slots, before, during] of [
    ["a member mounts", `-Q 0,127.0.0.1,${FIRST} -Q 1,127.0.0.1,${SECOND}`, ":", "second"],
    ["a slot is open", "-Q 2", "second", ":"],
  ]
) {
  slowTest(
    `a leader whose path to the metadata fails over stays leader while ${what}`,
    `
    scoutfs mkfs -A -f ${slots} $META $DATA
    ${TWO_PATHS}
    first; echo kept >"$MNT/f"; ${before}
    freeze $meta_disk
    ${during} & joining=$!
    sleep 8
    kill -CONT $meta_disk
    if logged 'server of term 2'; then exit 1; fi
    wait $joining
    is "$(cat second/f)" kept
    scoutfs umount second; down
  `,
  );
}

slowTest(
  "status names a node whose device is read but takes no writes",
  `
  up; blockdev --setro $DATA
  dd if=/dev/zero of="$MNT/new" bs=4k count=1 conv=fsync status=none & writer=$!
  eventually 'sleep 5; [[ $(scoutfs status || :) = *"has not finished a commit"* ]]'
  blockdev --setrw $DATA; wait $writer
  eventually 'scoutfs status'
  down
`,
);

slowTest(
  "requests that the kernel splits for lack of huge pages do not overfill a silent device's queue",
  `
  # The call is PR_SET_THP_DISABLE. A small host's default cache takes less than 64 MiB of writes.
  python3 -c 'import ctypes, os, sys; assert ctypes.CDLL(None).prctl(41, 1, 0, 0, 0) == 0
os.execvp(sys.argv[1], sys.argv[1:])' scoutfs mount -o $OPTIONS,cache_size=3G $DATA "$MNT"
  head -c 16M /dev/zero >"$MNT/cold"; sync "$MNT/cold"
  freeze $data_disk
  dd if=/dev/zero of="$MNT/new" bs=1M count=200 status=none & writer=$!
  eventually '[ $(stat -c %s "$MNT/new") -ge $((64 << 20)) ]'
  dd if="$MNT/cold" of=/dev/null bs=1M iflag=direct status=none & reader=$!
  eventually '[ $(in_flight $DATA reads) -gt 0 ]'
  mkdir "$MNT/made"
  kill -CONT $data_disk; wait $reader; wait $writer
  down
`,
);

for (
  const end of [
    "kill -9 $pid",
    'scoutfs umount -f "$MNT" & eventually "logged \'still has writes\'"',
  ]
) {
  slowTest(
    `a mount is not gone while a device has its writes: ${end.split(/ ["$]/)[0]}`,
    `
    up; pid=$(server)
    freeze $data_disk
    head -c 20M /dev/zero >"$MNT/f"
    eventually '[ $(in_flight $DATA writes) -gt 0 ]'
    ${end}
    sleep 1
    if ended $pid; then echo "it ended with writes in flight"; exit 1; fi
    is "$(server)" $pid
    kill -CONT $data_disk
    eventually "ended $pid"
    is $(in_flight $DATA writes) 0
  `,
  );
}

for (
  const [by, before, said] of [
    ["its count", "export SCOUTFS_RUNTIME_DIR=$PWD/unseen", "1 acknowledged write was lost"],
    ["the receipt", "mount --bind mnt/dir sub; umount -ic $MNT; MNT=$PWD/sub", "did not confirm"],
  ]
) {
  slowTest(
    `scoutfs umount learns of a write that failed after its reply from ${by}`,
    `
    up cache_size=128M; mkdir mnt/dir sub
    echo old >mnt/f; head -c 128M /dev/zero >mnt/large; bypass_kernel mnt/large; sync mnt
    exec {f}>>mnt/f; touch mnt/f
    # The append is answered during a commit. Its block leaves the cache and cannot be read again.
    freeze $meta_disk; sync mnt/dir & syncer=$!
    eventually '[ $(in_flight $META writes) -gt 0 ]'
    echo new >&$f; exec {f}>&-
    # Reads that the kernel caches, and those with O_DIRECT, would evict nothing.
    for _ in 1 2 3; do dd if=mnt/large of=/dev/null bs=1M count=128 status=none; done
    kill -9 $data_disk; kill -CONT $meta_disk; wait $syncer
    eventually "logged 'failed after it was answered'"
    (${before}; fails 1 'unmounted, but .*${said}' scoutfs umount $MNT)
    released
  `,
  );
}
