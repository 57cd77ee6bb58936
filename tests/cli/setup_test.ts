/** `scoutfs setup` with an /etc of its own and a mock of systemctl. The test site has the real one. */

import assert from "node:assert/strict";
import { whyNoLoops } from "../helpers/needs.ts";
import { freePort } from "../helpers/ports.ts";
import { mountTest, run } from "../helpers/volume.ts";

const PROGRAM = new URL("../../scoutfs.ts", import.meta.url).pathname;

const HOST = String.raw`
  ip link set lo up; mkdir own; mount -t tmpfs own own; cd own; mkdir etc work bin full; touch full/file
  mount -t overlay etc -o lowerdir=/etc,upperdir=etc,workdir=work /etc
  rm -rf /etc/scoutfs; : >/etc/fstab; PATH=$PWD/bin:$PATH; export SCOUTFS_RUNTIME_DIR=$PWD/run
  tool() { printf '#!/bin/sh\n%s\n' "$2" >bin/$1; chmod +x bin/$1; }
  tool systemctl 'case $* in *LoadState*) echo loaded;; *ActiveState*) grep -qs start did && echo activating || echo inactive;;
    is-enabled*) grep -qs "enable $2" did;; list-jobs*) ;; *) echo "$*" >>did;; esac'
  tool timedatectl 'echo yes'; tool fence 'touch fenced'; tool fence.check '[ -z "$1" ] || { echo no session; exit 1; }'
  scoutfs() { "$DENO" run -A --no-check "$PROGRAM" "$@"; }
  scoutfs mkfs -Q0,127.0.0.1,$PORT -Q1,127.0.0.2,$PORT -Q2,127.0.0.3,$PORT --size 1G meta data
  setup() { scoutfs setup -a 127.0.0.1:$PORT --fence $PWD/bin/fence "$@"; }
  point=vol; state() { find etc $point did fenced -printf '%p %T@\n' 2>&1 || true; }
  unchanged() { before=$(state); "$@" >said 2>&1 && code=0 || code=$?; cat said; [ "$(state)" = "$before" ]; }
  refused() { why=$1; shift; unchanged setup "$@"; [ $code != 0 ]; grep -q -- "$why" said; }`;

const FIRST = String.raw`
  refused 'data' data meta vol
  refused 'not an empty directory' meta data full
  refused 'none for 127.0.0.9' meta data vol -a 127.0.0.9:$PORT
  refused 'would fail: no session' meta data vol --fence-args wrong
  refused 'cannot have assume_fenced' meta data vol -o noatime,assume_fenced
  refused 'whole SCSI disk' meta data vol --fence scsi
  unchanged setup -n meta data vol; grep 'ok: the cluster key' said; [ $(grep -c 'cluster[.]key' said) = 0 ]
  # As on a volume of version 0.5, which has no key of its own.
  dd if=/dev/zero of=meta bs=4k count=1 conv=notrunc; dd if=/dev/zero of=data bs=4k seek=18 count=1 conv=notrunc
  unchanged setup -n meta data vol; grep -x 'would write /etc/scoutfs/cluster.key' said

  setup meta data vol
  [ "$(stat -c %a /etc/scoutfs/cluster.key)" = 600 ]; key=$(cat /etc/scoutfs/cluster.key)
  grep -x "OPTIONS=server_addr=127.0.0.1:$PORT,cluster_key=/etc/scoutfs/cluster.key,fence_run=$PWD/bin/fence" /etc/scoutfs/vol.conf
  [ "$(xargs <did)" = 'enable scoutfs@vol start --no-block scoutfs@vol' ]
  unchanged setup meta data vol; [ $code = 0 ]
  refused 'vol.conf: differs' meta data vol -o noatime
  refused 'vol.conf mounts' meta data other
  scoutfs mkfs -Q2 --size 1G meta2 data2
  refused 'is a loopback address' meta2 data2 second
  refused 'vol.conf is of another volume.*--name' meta2 data2 second/vol --force
  refused 'slot has the address 127.0.0.1: .*change-quorum-config' meta data vol --force -a 127.0.0.9:$PORT
  scoutfs change-cluster-key --add meta data
  setup meta data vol -o noatime --force; grep 'cluster_key=.*noatime' /etc/scoutfs/vol.conf
  [ "$(cat /etc/scoutfs/cluster.key)" = "$key" ]

  echo "$PWD/data /by/hand scoutfs metadev_path=$PWD/meta,quorum_slot_nr=1,_netdev 0 0" >/etc/fstab
  unchanged scoutfs setup --check; [ $code = 1 ]
  grep 'ok: scoutfs@vol is enabled' said; grep 'error: this member has no way to fence' said
  systemctl enable scoutfs-fenced; unchanged scoutfs setup --check
  grep 'error: the daemon scoutfs-fenced does not run' said
  [ ! -e fenced ]`;

