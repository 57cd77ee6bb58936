/** `scoutfs setup` with an /etc of its own and a mock of systemctl. The test site has the real one. */

import assert from "node:assert/strict";
import { freePort } from "../helpers/ports.ts";
import { mountTest, run } from "../helpers/volume.ts";

const PROGRAM = new URL("../../scoutfs.ts", import.meta.url).pathname;

const SCRIPT = String.raw`
  mkdir own; mount -t tmpfs own own; cd own; mkdir etc work bin full; touch full/file
  mount -t overlay etc -o lowerdir=/etc,upperdir=etc,workdir=work /etc
  rm -rf /etc/scoutfs; : >/etc/fstab; PATH=$PWD/bin:$PATH; export SCOUTFS_RUNTIME_DIR=$PWD/run
  tool() { printf '#!/bin/sh\n%s\n' "$2" >bin/$1; chmod +x bin/$1; }
  tool systemctl 'case $* in *LoadState*) echo loaded;; *ActiveState*) grep -qs start did && echo activating || echo inactive;;
    is-enabled*) grep -qs "enable $2" did;; *) echo "$*" >>did;; esac'
  tool timedatectl 'echo yes'; tool fence 'touch fenced'; tool fence.check '[ -z "$1" ] || { echo no session; exit 1; }'
  scoutfs() { "$DENO" run -A --no-check "$PROGRAM" "$@"; }
  scoutfs mkfs -Q0,127.0.0.1,$PORT -Q1,127.0.0.2,$PORT -Q2,127.0.0.3,$PORT --size 1G meta data
  setup() { scoutfs setup -a 127.0.0.1:$PORT --fence $PWD/bin/fence "$@"; }
  state() { find etc vol did fenced -printf '%p %T@\n' 2>&1 || true; }
  unchanged() { before=$(state); "$@" >said 2>&1 && code=0 || code=$?; cat said; [ "$(state)" = "$before" ]; }
  refused() { why=$1; shift; unchanged setup "$@"; [ $code != 0 ]; grep -q -- "$why" said; }

  refused 'data' data meta vol
  refused 'not an empty directory' meta data full
  refused 'none for 127.0.0.9' meta data vol -a 127.0.0.9:$PORT
  refused 'would fail: no session' meta data vol --fence-args wrong
  refused 'cannot have assume_fenced' meta data vol -o noatime,assume_fenced
  refused 'whole SCSI disk' meta data vol --fence scsi
  unchanged setup -n meta data vol; grep -x 'would write /etc/scoutfs/cluster.key' said

  setup meta data vol
  [ "$(stat -c %a /etc/scoutfs/cluster.key)" = 600 ]; key=$(cat /etc/scoutfs/cluster.key)
  grep -x "OPTIONS=server_addr=127.0.0.1:$PORT,cluster_key=/etc/scoutfs/cluster.key,fence_run=$PWD/bin/fence" /etc/scoutfs/vol.conf
  [ "$(xargs <did)" = 'enable scoutfs@vol start --no-block scoutfs@vol' ]
  unchanged setup meta data vol; [ $code = 0 ]
  refused 'vol.conf: differs' meta data vol -o noatime
  refused 'vol.conf mounts' meta data other
  scoutfs mkfs -Q0,127.0.0.1,$PORT --size 1G meta2 data2
  refused 'vol.conf is of another volume.*--name' meta2 data2 second/vol --force
  setup meta data vol -o noatime --force; grep noatime /etc/scoutfs/vol.conf
  [ "$(cat /etc/scoutfs/cluster.key)" = "$key" ]

  echo "$PWD/data /by/hand scoutfs metadev_path=$PWD/meta,quorum_slot_nr=1,_netdev 0 0" >/etc/fstab
  unchanged scoutfs setup --check; [ $code = 1 ]
  grep 'ok: scoutfs@vol is enabled' said; grep 'error: this member has no way to fence' said
  systemctl enable scoutfs-fenced; unchanged scoutfs setup --check
  grep 'error: the daemon scoutfs-fenced does not run' said
  [ ! -e fenced ]`;

mountTest("setup checks first, writes once, and replaces nothing unasked", {}, async (v) => {
  const env = { DENO: Deno.execPath(), PROGRAM, PORT: `${freePort()}` };
  const { code, out, err } = await run("unshare", ["-m", "bash", "-exc", SCRIPT], {
    cwd: v.dir,
    env,
  });
  assert.equal(code, 0, `${out.slice(-1500)}\n${err.slice(-1500)}`);
});
