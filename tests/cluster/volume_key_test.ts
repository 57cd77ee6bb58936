/** The key that mkfs writes onto a volume, with real mounts and commands. */

import assert from "node:assert/strict";
import type { Status } from "../../cli/status/verdict.ts";
import { QUORUM_EVENT_BEGIN, QUORUM_EVENT_ELECT } from "../../format/constants.ts";
import { SystemClock } from "../../fs/sys/clock.ts";
import { openDevice } from "../../fs/sys/device.ts";
import { readSuperBlock } from "../../fs/volume/open.ts";
import { SmallBlocks } from "../../net/quorum/blocks.ts";
import { adminTest } from "../helpers/admin.ts";
import { hostsTest, leaveClean, type TestHost } from "../helpers/hosts.ts";
import { processesWith, processOf, signal, until } from "../helpers/volume.ts";

const changeKey = (host: TestHost, option: string) =>
  host.scoutfs("change-cluster-key", option, host.meta, host.data);

async function keysInUse(host: TestHost): Promise<(string | null)[]> {
  const { members, clients }: Status = JSON.parse((await host.scoutfs("status", "--json")).out);
  return [...members, ...clients].map(({ key }) => key);
}

hostsTest("mounts use the volume's key unasked", { count: 2, members: 1 }, async (hosts) => {
  const [a, b] = hosts;
  await a.mount();
  await b.mount("rw");
  const [first, second] = await keysInUse(b);
  assert.match(first!, /^[0-9a-f]{8}$/);
  assert.equal(second, first);
  await b.umount();
  await b.ended();

  Deno.writeTextFileSync(`${b.dir}/key`, `none\n${"x".repeat(32)}`, { mode: 0o600 });
  assert.match((await b.tryMount(`cluster_key=${b.dir}/key`)).err, /refuses this mount/);
  assert.match(await a.log(), /refused a greeting from \S+: it has no cluster key/);
  for (const option of ["--add", "--remove"]) {
    assert.match((await changeKey(b, option)).err, /cleanly unmounted to change the cluster key/);
  }
  await leaveClean(hosts);

  const [, next] = /fingerprint (\w+)/.exec((await changeKey(b, "--add")).out)!;
  assert.notEqual(next, first);
  await a.mount();
  assert.deepEqual(await keysInUse(a), [next]);
  await leaveClean(hosts);
});

/** Records a leader in the host's slot as the kernel module does, and listens at its address. */
function leadLikeTheModule(host: TestHost): Deno.TcpListener {
  const meta = openDevice(host.meta, { write: true });
  try {
    const { hdr, qconf } = readSuperBlock(meta), blocks = new SmallBlocks(meta, hdr.fsid);
    const listener = Deno.listen({ hostname: host.addr, port: qconf.slots(host.nr).addr.port });
    for (const event of [QUORUM_EVENT_BEGIN, QUORUM_EVENT_ELECT]) {
      blocks.record(host.nr, event, 1, 77n, new SystemClock());
    }
    return listener;
  } finally {
    meta.close();
  }
}

hostsTest("a leader that runs the module is never offered the key", { count: 2 }, async (hosts) => {
  const [a, b] = hosts;
  const cure = /runs the kernel module.*`scoutfs change-cluster-key --remove \S+ \S+`/;
  const waiting = b.tryMount("rw");
  await until(() => b.logged("no server yet"), "the mount to wait");
  using listener = leadLikeTheModule(a);
  const accepted = listener.accept();
  assert.match((await waiting).err, cure);
  for (const options of ["rw", "quorum_slot_nr=1"]) {
    await b.ended();
    assert.match((await b.tryMount(options)).err, cure);
  }

  assert.equal((await changeKey(b, "--add")).code, 1);
  assert.equal((await changeKey(b, "--remove")).code, 0);
  const joining = b.tryMount("rw"), bytes = new Uint8Array(256);
  using first = await accepted;
  await first.read(bytes);
  assert.doesNotMatch(new TextDecoder().decode(bytes), /ScoutFS key/);
  for (const pid of processesWith(b.env)) signal(processOf(pid), "SIGKILL");
  await joining;
});