/** Two of the three members run, and a client. This host is the first, and the third is still to be set up. */
const RUNNING = String.raw`
  trap 'kill -9 $(jobs -p) || :' EXIT
  within() { for i in $(seq $1); do ! eval "$2" || return 0; sleep .5; done; return 1; }
  tool ipmitool 'echo Chassis Power is on'; ipmi=$(dirname "$PROGRAM")/packaging/fence/ipmi
  table() { printf '127.0.0.%s\n' "$@" >/etc/scoutfs/bmc; }
  mkdir /etc/scoutfs; echo secret >/etc/scoutfs/bmc.password; table '1 a' '2 b' '3 c' '13 c'
  chmod 644 /etc/scoutfs/bmc.password; refused 'other users can read.*nothing was changed' meta data vol --fence $ipmi
  chmod 600 /etc/scoutfs/bmc.password
  setup meta data vol --fence $ipmi; . /etc/scoutfs/vol.conf; mkdir second client
  member() { exec "$DENO" run -A --no-check "$PROGRAM" mount -f -o metadev_path=$3,$OPTIONS,server_addr=127.0.0.$1:$PORT $4 $2; }
  # Detached while it is open here, a loop device goes with its last user.
  attach() { loops=; for f in meta data; do l=$(losetup -f --show $f); blockdev --setrw $l; exec {held}<$l; losetup -d $l; loops+=" $l"; done; }
  attach; member 1 vol $loops &
  attach; SCOUTFS_RUNTIME_DIR=$PWD/run2 SCOUTFS_STATE_DIR=$PWD/state2 member 2 second $loops &
  for n in 1 2; do ip route replace table local local 127.0.0.$n dev lo src 127.0.0.7; done
  attach; SCOUTFS_RUNTIME_DIR=$PWD/run7 SCOUTFS_STATE_DIR=$PWD/state7 member 7 client $loops &
  within 400 'mountpoint -q vol && mountpoint -q second && mountpoint -q client'
  refused 'cannot bind to 10.0.0.9' meta data vol --force -a 10.0.0.9:$PORT
  unchanged scoutfs setup --check; [ $(grep -c 'running mount has' said) = 0 ]; grep 'fencing passes' said
  grep 'warning: .*bmc has no line for 127.0.0.7' said
  table '1 a' '2 c' '3 c'; sed -i 's/^OPTIONS=/&fence_run_args=admin,/' /etc/scoutfs/vol.conf
  unchanged scoutfs setup --check; grep 'warning: the running mount has another way of fencing' said
  grep 'error: .*bmc names c for both 127.0.0.2 and 127.0.0.3' said
  unchanged scoutfs fenced --check; grep 'would fail: .*names c for both' said

  if grep -q 1 run/fs/scoutfs/*/quorum/is_leader; then leader=$(jobs -p %1); else leader=$(jobs -p %2); fi
  kill -9 $leader; wait $leader || [ $? = 137 ]
  # The first mount is now dead or has no server, so a listing of it can fail in several ways, or wait.
  point=third; rm /etc/scoutfs/vol.conf
  refused 'add --force if it is down' meta data third -a 127.0.0.3:$PORT
  unchanged setup -n --force meta data third -a 127.0.0.3:$PORT; grep 'would write' said`;

