/** `scoutfs archive status` for ordinary users. */

import { Slots } from "../../archive/base/slots.ts";
import { jsonText } from "../../format/text.ts";
import type { LiveFile } from "../../fs/live/file.ts";
import { MOST_INODES } from "../../archive/query/question.ts";
import { askSafety } from "./ask.ts";
import { fileLines, type OwnStatus, safetyRows } from "./file_lines.ts";
import { stampOfOpen } from "./open_stamp.ts";
import type { Report } from "./report.ts";
import { type Info, visitAll, type Walk } from "./user_walk.ts";

async function statusOf(file: LiveFile, info: Info): Promise<OwnStatus> {
  const { ino, size, onlineBlocks, offlineBlocks } = info;
  const pieces = (await stampOfOpen(file))?.pieces ?? [];
  const data = offlineBlocks === 0 ? "online" : onlineBlocks === 0 ? "offline" : "partly offline";
  const sha256 = pieces[0]?.length === size ? pieces[0].sha256 : null;
  return { ino, path: file.path, size, data, sha256, pieces };
}

/** Only the agent knows the rules and the copies. Returns why it has not answered, or null. */
async function printJudged(report: Report, files: readonly OwnStatus[]): Promise<string | null> {
  const { judged, failure } = await askSafety(report, files[0].path, files.map(({ ino }) => ino));
  for (const own of files) {
    const known = judged.get(own.ino), json = { ...own, ...jsonText("path", own.path) };
    const rows = known ? safetyRows(known) : { safety: "not known" };
    report.result(
      { ...json, safety: "unknown", ...known },
      ...fileLines({ ...own, ...known }, rows),
    );
  }
  return failure?.message ?? null;
}

export async function status(report: Report, paths: readonly string[]): Promise<void> {
  const waiting: OwnStatus[] = [], reasons = new Set<string | null>();
  let device = 0;
  const flush = async () => {
    if (waiting.length > 0) reasons.add(await printJudged(report, waiting.splice(0)));
  };
  const use: Walk["use"] = async (file, info) => {
    // Each volume has its own agent, and its own inode numbers.
    if (waiting.length === MOST_INODES || device !== info.device) await flush();
    device = info.device;
    waiting.push(await statusOf(file, info));
  };
  await visitAll({ report, recursive: true, slots: new Slots(1), use }, paths);
  await flush();
  for (const reason of reasons) if (reason !== null) report.note(`copies are not known: ${reason}`);
}
