/**
 * A cluster on kernels of its own: three guests of QEMU with Debian 12's Linux 6.1 and 6.12, under
 * emulation. Runs the quick start, the cases of tests/cluster/coherence.py between two guests, file
 * locks, and the loss of two leaders. Not part of the suite. Fetches what it needs by apt.
 *
 *     deno run -A tests/kernels/cluster.ts [WORD…]      only the steps whose names have a word
 */

import assert from "node:assert/strict";
import { ensurePackages } from "../setup.ts";
import { FENCE_COMMAND, type Guest, GUEST_INIT, Rack } from "./guests.ts";
import { leaderOf, say, showLogs, until, Writers } from "./steps.ts";
import { fetchKernel, GuestSystem } from "./system.ts";

const KERNELS = ["linux-image-cloud-amd64", "linux-image-6.12-cloud-amd64"];
const SCRIPTS = ["apart.py", "records.py", "../cluster/coherence.py"];
const COUNTS = 10;

const textOf = (path: string): string => Deno.readTextFileSync(new URL(path, import.meta.url));
const CASES = [...textOf(SCRIPTS[2]).matchAll(/^def (\w+)\(\):/gm)].map((m) => m[1]);

function makeRack(dir: string): Rack {
  const system = new GuestSystem(dir, GUEST_INIT);
  system.addPython();
  system.addScript("/etc/scoutfs/fence", FENCE_COMMAND);
  for (const path of SCRIPTS) system.addScript(`/tests/${path.split("/").at(-1)}`, textOf(path));
  const [older, newer] = KERNELS.map((name) => system.withKernel(fetchKernel(name, dir)));
  return new Rack(dir, [older, newer, newer], 2 ** 32);
}

async function boot(guest: Guest): Promise<void> {
  await guest.powerOn();
  const release = await guest.sh("python3 /tests/apart.py serve >/tmp/apart.log 2>&1 & uname -r");
  say(`guest ${guest.nr} runs Linux ${release}`);
}

async function mount(guest: Guest): Promise<void> {
  const options = `server_addr=${guest.addr},metadev_path=/dev/vda` +
    ",fence_run=/etc/scoutfs/fence,orphan_scan_delay_ms=2000";
  await guest.sh(`mount -t scoutfs -o ${options} /dev/vdb /mnt`);
  say(`guest ${guest.nr} has mounted`);
}

/** That of the reference's README; each walk is made on another guest than the change, too. */
async function quickStart(guests: readonly Guest[]): Promise<void> {
  const walk = async (guest: Guest) =>
    (await guest.sh("scoutfs walk-inodes meta_seq 0 -1 /mnt")).split("\n").slice(1)
      .map((line) => line.trim().split(/\s+/).at(-1));
  for (const [i, name] of ["one", "two", "one"].entries()) {
    const ino = await guests[i].sh(`touch /mnt/${name}; sync; stat -c %i /mnt/${name}`);
    for (const guest of [guests[(i + 1) % guests.length], guests[i]]) {
      assert.equal((await walk(guest)).at(-1), ino, `${name} in the walk of guest ${guest.nr}`);
    }
  }
}

async function coherence(name: string, a: Guest, b: Guest): Promise<void> {
  const dir = `/mnt/${name}.${a.nr}`;
  await a.sh(`mkdir ${dir}`);
  await b.sh(`timeout 600 python3 /tests/apart.py ${a.addr} ${name} ${dir}`);
}

/** What one guest has locked no other gets, and a counter under the lock loses nothing. */
async function fileLocks(guests: readonly Guest[]): Promise<void> {
  await guests[0].sh("echo 0 >/mnt/counter");
  for (const [i, holder] of guests.entries()) {
    const take = "flock -n -E 75 /mnt/counter true && echo 0 || echo $?", other = guests.at(i - 1)!;
    await holder.sh("exec 9</mnt/counter; flock 9; sleep 3600 & echo $! >/tmp/holder");
    assert.equal(await other.sh(take), "75", `guest ${other.nr} beside guest ${holder.nr}`);
    await holder.sh("kill $(cat /tmp/holder)");
    await until("the lock to go", async () => await other.sh(take) === "0");
  }
  await Promise.all(guests.map((guest) =>
    guest.sh(`for i in $(seq ${COUNTS}); do
      flock /mnt/counter sh -c 'read n </mnt/counter; echo $((n + 1)) >/mnt/counter'
    done`)
  ));
  assert.equal(await guests[0].sh("cat /mnt/counter"), `${COUNTS * guests.length}`);
}

