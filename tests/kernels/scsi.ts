/**
 * Fencing by SCSI reservations: three guests of QEMU share the disks of a fourth (lio.ts). Two have
 * multipath maps, the third one path. Not part of the suite: it takes minutes, and fetches a kernel.
 * Run it on an idle machine: a guest that is too slow to answer its cluster gets fenced.
 *
 *     deno run -A tests/kernels/scsi.ts [linux-image-*.deb]
 */

import assert from "node:assert/strict";
import { ensurePackages } from "../setup.ts";
import { type Guest, GUEST_INIT, Rack } from "./guests.ts";
import { LioArray, SCSI_MODULES } from "./lio.ts";
import { leaderOf, say, showLogs, until, Writers } from "./steps.ts";
import { fetchKernel, GuestSystem, sh } from "./system.ts";

const PATHS = [2, 2, 1];
const IDLE_KEY = "00000000005c51fe";

/** Makes /dev/meta and /dev/data, and lists all their paths in /tmp/paths. */
const nameDisks = (
  paths: number,
) => `until [ $(ls -d /sys/block/sd* | wc -l) = ${2 * paths} ]; do sleep 1; done
  for disk in 0.meta 1.data; do
    lun=\${disk%.*} name=\${disk#*.}
    set -- $(ls -d /sys/bus/scsi/devices/0:0:*:$lun/block/* | sed 's|.*/|/dev/|')
    echo "$@" >>/tmp/paths
    if [ $# = 1 ]; then ln -s $1 /dev/$name; continue; fi
    DM_DISABLE_UDEV=1 dmsetup create $name -u mpath-$name \\
      --table "0 $(blockdev --getsz $1) multipath 0 0 1 1 round-robin 0 2 1 $1 1 $2 1"
    ln -s /dev/dm-$lun /dev/$name
  done`;

const mountLine = (guest: Guest, option: string) =>
  `scoutfs mount -o server_addr=${guest.addr},metadev_path=/dev/meta${option} /dev/data /mnt`;

async function mount(guest: Guest): Promise<void> {
  await guest.sh(mountLine(guest, ",fence=scsi"));
  say(`guest ${guest.nr} has mounted`);
}

const ENDED = "while ls /run/scoutfs/nodes/*.json; do sleep 1; done >/dev/null 2>&1";
const unmount = (guest: Guest) => guest.sh(`umount /mnt; ${ENDED}`);
const ridOf = (guest: Guest) => guest.sh("cat /run/scoutfs/fs/scoutfs/*/rid");

async function refused(guest: Guest, command: string, why: RegExp): Promise<void> {
  const output = await guest.sh(`if ${command}; then exit 1; fi`);
  assert.match(output, why);
  say(`refused: ${output.split("\n").find((line) => why.test(line))}`);
}

/** Writes to a block that the volume does not use, on each path; gives how many took it. */
async function writesTaken(guest: Guest, text: string): Promise<number> {
  const output = await guest.sh(`for path in $(cat /tmp/paths); do
    echo ${text} | dd of=$path bs=4096 seek=7 conv=sync oflag=direct status=none && echo taken
  done; true`);
  const lines = output.split("\n");
  for (const line of lines) assert.match(line, /^taken$|Invalid exchange$/);
  return lines.filter((line) => line === "taken").length;
}

/** The mount of a fenced guest ends by itself, and its log says why. */
async function hasEnded(guest: Guest): Promise<void> {
  await guest.sh(ENDED);
  const why = await guest.sh("grep 'mount ends' /run/scoutfs/mount.log | tail -n 1");
  assert.match(why, /this mount was fenced|another leader was elected|Reservation conflict/);
  say(`guest ${guest.nr}: ${why}`);
}

async function refuseWithoutReservations(a: Guest, array: LioArray): Promise<void> {
  await array.offerReservations(false);
  await refused(
    a,
    mountLine(a, ",fence=scsi"),
    /fence=scsi: \/dev\/sd.: the disk rejects READ KEYS/,
  );
  await array.offerReservations(true);
  assert.deepEqual(await array.keys(), []);
}

async function mountWithPathDown(guest: Guest): Promise<void> {
  const setSecondPaths = (state: string) =>
    guest.sh(`while read first second; do
      echo ${state} >/sys/block/\${second#/dev/}/device/state
    done </tmp/paths`);
  await setSecondPaths("offline");
  await mount(guest);
  await setSecondPaths("running");
  const registered = () => guest.sh("grep -c 'is registered on' /run/scoutfs/mount.log");
  await until("the keys of the second paths", async () => await registered() === "3");
  assert.equal(await writesTaken(guest, "early"), 2 * PATHS[guest.nr]);
  say("it had a path down, which has got its key since");
}