/** The unit counts as started, so only what setup plans is seen here. The test site mounts. */
const SINGLE = String.raw`
  scoutfs mkfs -f --size 1G meta data; ip addr add 10.9.0.1/32 dev lo
  setup() { scoutfs setup "$@"; }
  tool systemctl 'case $* in *LoadState*) echo loaded;; *ActiveState*) [ -e did ] && echo active || echo inactive;;
    *NRestarts*) echo 0;; is-enabled*) false;; list-jobs*) ;; *) echo "$*" >>did;; esac'
  refused 'controller is of no use.*change-quorum-config' meta data vol --fence ipmi --controller 10.9.0.1=a
  refused 's3.key is missing' meta data vol --archive http://127.0.0.1:1/bucket
  refused 'as https://HOST/BUCKET' meta data vol --archive s3://bucket
  refused 'lies on the volume' meta data vol --archive ./vol/archive
  refused 'lies in memory' meta data vol --archive ./new/archive
  refused 'may not write below /usr' meta data vol --archive /usr/local/archive
  echo 'nas:/export /srv/nas nfs defaults' >/etc/fstab
  refused 'at /srv/nas, but it is not mounted' meta data vol --archive /srv/nas/archive
  unchanged scoutfs archive init --mount vol --directory /srv/nas/archive; grep 'not mounted: mount it' said
  unchanged setup -n meta data vol --archive /srv/a; grep 'would run .* init .* --directory /srv/a' said
  if [ "$(df --output=target /srv | tail -1)" = / ]; then
    # The overlay stands for a disk that is neither the system's nor in memory.
    cp --sparse=always meta data /etc; apart="/etc/meta /etc/data vol --archive /srv/a"
    refused '/srv/a: .*system disk.*--system-disk' $apart
    unchanged setup -n $apart --system-disk; grep 'init .* --directory /srv/a --system-disk$' said
  fi
  refused 'needs --archive' meta data vol --system-disk
  for words in "" "--fence none" "-a 127.0.0.1 --fence none" "-a 127.0.0.1 --fence /bin/false" "-a 10.9.0.1 --fence /bin/false"; do
    rm -rf did /etc/scoutfs; setup meta data vol $words >said || grep 'vol is not mounted' said
    grep -x OPTIONS=quorum_slot_nr=0 /etc/scoutfs/vol.conf; [ $(ls /etc/scoutfs) = vol.conf ]
    case $words in *false) grep 'warning: setup ignores .*--fence' said;; *) [ $(grep -c warning said) = 0 ];; esac
  done
  rm -rf did /etc/scoutfs; echo 'mount = "/other"' | install -D /dev/stdin /etc/scoutfs/archive.toml
  refused 'is for another volume or target' meta data vol --archive /srv/a --force
  scoutfs mkfs -f -Q 2 --size 1G meta data
  refused 'several hosts: give .* --address' meta data vol
  refused 'no way to fence' meta data vol -a 10.9.0.1 --fence none
  scoutfs mkfs -f -Q 0,10.9.0.1,$PORT -Q 1,10.9.0.2,$PORT --size 1G meta data; rm -rf /etc/scoutfs
  other="meta data vol -a 10.9.0.1:$PORT --fence $PWD/bin/fence --fence-args off"
  refused 'if that host is off, run setup with --force' $other
  unchanged setup -n --force $other; grep 'warning: fencing 10.9.0.2 would fail' said`;

const BUCKET = String.raw`
  scoutfs mkfs -f --size 1G meta data; setup() { scoutfs setup meta data vol "$@"; }
  url=http://127.0.0.1:1/bucket; key=/etc/scoutfs/archive.key
  echo id:secret | install -Dm644 /dev/stdin /etc/scoutfs/s3.key
  refused 'chmod 600' --archive $url --plain; chmod 600 /etc/scoutfs/s3.key
  refused 'add --encrypt.*or add --plain' --archive $url
  refused 'exclude each other' --archive $url --plain --encrypt
  refused 'need --archive' --encrypt
  unchanged setup -n --archive $url --plain; grep "init .* --s3 $url --plain$" said
  unchanged setup -n --archive $url --encrypt; grep "init .* --encrypt $key$" said
  printf 'mount = "%s"\ntarget.main.s3 = "%s"\n' $PWD/vol $url >/etc/scoutfs/archive.toml
  unchanged setup -n --archive $url --plain; grep "archive init --plain$" said
  unchanged setup -n --archive $url; grep "archive init$" said; rm /etc/scoutfs/archive.toml
  # The unit counts as started, so setup makes the key, and then init finds no volume.
  tool systemctl 'case $* in *LoadState*) echo loaded;; *ActiveState*) [ -e did ] && echo active || echo inactive;;
    *NRestarts*) echo 0;; is-enabled*) false;; list-jobs*) ;; *) echo "$*" >>did;; esac'
  setup --archive $url --encrypt || true; [ $(stat -c %a $key) = 600 ]; cp -p $key made
  setup --archive $url --encrypt --force || true; cmp $key made
  scoutfs mount -o metadev_path=meta,quorum_slot_nr=0 data vol; trap 'umount vol' EXIT
  scoutfs archive init -c own.toml --mount vol --directory ../nas --spool spool --encrypt $key 2>&1 |
    grep "encrypted for $(grep -o 'age1.*' $key)"`;

