/** The status of stage requests as text and as JSON. */

import type { RequestStatus } from "../../archive/service/requests/api.ts";
import { jsonText } from "../../format/text.ts";
import { formatSize } from "../terminal/sizes.ts";
import { accountName } from "./accounts.ts";
import { amountText, durationText, timeText } from "./progress.ts";
import type { Report } from "./report.ts";

export const requestJson = (status: RequestStatus): object => ({
  ...status,
  failures: status.failures.map((one) => ({ ...one, ...jsonText("path", one.path) })),
});

export function requestLines(status: RequestStatus): string[] {
  const { id, state, asked, online, failed, failures, obstacle, msLeft, heldUntil } = status;
  const rows = {
    asked: `${amountText(asked)} at ${timeText(status.createdAt)}`,
    online: amountText(online),
    waiting: obstacle,
    left: msLeft === null ? null : `about ${durationText(msLeft)}`,
    held: heldUntil === null
      ? `until ${durationText(status.keepMs)} after the last has come`
      : `until ${timeText(heldUntil)}`,
    failed: failed.files === 0 ? null : amountText(failed),
  };
  const more = failed.files - failures.length;
  return [
    `request ${id}: ${state}`,
    ...Object.entries(rows).flatMap(([name, text]) => text ? `  ${name.padEnd(9)}${text}` : []),
    ...failures.map(({ path, reason }) => `    ${path}: ${reason}`),
    ...more > 0 ? [`    and ${more} more: see \`scoutfs archive requests --long ${id}\``] : [],
  ];
}

function outlookOf({ state, msLeft, heldUntil }: RequestStatus): string {
  if (state === "done") return `held until ${timeText(heldUntil)}`;
  return msLeft === null ? "" : `about ${durationText(msLeft)} left`;
}

export function requestTable(report: Report, all: readonly RequestStatus[]): void {
  const row = (id: string, user: string, state: string, outlook: string, ...numbers: unknown[]) =>
    [
      id.padEnd(16),
      user.padEnd(8),
      state.padEnd(9),
      ...numbers.map((n) => `${n}`.padStart(10)),
      outlook,
    ]
      .join("  ").trimEnd();
  if (all.length === 0) return report.result(null, "no requests");
  report.result(null, row("ID", "USER", "STATE", "", "FILES", "ONLINE", "FAILED", "BYTES"));
  for (const status of all) {
    const { id, uid, state, asked, online, failed } = status;
    const numbers = [asked.files, online.files, failed.files, formatSize(asked.bytes)];
    const line = row(id, accountName("user", uid), state, outlookOf(status), ...numbers);
    report.result(requestJson(status), line);
  }
}
