/**
 * `scoutfs fenced --test HOST`: fences a healthy host's mount in the way that this host would as
 * the leader. A fence command's success is not enough. The test passes only if the cluster has also
 * lost that mount, has recovered without it, and has lost no other mount.
 */

import { lookup } from "node:dns/promises";
import { EBUSY, EINVAL, EIO, ENOENT, ETIMEDOUT } from "../../format/errno.ts";
import { printable } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { openDevice } from "../../fs/sys/device.ts";
import { pause } from "../../fs/sys/pause.ts";
import { type FenceCommand, FenceRunner } from "../../net/fencing/command.ts";
import { preempt } from "../../net/fencing/reservations.ts";
import { sharedDisk } from "../mount/registration.ts";
import { gather, localMounts } from "../status/gather.ts";
import { type Node, type Status, statusOf } from "../status/verdict.ts";
import { UsageError } from "../terminal/command.ts";
import { printLine } from "../terminal/output.ts";
import { daemonPid } from "./daemon_process.ts";
import { asRunBy } from "./environment.ts";

const LOOK_MS = 250;

export interface Rehearsal {
  readonly host: string;
  readonly mountpoint: string | undefined;
  /** How long the cluster may take to recover. */
  readonly waitSeconds: number;
  /** Reads the fence command from the daemon's configuration. */
  readonly daemonCommand: () => Promise<FenceCommand>;
  /** Whether to use the daemon's command even if the mount's options name another way to fence. */
  readonly isDaemonMeant: boolean;
}

type Mount = ReturnType<typeof localMounts>[number];

interface Victim {
  readonly rid: string;
  readonly ip: string;
}

interface Means {
  readonly name: string;
  /** Fences the victim, and returns a description of the evidence. Throws FsError on failure. */
  readonly fence: (victim: Victim) => Promise<string>;
}

export async function rehearse(rehearsal: Rehearsal): Promise<void> {
  const mounts = localMounts(rehearsal.mountpoint).filter(({ phase }) => phase === "mounted");
  if (mounts.length === 0) throw new FsError(EBUSY, "this host has not joined the cluster");
  if (mounts.length > 1) throw new UsageError("this host has several mounts: name one");
  const [mount] = mounts, status = async () => statusOf(await gather(mount, () => {}));
  const ip = await addressOf(rehearsal.host), before = await status();
  const victim = victimAt(ip, before);
  const means = await meansOf(mount, rehearsal);
  const plan = `mount ${victim.rid} at ${victim.ip} by ${printable(means.name)}`;
  const isAsked = Deno.stdin.isTerminal() && Deno.stdout.isTerminal();
  if (isAsked && !confirm(`Fence ${plan}? It loses what it has not committed.`)) {
    throw new FsError(EINVAL, "nothing was fenced");
  }
  const began = performance.now();
  const seconds = () => `${((performance.now() - began) / 1000).toFixed(1)} s`;
  printLine(`fencing ${plan}`);
  const proof = await means.fence(victim);
  printLine(`after ${seconds()}: ${proof}`);
  await untilRecovered(victim, before, status, rehearsal.waitSeconds);
  printLine(`after ${seconds()}: the cluster has recovered without it`);
  printLine(`ok: fencing works; mount the volume on ${victim.ip} again, unless it does so itself`);
}

export async function addressOf(host: string): Promise<string> {
  const unknown = new FsError(ENOENT, `${printable(host)}: no IPv4 address is known for this name`);
  if (host === "") throw unknown;
  return (await lookup(host, { family: 4 }).catch(() => Promise.reject(unknown))).address;
}

const nodesOf = ({ members, clients }: Status): Node[] => [...members, ...clients];

