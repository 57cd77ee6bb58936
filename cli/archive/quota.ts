/** `scoutfs archive quota` and `quota set`. */

import { parseBytes } from "../../archive/base/policy/units.ts";
import type { ShownQuota } from "../../archive/service/query/question.ts";
import type { QuotaAccount, QuotaLimits } from "../../archive/stored/state/quotas.ts";
import { printable } from "../../format/text.ts";
import { UsageError } from "../terminal/command.ts";
import { formatSize } from "../terminal/sizes.ts";
import { accountId, accountName, projectId } from "./accounts.ts";
import { ask } from "../../archive/host/client/ask.ts";
import { counted } from "./progress.ts";
import type { Report } from "./report.ts";
import { localTime } from "./times.ts";

export type QuotaOptions = Partial<Record<QuotaAccount["kind"] | keyof QuotaLimits, string>>;

const row = (account: string, cells: readonly string[], state = ""): string =>
  `${account.padEnd(24)}${cells.map((cell) => cell.padStart(12)).join("")}  ${state}`.trimEnd();

const HEADING = row("ACCOUNT", ["BYTES", "LIMIT", "FILES", "LIMIT"]);
const REFUSED = { bytes: "writing", files: "creating" };

/**
 * Returns a note that shows the account's allocated space, or "" if the files' sizes explain the
 * quota's state. The note appears if the sizes are below the limit, and the allocated space has
 * either reached the limit or far exceeds the sizes.
 */
function allocatedText({ limits, used, allocatedBytes = 0, reached }: ShownQuota): string {
  if (used === null || limits.bytes === null || used.bytes >= limits.bytes) return "";
  const matters = reached.includes("bytes") || allocatedBytes - used.bytes > limits.bytes / 10;
  return matters ? `${formatSize(allocatedBytes)} allocated` : "";
}

function print(report: Report, quota: ShownQuota): void {
  const { kind, id, limits, used, reached } = quota;
  const name = kind === "project" ? id : accountName(kind, Number(id));
  const size = (bytes?: number | null) => typeof bytes === "number" ? formatSize(bytes) : "-";
  const cells = [
    size(used?.bytes),
    size(limits.bytes),
    `${used?.files ?? "-"}`,
    `${limits.files ?? "-"}`,
  ];
  const refused = reached.map((measure) => REFUSED[measure]).join(" and ");
  const notes = [refused && `full: no ${refused}`, allocatedText(quota)].filter(Boolean);
  report.result({ ...quota, name }, row(`${kind} ${name}`, cells, notes.join("; ")));
}

export function showQuotas(report: Report, path: string | undefined): Promise<void> {
  let count = 0;
  return ask(report, path, { kind: "quota" }, () => (reply) => {
    if ("quota" in reply) {
      if (count++ === 0) report.result(null, HEADING);
      print(report, reply.quota);
    } else if ("asOf" in reply) {
      const line = count === 0 ? "no quotas" : `as of ${localTime(reply.asOf)}`;
      report.result({ kind: "summary", asOf: reply.asOf }, line);
    }
  });
}

/** Parses a number of files. Unlike for sizes, the units are powers of 1000: 1M is a million. */
function parseCount(text: string): number | null {
  const [, number, unit] =
    /^(\d+(?:\.\d+)?)\s*([kmg]?)$/i.exec(text.trim().replace(/[,_](?=\d{3})/g, "")) ?? [];
  return number === undefined
    ? null
    : Math.round(+number * 1000 ** " kmg".indexOf(unit.toLowerCase() || " "));
}

function limitsOf(options: QuotaOptions): Partial<QuotaLimits> {
  const readers = [["bytes", parseBytes, "10T"], ["files", parseCount, "1M"]] as const;
  const limits = readers.flatMap(([measure, read, example]): [string, number | null][] => {
    const text = options[measure];
    if (text === undefined) return [];
    if (/^(none|unlimited)$/i.test(text)) return [[measure, null]];
    const limit = read(text);
    if (limit !== null && Number.isSafeInteger(limit)) return [[measure, limit]];
    throw new UsageError(
      `--${measure}: '${printable(text)}' is not a limit such as ${example} or none`,
    );
  });
  if (limits.length === 0) throw new UsageError("give --bytes, --files or both");
  return Object.fromEntries(limits);
}

function accountOf({ user, group, project }: QuotaOptions): QuotaAccount {
  if ([user, group, project].filter((text) => text !== undefined).length !== 1) {
    throw new UsageError("give one of --user, --group and --project");
  }
  if (user !== undefined) return { kind: "user", id: `${accountId("user", user)}` };
  if (group !== undefined) return { kind: "group", id: `${accountId("group", group)}` };
  return { kind: "project", id: projectId(project!) };
}

export async function setQuota(report: Report, options: QuotaOptions): Promise<void> {
  const account = accountOf(options), limits = limitsOf(options);
  const [{ envOf }, { openArchive }, { setLimits }, { enforceQuotas }] = await Promise.all([
    import("../../archive/host/env.ts"),
    import("../../archive/stored/state/home.ts"),
    import("../../archive/stored/state/quotas.ts"),
    import("../../archive/transfer/space/quota_rules.ts"),
  ]);
  await using env = await envOf(report);
  const archive = await openArchive(env);
  await setLimits(archive, account, limits);
  if (account.kind === "project" && Object.values(limits).some((limit) => limit !== null)) {
    const { joinProject } = await import("../../archive/transfer/space/project_trees.ts");
    const { joined, retained } = await joinProject(archive, account.id);
    const files = (count: number) => `${counted(count, "file")} in the project's directories`;
    if (joined > 0) report.note(`${files(joined)} had no project, and got this one`);
    if (retained > 0) report.problem(`${files(retained)} cannot be counted, because of retention`);
  }
  const state = (await enforceQuotas(archive))
    .find(({ kind, id }) => kind === account.kind && id === account.id);
  if (state === undefined) {
    return report.result(account, `${account.kind} ${account.id} has no quota`);
  }
  report.result(null, HEADING);
  print(report, state);
}
