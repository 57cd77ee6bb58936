/**
 * `scoutfs fenced --check`: checks whether this member could fence the other mounted hosts, without
 * fencing any. A timer runs it daily, and `scoutfs status` shows the failures.
 *
 * Invariant: the fence command itself is never run, not even with a special argument, because a
 * command that does not know the argument would fence. The check runs a separate program,
 * `COMMAND.check`.
 */

import { accessSync, constants } from "node:fs";
import { ipv4Text } from "../../format/block.ts";
import { EIO } from "../../format/errno.ts";
import { ridText } from "../../format/mount_name.ts";
import { printable } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { exists, realPath } from "../../fs/sys/paths.ts";
import { failureText, type FenceCommand, FenceRunner } from "../../net/fencing/command.ts";
import { type FailedCheck, failedFenceChecks, recordFenceChecks } from "../mount/fence_checks.ts";
import { CONFIG_DIR } from "../setup/definitions.ts";
import { type Found, gather, localMounts, mountsOfHost } from "../status/gather.ts";
import { NO_METHOD } from "../status/fence_method.ts";
import { statusOf, unfenceableHosts } from "../status/verdict.ts";
import { printLine } from "../terminal/output.ts";
import { daemonPid, daemonRuns, NO_DAEMON } from "./daemon_process.ts";
import { asRunBy } from "./environment.ts";
import { hostTableOf, sharedSwitch } from "./host_table.ts";

export function whyNotRunnable(run: string): string | null {
  try {
    if (!run.includes("/")) return null;
    accessSync(run, constants.X_OK);
    return Deno.statSync(run).isFile ? null : `${run} is no file`;
  } catch {
    return `${run} is missing or not executable`;
  }
}

/** Returns why the command would fail to fence the host at `ip`, or null if no reason is found. */
export async function checkFencing(
  command: FenceCommand,
  rid: string,
  ip: string,
): Promise<string | null> {
  const check = checkOf(command.run), why = whyNotRunnable(command.run);
  if (why !== null || check === undefined) return why;
  let words = "";
  const status = await new FenceRunner(() => {})
    .run({ ...command, run: check }, rid, ip, () => true, { onWords: (latest) => words = latest });
  return status === 0 ? null : words || failureText(check, status, "");
}

/**
 * Like `checkFencing`, but also checks the address that the node connects from. For a member of an
 * older version or of the kernel module, that address can differ from its slot's, and is fenced
 * too.
 */
export async function checkNode(
  command: FenceCommand,
  rid: string,
  address: string,
  mounts: readonly { rid: bigint; addr: number }[],
): Promise<string | null> {
  const why = await checkFencing(command, rid, address),
    mount = mounts.find((m) => ridText(m.rid) === rid);
  const source = mount === undefined ? address : ipv4Text(mount.addr);
  if (why !== null || source === address) return why;
  const whyNotSource = await checkFencing(command, rid, source);
  return whyNotSource === null ? null : `it connects from ${source}: ${whyNotSource}`;
}

/**
 * Finds the check program of a fence command. A link to the fence command itself does not count.
 */
export const checkOf = (run: string): string | undefined =>
  [`${run}.check`, `${realPath(run)}.check`].find((path) =>
    exists(path) && realPath(path) !== realPath(run)
  );

export async function checkAll(
  mountpoint: string | undefined,
  daemonCommand: () => Promise<FenceCommand | null>,
): Promise<void> {
  const mounts = mountpoint === undefined ? mountsOfHost() : localMounts(mountpoint);
  if (mounts.length === 0) printLine("nothing is checked: no volume is mounted on this host");
  let failures = 0;
  for (const mount of mounts) {
    const own = mount.fencing?.command;
    const command = own
      ? asRunBy(mount.pid, own)
      : await daemonCommand().then((found) => found && asRunBy(daemonPid(), found), asFailure);
    const failed = await checkVolume(mount, command);
    recordFenceChecks(mount.fsid, failed);
    failures += failed.length;
  }
  if (failures > 0) throw new FsError(EIO, `hosts that could not be fenced from here: ${failures}`);
}

/** Turns an unreadable configuration into a failed check, so that `scoutfs status` shows it. */
const asFailure = (e: unknown) => e instanceof FsError ? e : Promise.reject(e);

async function checkVolume(
  mount: Found,
  command: FenceCommand | FsError | null,
): Promise<FailedCheck[]> {
  const say = (line: string) => printLine(printable(`${mount.mountpoint}: ${line}`));
  const facts = await gather(mount, () => {}), { members, clients } = statusOf(facts);
  const unfenceable = command === null ? unfenceableHosts(facts) : [];
  for (const address of unfenceable) say(`fencing ${address} would fail: ${NO_METHOD}`);
  if (unfenceable.length > 0) return unfenceable.map((address) => ({ address, why: NO_METHOD }));
  const others = [...members, ...clients].filter(({ rid, state }) =>
    rid !== mount.rid && state === "mounted"
  );
  // A member that is not mounted at present keeps the failure from its last check.
  const isAt = (host: string) => ({ address }: { address: string }) =>
    address.split(":")[0] === host;
  const failed = failedFenceChecks(mount.fsid).filter(({ address }) =>
    command !== null && members.some(isAt(address)) && !others.some(isAt(address))
  );
  for (const { address, why } of failed) {
    say(`${address} is away, and has failed its last check: ${why}`);
  }
  if (command instanceof FsError && others.length === 0) throw command;
  if (command === null || others.length === 0 || !members.some(({ rid }) => rid === mount.rid)) {
    say("nothing is checked: that takes a member with a fence command, and another mounted host");
    return failed;
  }
  const passed = "run" in command && checkOf(command.run) === undefined
    ? `is not checked: there is no ${command.run}.check`
    : "passes the check";
  const lacksDaemon = !mount.fencing?.command && !mount.fencing?.disks && !daemonRuns();
  const dir = Deno.env.get("SCOUTFS_FENCE_DIR") || CONFIG_DIR;
  const slotAddresses = facts.census.slots.map(({ addr }) => ipv4Text(addr.addr));
  for (const node of others) {
    const [address] = node.address.split(":"),
      why = command instanceof FsError
        ? command.message
        : lacksDaemon
        ? NO_DAEMON
        : await checkNode(command, node.rid!, address, facts.census.mounts) ??
          sharedSwitch(hostTableOf(command.run, dir), slotAddresses, address);
    say(`fencing ${address} ${why === null ? passed : `would fail: ${why}`}`);
    if (why !== null) failed.push({ address, why });
  }
  return failed;
}