/** Returns the mount at `ip`. Throws FsError unless the cluster can safely lose that mount. */
export function victimAt(ip: string, status: Status): Victim {
  const there = nodesOf(status).filter((n) => n.rid !== null && n.address.split(":")[0] === ip);
  if (there.length === 0) {
    throw new FsError(ENOENT, `${ip}: has not mounted this volume; see scoutfs status`);
  }
  if (there.some(({ rid }) => rid === status.rid)) {
    throw new FsError(EINVAL, `${ip}: is this host; run the test on another one`);
  }
  if (status.health === "critical" || there.length > 1 || there[0].state !== "mounted") {
    const why = there.length > 1 ? `${ip} has several mounts` : status.problems[0];
    throw new FsError(EBUSY, `nothing was fenced, since ${why}`);
  }
  const [{ rid, slot }] = there, { mounted, needed } = status.quorum;
  if (slot !== null && mounted <= needed) {
    throw new FsError(
      EBUSY,
      `${ip}: without this member ${mounted - 1} would be left, and an election takes ${needed}`,
    );
  }
  return { rid: rid!, ip };
}

async function meansOf(mount: Mount, rehearsal: Rehearsal): Promise<Means> {
  const { fencing } = mount;
  if (fencing !== undefined && !rehearsal.isDaemonMeant) {
    if (fencing.disks !== null) return byReservation(fencing.disks, mount.rid);
    if (fencing.command !== null) return byCommand(asRunBy(mount.pid, fencing.command));
  }
  return byCommand(asRunBy(daemonPid(), await rehearsal.daemonCommand()));
}

const byReservation = (paths: readonly string[], own: string): Means => ({
  name: "fence=scsi",
  async fence({ rid }) {
    const disks = paths.map((path) => {
      const device = openDevice(path, { write: false });
      try {
        return sharedDisk(device);
      } finally {
        device.close();
      }
    });
    await preempt(disks, BigInt(`0x${own}`), BigInt(`0x${rid}`));
    return "both disks are reserved, and neither has its key";
  },
});

const byCommand = (command: FenceCommand): Means => ({
  name: [command.run, ...command.args].join(" "),
  async fence({ rid, ip }) {
    if (command.env === undefined) {
      printLine("warning: the command gets this shell's environment, which the leader may lack");
    }
    const runner = new FenceRunner((line) => printLine(printable(line)));
    const status = await runner.run(command, rid, ip, () => true);
    if (status === 0) return "the command reports it as fenced";
    throw new FsError(EIO, `fence command ${printable(command.run)} failed with status ${status}`);
  },
});

const stateIn = (status: Status, rid: string | null): Node["state"] | undefined =>
  nodesOf(status).find((node) => node.rid === rid)?.state;

/**
 * Returns whether the cluster has recovered without the victim. Throws FsError if another mount has
 * gone too. That happens if two hosts' controllers are swapped: the test switches off the wrong
 * host, and the leader then switches off the victim when it tries to fence that host.
 */
export function hasRecovered(victim: Victim, before: Status, now: Status): boolean {
  if (stateIn(now, victim.rid) !== undefined) return false;
  const others = nodesOf(before).filter(({ rid, state }) =>
    rid !== victim.rid && state === "mounted"
  );
  const lost = others.find(({ rid }) => stateIn(now, rid) === undefined);
  if (lost !== undefined) {
    throw new FsError(
      EIO,
      `the mount at ${lost.address} has ended too: unless somebody unmounted it, fencing ` +
        `${victim.ip} hits the wrong host; check each host's controller or outlet, and test again`,
    );
  }
  return now.health !== "critical" && others.every(({ rid }) => stateIn(now, rid) === "mounted");
}

async function untilRecovered(
  victim: Victim,
  before: Status,
  status: () => Promise<Status>,
  seconds: number,
): Promise<void> {
  for (const end = performance.now() + seconds * 1000;; await pause(LOOK_MS)) {
    const now = await status();
    if (hasRecovered(victim, before, now)) return;
    if (performance.now() < end) continue;
    if (stateIn(now, victim.rid) === "mounted" && now.health !== "critical") {
      throw new FsError(
        EIO,
        `the mount at ${victim.ip} was reported as fenced, but after ${seconds} s the cluster has not ` +
          "missed it: do not rely on this fencing",
      );
    }
    const why = now.problems.join("; ");
    throw new FsError(ETIMEDOUT, `the cluster has not recovered within ${seconds} s: ${why}`);
  }
}
