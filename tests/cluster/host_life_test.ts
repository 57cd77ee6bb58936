/**
 * What changes in a host's life, on real mounts. A host is a directory for its records, and an
 * address in a network namespace of the test's own.
 */

import assert from "node:assert/strict";
import { whyNoLoops } from "../helpers/needs.ts";
import { PROGRAM } from "../helpers/hosts.ts";
import { mountTest, run } from "../helpers/volume.ts";

const HOST = String.raw`
  ip link set lo up; ip addr add 10.9.0.1/32 dev lo; mkdir own; mount -t tmpfs own own; cd own
  mkdir etc work vol var; mount -t overlay etc -o lowerdir=/etc,upperdir=etc,workdir=work /etc
  rm -rf /etc/scoutfs; mkdir /etc/scoutfs; : >/etc/fstab; mount -t tmpfs -o size=256k var var
  export SCOUTFS_RUNTIME_DIR=$PWD/run SCOUTFS_STATE_DIR=$PWD/var/state
  pid() { grep -ho '"pid":[0-9]*' run/nodes/*.json | cut -d: -f2; }
  trap 'kill -9 $(pid) $(jobs -p) || :' EXIT
  scoutfs() { "$DENO" run -A --no-check "$PROGRAM" "$@"; }
  within() { for i in $(seq 240); do ! eval "$1" || return 0; sleep .5; done; return 1; }
  says() { words=$1; shift; "$@" >said 2>&1 || :; cat said; grep -q -- "$words" said; }
  printf '#!/bin/sh\ntouch %s/fenced\n' $PWD >fence; chmod +x fence
  options=metadev_path=$PWD/meta,quorum_slot_nr=0,fence_run=$PWD/fence
  up() { SCOUTFS_STOP_SECONDS=20 scoutfs mount -o $options $PWD/data $PWD/vol; }
  crash() { p=$(pid); kill -9 $p; within "! grep -qs . /proc/$p/cmdline"; umount -lc vol; rm -r run; }
  define() { printf '%s\n' METADATA=$PWD/meta DATA=$PWD/data MOUNTPOINT=$PWD/vol OPTIONS=$options >/etc/scoutfs/vol.conf; }`;

const ONE_MEMBER = String.raw`
  scoutfs mkfs -Q 0,10.9.0.1,24700 --size 1G meta data; define
  up; echo kept >vol/f; sync vol/f
  says 'no mount .* needs confirming' scoutfs fenced --was-here --yes
  crash; rm -r var/state
  cure="scoutfs fenced --was-here $PWD/meta"
  says "$cure" up; says "$cure" scoutfs status; says "$cure" scoutfs setup --check
  says 'asks before it acts' $cure; says 'not a metadata device' scoutfs fenced --was-here data -y
  $cure --yes; up; grep kept vol/f; scoutfs status
  echo "$PWD/d2 $PWD/second scoutfs metadev_path=$PWD/m2,_netdev 0 0" >/etc/fstab
  says 'second: is not mounted, though /etc/fstab .*waits for the device' scoutfs status
  scoutfs status vol; sed -i s/_netdev/noauto/ /etc/fstab; scoutfs status; : >/etc/fstab
  scoutfs umount vol
  says 'lies in the volume' scoutfs mount -o $options,fence_run=$PWD/vol/fence data vol
  says 'is mounted on this host$' scoutfs status; [ ! -e fenced ]`;

const TWO_MEMBERS = String.raw`
  scoutfs mkfs -Q 0,10.9.0.1,24700 -Q 1,10.9.0.2,24700 --size 1G meta data
  up; echo kept >vol/f; sync vol/f; crash; rm -r var/state
  up & within "says 'critical: .*never fences itself.*--was-here' scoutfs status"
  [ -z "$(ls run/fs/scoutfs/*/fence)" ]
  scoutfs fenced --was-here --yes; wait $!; grep kept vol/f; [ ! -e fenced ]
  says "^  fencing: *by $PWD/fence; no node is being fenced" scoutfs status; scoutfs umount vol

  options=metadev_path=meta,quorum_slot_nr=0; up
  says '^warning: .*no way to fence' scoutfs status; says 'fencing 10.9.0.2 would fail' scoutfs fenced --check
  scoutfs umount vol`;

/** Loopback addresses stand for two hosts here, and "elsewhere" for the records of the other one. */
const OTHER_HOST = String.raw`
  scoutfs mkfs -Q 0,127.0.0.1,24700 -Q 1,127.0.0.2,24700 --size 1G meta data
  up; rid=$(grep -ho '"rid":"[0-9a-f]*' run/nodes/*.json | cut -d'"' -f4)
  elsewhere() { SCOUTFS_RUNTIME_DIR=$PWD/run2 SCOUTFS_STATE_DIR=$PWD/state2 "$@"; }
  says 'still runs somewhere' elsewhere scoutfs fenced --was-here meta --yes
  crash; rm -r var/state
  printf '#!/bin/sh\necho "$SCOUTFS_FENCED_REQ_RID $SCOUTFS_FENCED_REQ_IP $*" >%s/fenced\n' $PWD >fence
  scoutfs mount -o "metadev_path=meta,quorum_slot_nr=1,fence_run=$PWD/fence,fence_run_args=-x  now" data vol
  [ "$(cat fenced)" = "$rid 127.0.0.1 -x now" ]; scoutfs umount vol`;

const LOCAL_TROUBLE = String.raw`
  scoutfs mkfs -Q 0,10.9.0.1,24700 --size 1G meta data; define
  cat /dev/zero >var/filler || :
  up; says '^warning: .*var/state is full' scoutfs status; [ -z "$(find var/state -type f)" ]
  rm var/filler; within 'ls var/state/*/*.json | grep -v /last/'; crash; up; scoutfs umount vol

  mv data away; says "waits for the device $PWD/data" scoutfs status
  says "waits for the device $PWD/data" scoutfs setup --check; mv away data

  ip addr del 10.9.0.1/32 dev lo; ip addr add 10.9.0.7/32 dev lo
  cure='cannot bind to 10.9.0.1.*change-quorum-config'
  says "$cure" up; echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind
  says "$cure" up; says "$cure" scoutfs status; says "$cure" scoutfs setup --check
  scoutfs change-quorum-config -F -Q 0,10.9.0.7,24700 meta; up; scoutfs status; scoutfs umount vol`;

const SCRIPTS = {
  "the only member has lost its records: it fences nobody, and names the cure": ONE_MEMBER,
  "one of two members has lost its records: it does not fence itself": TWO_MEMBERS,
  "another host's mount is not confirmed while it runs, and is fenced when it is dead": OTHER_HOST,
  "a full disk stops no mount, and a missing device or a new address is named": LOCAL_TROUBLE,
};

for (const [name, script] of Object.entries(SCRIPTS)) {
  mountTest(name, { unless: whyNoLoops() }, async (v) => {
    const { code, out, err } = await run("unshare", ["-mn", "bash", "-exc", HOST + script], {
      cwd: v.dir,
      env: { ...v.env, DENO: Deno.execPath(), PROGRAM },
    });
    assert.equal(code, 0, `${out.slice(-1500)}\n${err.slice(-1500)}`);
  });
}