async function freezeLeader(guests: readonly Guest[], array: LioArray): Promise<void> {
  const leader = await leaderOf(guests), others = guests.filter((guest) => guest !== leader);
  const rids = await Promise.all(guests.map(ridOf)), writers = new Writers("frozen");
  assert.deepEqual(await array.keys(), rids.toSorted());
  assert.equal(await writesTaken(leader, "before"), 2 * PATHS[leader.nr]);
  await writers.start(guests);
  leader.freeze();
  say(`guest ${leader.nr}, the leader, is frozen`);
  await until("fencing", async () => !(await array.keys()).includes(rids[leader.nr]));
  await writers.progress(others);
  assert.deepEqual(await array.keys(), others.map((guest) => rids[guest.nr]).sort());
  say("its key is preempted, and the others write on");
  leader.thaw();
  assert.equal(await writesTaken(leader, "after"), 0);
  for (const disk of ["meta", "data"]) {
    const read = `dd if=/dev/${disk} bs=4096 skip=7 count=1 iflag=direct status=none | head -n 1`;
    assert.equal(await others[0].sh(read), "before");
  }
  say(`it runs again, and the disks refuse its writes on all ${2 * PATHS[leader.nr]} paths`);
  await hasEnded(leader);
  for (const guest of others) await guest.sh("kill $(cat /tmp/writer)");
  await mount(leader);
  const counts = guests.map((guest) => writers.acknowledged(guest));
  for (const reader of [leader, others[0]]) {
    for (const guest of guests) await writers.check(reader, guest, counts[guest.nr]);
  }
  say(`all acknowledged files are whole: ${counts.join(", ")} of the three guests`);
}

/** Also after all others have left, the host that was fenced cannot write. */
async function rehearseAndLeave(guests: readonly Guest[], array: LioArray): Promise<void> {
  const leader = await leaderOf(guests), [tester, victim] = guests.filter((g) => g !== leader);
  say(await tester.sh(`scoutfs fenced --test ${victim.addr} --wait 600`));
  await hasEnded(victim);
  await refused(victim, "scoutfs mkfs -f -A /dev/meta /dev/data", /has the key of mount/);
  await Promise.all([leader, tester].map(unmount));
  assert.deepEqual(await array.keys(), [IDLE_KEY]);
  assert.equal(await writesTaken(victim, "late"), 0);
  await refused(victim, mountLine(victim, ""), /is reserved: mount with -o fence=scsi/);
  say(await victim.sh("scoutfs fsck -y /dev/meta /dev/data"));
  assert.equal(await writesTaken(victim, "repairs"), 2 * PATHS[victim.nr]);
  say(await tester.sh("scoutfs fenced --clear /dev/meta /dev/data"));
  assert.deepEqual(await array.keys(), []);
}

async function trial(dir: string): Promise<void> {
  const system = new GuestSystem(dir, GUEST_INIT);
  system.addPython();
  for (const name of ["dmsetup", "dd"]) system.addProgram(sh(`command -v ${name}`).trim());
  const records = Deno.readTextFileSync(new URL("records.py", import.meta.url));
  system.addScript("/tests/records.py", records);
  const deb = Deno.args[0] ?? fetchKernel("linux-image-amd64", dir);
  const kernel = system.withKernel(deb, SCSI_MODULES);
  await using array = new LioArray(`${dir}/array`, kernel, 2 ** 32);
  await array.powerOn();
  const attach = (nr: number) => array.qemuArguments(nr, PATHS[nr]);
  await using rack = new Rack(dir, PATHS.map(() => kernel), 2 ** 20, attach);
  const { guests } = rack;
  try {
    await Promise.all(guests.map(async (guest) => {
      await guest.powerOn();
      await guest.sh(nameDisks(PATHS[guest.nr]));
    }));
    say("the array and its three hosts run");
    await guests[0].sh("scoutfs mkfs -A -Q 2 /dev/meta /dev/data");
    await refuseWithoutReservations(guests[0], array);
    await mountWithPathDown(guests[0]);
    await Promise.all(guests.slice(1).map(mount));
    await freezeLeader(guests, array);
    await rehearseAndLeave(guests, array);
  } catch (e) {
    await showLogs(guests);
    throw e;
  }
  say("all is well");
}

ensurePackages(["qemu", "iscsi", "busybox", "cpio", "xz", "python", "dmsetup"]);
const dir = Deno.makeTempDirSync({ prefix: "scoutfs-scsi-" });
try {
  await trial(dir);
} finally {
  Deno.removeSync(dir, { recursive: true });
}
