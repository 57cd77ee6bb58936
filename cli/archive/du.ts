/** `scoutfs archive du`: a table of files and bytes. */

import { type Grouping, UNLINKED, type Usage } from "../../archive/service/query/question.ts";
import { jsonText } from "../../format/text.ts";
import { formatSize } from "../terminal/sizes.ts";
import { accountName } from "./accounts.ts";
import { ask } from "../../archive/host/client/ask.ts";
import type { Report } from "./report.ts";
import { localTime } from "./times.ts";

const WIDTH = 12;

const row = (cells: readonly string[], name: string): string =>
  `${cells.map((cell) => cell.padStart(WIDTH)).join("")}  ${name}`;

const HEADINGS = ["FILES", "BYTES", "ONLINE", "OFFLINE", "NO COPY", "ALLOCATED"];

function line(usage: Usage, name: string): string {
  const { files, bytes, offlineBytes, uncopiedBytes, allocatedBytes } = usage;
  const sizes = [bytes, bytes - offlineBytes, offlineBytes, uncopiedBytes, allocatedBytes];
  return row([`${files}`, ...sizes.map((size) => formatSize(size))], name);
}

const jsonOf = (usage: Usage) => ({ ...usage, onlineBytes: usage.bytes - usage.offlineBytes });

/** Returns the name of a row, and its fields in JSON. */
function nameOf(by: Grouping, key: string, shown: string): [string, object] {
  if (by === "user" || by === "group") {
    const name = accountName(by, Number(key));
    return [name, { [by]: name, [by === "user" ? "uid" : "gid"]: Number(key) }];
  }
  if (by !== "dir") return [key, { [by]: key }];
  if (key === UNLINKED) {
    return ["(open files without a name)", { ...jsonText("path", shown), unlinked: true }];
  }
  const path = `${shown.replace(/\/$/, "")}/${key}`;
  return [key === "." ? `(files in ${shown} itself)` : path, jsonText("path", path)];
}

export async function du(report: Report, path: string | undefined, by: Grouping): Promise<void> {
  let heading = [row(HEADINGS, by.toUpperCase())];
  let summary = {};
  const print = (json: object | null, text: string) => {
    report.result(json, ...heading, text);
    heading = [];
  };
  await ask(report, path, { kind: "du", by }, (shown) => (reply) => {
    if ("key" in reply) {
      const [name, fields] = nameOf(by, reply.key, shown);
      print({ ...fields, ...jsonOf(reply.usage) }, line(reply.usage, name));
    } else if ("total" in reply) {
      const { total, unreadable } = reply;
      summary = { ...jsonOf(total), unreadable };
      print(null, line(total, "total"));
      if (unreadable > 0) report.note(`left out: directories that you may not read: ${unreadable}`);
    } else if ("asOf" in reply) {
      print({ kind: "summary", ...summary, asOf: reply.asOf }, `as of ${localTime(reply.asOf)}`);
    }
  });
}