/** All write and fsync, the leader is lost, the others fence it and go on; then it comes back. */
async function loseLeader(guests: readonly Guest[], how: "off" | "unplugged"): Promise<void> {
  const leader = await leaderOf(guests), others = guests.filter((guest) => guest !== leader);
  const writers = new Writers(how);
  await writers.start(guests);
  const fencings = guests.map((guest) => guest.fencings.length);
  say(`guest ${leader.nr}, the leader, is ${how}`);
  if (how === "off") await leader.powerOff();
  else leader.plugged = false;
  await until("fencing", () => leader.fencings.length > fencings[leader.nr]);
  const { by, wasOn } = leader.fencings[fencings[leader.nr]];
  assert.equal(wasOn, how === "unplugged");
  say(`guest ${by.nr} has fenced it${wasOn ? ", which ended its QEMU" : ""}`);
  await writers.progress(others);
  for (const guest of others) {
    await guest.sh("kill $(cat /tmp/writer)");
    assert.equal(guest.fencings.length, fencings[guest.nr], `guest ${guest.nr} was fenced`);
  }
  const counts = guests.map((guest) => writers.acknowledged(guest));
  leader.plugged = true;
  await boot(leader);
  await mount(leader);
  for (const reader of [leader, others[0]]) {
    for (const guest of guests) await writers.check(reader, guest, counts[guest.nr]);
  }
  say(`all acknowledged files are whole: ${counts.join(", ")} of the three guests`);
}

async function leaveClean(guests: readonly Guest[]): Promise<void> {
  await Promise.all(guests.map((guest) =>
    guest.sh(`umount /mnt
      while ls /run/scoutfs/mounts/*.json; do sleep 1; done
      if grep defect /run/scoutfs/mount.log; then exit 1; fi`)
  ));
  say(await guests[0].sh("scoutfs fsck -n /dev/vda /dev/vdb"));
}

function stepsOf(guests: readonly Guest[]): [string, () => Promise<void>][] {
  const steps: [string, () => Promise<void>][] = [["quick start", () => quickStart(guests)]];
  steps.push(["flock", () => fileLocks(guests)]);
  steps.push(["fencing a leader without power", () => loseLeader(guests, "off")]);
  steps.push(["fencing a leader without network", () => loseLeader(guests, "unplugged")]);
  for (const [a, b] of [[guests[1], guests[0]], [guests[0], guests[1]]]) {
    for (const name of CASES) {
      steps.push([`coherence, guest ${a.nr} to ${b.nr}: ${name}`, () => coherence(name, a, b)]);
    }
  }
  return steps.filter(([name]) =>
    Deno.args.length === 0 || Deno.args.some((w) => name.includes(w))
  );
}

async function main(dir: string): Promise<boolean> {
  await using rack = makeRack(dir);
  const { guests } = rack, steps = stepsOf(guests);
  assert.ok(steps.length > 0, "no step has such a word in its name");
  let failed = 0;
  try {
    await Promise.all(guests.map(boot));
    await guests[0].sh("scoutfs mkfs -A -Q 2 /dev/vda /dev/vdb");
    // Alone: under emulation its server can take longer to start than its claim of a slot lasts.
    await mount(guests[0]);
    await Promise.all(guests.slice(1).map(mount));
    for (const [name, step] of steps) {
      await step().then(() => say(`ok      ${name}`), (e) => {
        failed++;
        say(`FAILED  ${name}: ${e}`);
      });
    }
    await leaveClean(guests);
  } catch (e) {
    failed++;
    say(`FAILED  ${e}`);
  }
  if (failed > 0) await showLogs(guests);
  say(failed === 0 ? "all is well" : `${failed} failed`);
  return failed === 0;
}

ensurePackages(["qemu", "busybox", "cpio", "xz", "python"]);
const dir = Deno.makeTempDirSync({ prefix: "scoutfs-guests-" });
let well = false;
try {
  well = await main(dir);
} finally {
  Deno.removeSync(dir, { recursive: true });
}
Deno.exit(well ? 0 : 1);
