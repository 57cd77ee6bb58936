/** `scoutfs status [MOUNTPOINT]`: the clusters of this host's mounts, and whether all is well. */

import { resolve } from "node:path";
import { jsonText, printable } from "../format/text.ts";
import { FsError } from "../fs/io/errors.ts";
import { fingerprintOf } from "../net/keys/keyring.ts";
import { definedVolumes } from "./setup/definitions.ts";
import { answerParent, isChild, statusByChild } from "./status/child.ts";
import { damageRows } from "./status/damage.ts";
import { waysOf } from "./status/fence_method.ts";
import { type Found, localMounts } from "./status/gather.ts";
import { missingVolumes, whyNotMounted } from "./status/not_mounted.ts";
import { type BlindStatus, HEALTHS, type Status } from "./status/verdict.ts";
import type { CommandSpec } from "./terminal/command.ts";
import { printLine } from "./terminal/output.ts";

const UNKNOWN = 3;

export const command: CommandSpec = {
  statuses: { usage: 64, failure: UNKNOWN },
  setup(c) {
    c.argument("[mountpoint]", "one mount, also one that waits (default: all of this host)")
      .option("--json", "print one JSON object for each mount")
      .addHelpText(
        "after",
        "\nExit status: 0 all is well, 1 warning, 2 critical: the volume is damaged or this host\n" +
          `cannot use it, ${UNKNOWN} the status is unknown.`,
      )
      .action(async (mountpoint, options) => {
        if (isChild()) return await answerParent();
        const all: (Status | BlindStatus)[] = [], failures: FsError[] = [];
        for (const mount of mountsToShow(mountpoint)) {
          try {
            all.push(await statusByChild(mount));
          } catch (e) {
            if (!(e instanceof FsError)) throw e;
            failures.push(new FsError(e.errno, `${mount.mountpoint}: ${e.message}`));
          }
        }
        if (mountpoint === undefined) failures.push(...missingVolumes());
        const json = (s: Status | BlindStatus) =>
          JSON.stringify({ ...s, ...jsonText("mountpoint", s.mountpoint) });
        for (const line of options.json ? all.map(json) : all.flatMap(linesOf)) printLine(line);
        const worst = Math.max(0, ...all.map(({ health }) => HEALTHS.indexOf(health)));
        const isAllKnown = failures.length === 0;
        if (!options.json && (isAllKnown || worst > 0)) printLine(lastLine(all, worst));
        if (!isAllKnown) throw failures[0];
        Deno.exitCode = worst;
      });
  },
};

/** Throws ENOENT if there is no mount, with what is known of why a configured volume is missing. */
function mountsToShow(mountpoint: string | undefined): Found[] {
  try {
    return localMounts(mountpoint);
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
    const reasons = definedVolumes()
      .filter((volume) =>
        mountpoint === undefined || resolve(mountpoint) === resolve(volume.mountpoint)
      )
      .flatMap((volume) => whyNotMounted(volume).map((why) => `${volume.mountpoint}: ${why}`));
    throw new FsError(e.errno, [e.message, ...reasons].join("; "));
  }
}

function methodText({ fence_method: method, members, clients, rid }: Status): string {
  if (clients.some((client) => client.rid === rid)) return "by the leader";
  if (method === null) return "by a method that this mount's version does not show";
  const ways = waysOf(method);
  if (ways.length > 0) return `by ${ways.join(", or by ")}`;
  const hosts = [...members, ...clients].map(({ address }) => address.split(":")[0]);
  return new Set(hosts.filter((host) => !host.startsWith("127."))).size > 1
    ? "not set up"
    : "not needed on one host";
}

function linesOf(status: Status | BlindStatus): string[] {
  const heading = `${printable(status.mountpoint)}  fsid ${status.fsid}`;
  if (status.quorum === null) return [heading];
  const { leader, quorum, fencing, merge } = status;
  const hasKeys = status.keys.some((key) => key !== fingerprintOf(null));
  const nodes = [...status.members, ...status.clients].map((
    { role, slot, address, rid, state, key },
  ) => [
    role,
    `${slot ?? "-"}`,
    address,
    rid ?? "-",
    rid === status.rid ? `${state} (this mount)` : state,
    ...hasKeys ? [key ?? "-"] : [],
  ]);
  const requests = fencing.map(({ rid, address, state }) => `${rid} at ${address}: ${state}`);
  const unasked = leader?.answers === false
    ? "only the leader's host shows whether a node is being fenced"
    : "no node is being fenced";
  const facts = [
    ["leader:", leader ? `${leader.address}, slot ${leader.slot}, term ${leader.term}` : "none"],
    [
      "quorum:",
      `${quorum.mounted} of ${quorum.slots} members, ${quorum.needed} needed` +
      (quorum.open_slots > 0 ? `; open slots: ${quorum.open_slots}` : ""),
    ],
    ["fencing:", `${methodText(status)}; ${requests.join("; ") || unasked}`],
    [
      "merging:",
      `${merge.running ? "running" : "idle"}; log trees that wait: ${merge.finalized_log_trees}`,
    ],
    ...unwatchedRows(status),
    ...hasKeys
      ? [[
        "keys:",
        `this mount sends with ${status.keys[0]}, and accepts ${status.keys.join(", ")}`,
      ]]
      : [],
    ...status.damage === null ? [] : damageRows(status.damage),
  ];
  return [
    heading,
    ...columns([["ROLE", "SLOT", "ADDRESS", "RID", "STATE", ...hasKeys ? ["KEY"] : []], ...nodes]),
    ...columns(facts),
  ];
}

function unwatchedRows({ unwatched, health }: Status): string[][] {
  if (unwatched === 0 || (unwatched === null && health !== "ok")) return [];
  const who = unwatched === null
    ? "any node hangs: the leader cannot be asked from here, or is"
    : `${unwatched} of the nodes hang: they are`;
  return [["unknown:", `whether ${who} of the kernel module or an older version`]];
}

function columns(rows: readonly string[][]): string[] {
  const widths = rows[0].map((_, i) => Math.max(...rows.map((row) => row[i].length)));
  return rows.map((row) =>
    `  ${row.map((cell, i) => cell.padEnd(widths[i])).join("  ")}`.trimEnd()
  );
}

function lastLine(all: readonly (Status | BlindStatus)[], worst: number): string {
  if (worst === 0) {
    const isSure = all.every(({ leader }) => leader?.answers);
    return `ok: all is well${isSure ? "" : ", as far as this host can see"}`;
  }
  const problems = all.flatMap(({ mountpoint, problems }) =>
    problems.map((problem) => all.length > 1 ? `${printable(mountpoint)}: ${problem}` : problem)
  );
  return `${HEALTHS[worst]}: ${problems.join("; ")}`;
}