/** The mount is made by hand, and its unit counts as started. No unit starts an agent. */
const REINSTALLED = String.raw`
  tool systemctl 'case $* in *LoadState*) echo loaded;; *ActiveState*) echo active;; *NRestarts*) echo 0;; esac'
  up() { scoutfs mkfs -f --size 1G meta data; scoutfs mount -o metadev_path=meta,quorum_slot_nr=0 data vol; }
  ends() { want=$1; line=$2; shift 2; scoutfs "$@" >said 2>&1 && code=0 || code=$?; cat said
    [ $code = $want ]; tail -1 said | grep -- "$line"; }
  mkdir vol; up; trap 'kill -9 $(jobs -p) || :; umount -l vol' EXIT
  mkdir -p vol/.archive/packs; chown 1234 vol/.archive; ends 0 '^ok: all is well' status; rm -r vol/.archive
  scoutfs archive init -c own.toml --mount $PWD/vol --directory ../nas --spool spool
  seq 1000 >vol/f; scoutfs archive release -c own.toml --wait vol/f
  lost='^warning: the volume has an archive, .*/etc/scoutfs.*recover-config'; ends 1 "$lost" status
  cat vol/f >read & reader=$!; until scoutfs data-waiting -I 0 -B 0 -p vol | grep ino; do kill -0 $reader; done
  ends 1 '^warning: programs wait .*no archive agent.*recover-config' status

  "$DENO" run -A --no-check "$PROGRAM" archive run -c own.toml & agent=$!; wait $reader
  ends 0 '^ok: .*all is well' setup meta data vol; kill $agent; wait $agent || :
  ends 0 "$lost" setup meta data vol; ends 1 "$lost" setup --check; ends 1 "$lost" status

  cp own.toml /etc/scoutfs/vol.toml; ends 0 '^ok: all is well' status
  ends 1 '^warning: .*enable --now scoutfs-archive@vol' setup --check
  mv /etc/scoutfs/{vol,archive}.toml; scoutfs archive release --wait vol/f
  ends 1 '^warning: the archive: no agent runs' setup --check; [ $(grep -c 'all is well' said) = 0 ]
  scoutfs umount vol; up
  ends 1 '^error: .*has no archive.*restore --all' setup meta data vol`;

const SCRIPTS = {
  "setup and status give no all-clear while the volume's archive is not served": REINSTALLED,
  "setup sends nothing to a bucket without a choice, and makes a key only once": BUCKET,
  "setup asks a single host for no address, key or fencing, and asks several hosts": SINGLE,
  "setup checks first, writes once, and replaces nothing unasked": FIRST,
  "setup examines a running member, and lets a host join after the leader has died": RUNNING,
};

for (const [name, script] of Object.entries(SCRIPTS)) {
  mountTest(name, { unless: whyNoLoops() }, async (v) => {
    const env = { ...v.env, DENO: Deno.execPath(), PROGRAM, PORT: `${freePort()}` };
    const { code, out, err } = await run("unshare", ["-mn", "bash", "-exc", HOST + script], {
      cwd: v.dir,
      env,
    });
    assert.equal(code, 0, `${out.slice(-1500)}\n${err.slice(-1500)}`);
  });
}