/** A volume whose slot has an address that other hosts could reach, in a network of its own. */
const REACHABLE = String.raw`
  unshare -n sleep 999 & net=/proc/$!/ns/net
  eventually '[ ! $net -ef /proc/self/ns/net ]'
  program=$(command -v scoutfs); scoutfs() { nsenter --net=$net "$program" "$@"; }
  nsenter --net=$net sh -c 'ip link set lo up; ip addr add 10.9.0.1/32 dev lo'
  META=m DATA=d OPTIONS=metadev_path=m,quorum_slot_nr=0
  umask 022; truncate -s 256M m d; scoutfs mkfs -A -Q 0,10.9.0.1,24700 m d
  secret() { od -An -v -tx1 -j $(($2 * 4096 + 16)) -N 32 $1 | tr -d ' \n'; }
  erase() { dd if=/dev/zero of=$1 bs=4096 seek=$2 count=1 conv=notrunc status=none; }
  key=$(secret m 0); is $(secret d 18) $key; has $key '[1-9a-f]'`;

adminTest(
  "status is not ok while anybody can join, unless that was chosen",
  REACHABLE + String.raw`
  up; scoutfs status; down
  erase m 0; up; has "$(scoutfs status)" 'sends with [0-9a-f]{8}'; down
  echo x | dd of=d bs=1 seek=$((18 * 4096 + 100)) conv=notrunc status=none
  fails 1 'key is unknown .d: its record is damaged.*change-cluster-key --add' up
  has "$(scoutfs fsck -n m d 2>&1)" 'key is unknown .d: its record is damaged.*--add'

  erase d 18; up
  fails 1 "warning: hosts without a cluster key can join: .*change-cluster-key --add $PWD/m $PWD/d" scoutfs status
  scoutfs change-cluster-key --remove m d; scoutfs status; down
  scoutfs change-cluster-key --add m d
  (umask 077; printf 'none\n%s\n' $key >file); up cluster_key=file
  fails 1 'can join: remove the line "none"' scoutfs status; down
`,
);

adminTest(
  "the key stays on the devices, and is closed to those who can only read them",
  REACHABLE + String.raw`
  is "$(stat -c %a m d | xargs)" '600 600'
  chmod 644 d; fails 1 'd: other users can read .* chmod 600' up; chmod 660 d
  up; echo x >$MNT/f; scoutfs status --json >shown; rm $MNT/f; down
  scoutfs print m >>shown; cat $SCOUTFS_RUNTIME_DIR/mount.log >>shown; is $(grep -c $key shown) 0

  scoutfs metadump -a -d d m dump; scoutfs metarestore dump m2
  is $(head -c 1M m2 | od -An -v -tx1 | tr -d ' \n' | grep -c $key) 0
  scoutfs metarestore dump m3 d3; is $(secret m3 0) $(secret d3 18)
  has $(secret m3 0) '[1-9a-f]'; [ $(secret m3 0) != $key ]
  scoutfs metarestore -f dump m; is $(secret m 0) $key

  erase m 16; fails 1 '' scoutfs fsck -y --force m d; is $(secret m 0) $key
  truncate -s 256M new; scoutfs prepare-empty-data-device m new
  is $(secret new 18) $key; is $(stat -c %a new) 600
  scoutfs prepare-empty-data-device -f m2 new; is $(secret new 18) $key
  truncate -s 256M blank; scoutfs prepare-empty-data-device m2 blank
  has $(secret m2 0) '[1-9a-f]'; is $(secret blank 18) $(secret m2 0)
  fails 1 'd3: appears to contain .* -f overwrites it' scoutfs prepare-empty-data-device m d3
  scoutfs fsck -n m3 d3; scoutfs prepare-empty-data-device -f m d3; scoutfs fsck -n m d3
  scoutfs mkfs -f -A m d; [ $(secret m 0) != $key ]
`,
);
