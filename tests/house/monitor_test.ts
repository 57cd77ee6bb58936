/** Nothing in the archive decides by alerts, messages or metrics: they are only written, and shown. */

import assert from "node:assert/strict";
import { filesBelow, root } from "./imports.ts";

/** The files that may read the monitor, and where they show what they read. */
const SHOWING = {
  "archive/agent/reporter.ts": "top",
  "archive/host/daemons/metrics.ts": "the metrics",
  "archive/transfer/nodes/failure_log.ts": "log",
  "archive/transfer/nodes/member.ts": "status",
};

/** The files that may look into a message, and why. */
const READING_TEXT = {
  "archive/base/database.ts": "SQLite's errors have only a text, and get their type here",
  "archive/base/monitor.ts": "it shows the same words once",
  "archive/stored/targets/disk_file.ts": "the runtime gives some errnos only in its text",
  "archive/stored/targets/s3/advice.ts": "it chooses advice for a server's words",
  "archive/stored/targets/s3/transport.ts": "the runtime's network errors have only a text",
  "archive/stored/targets/tape/command.ts": "it names a cartridge once in a line",
  "archive/stored/targets/tape/records.ts": "it chooses advice for SQLite's words",
  "archive/stored/targets/tape/tries.ts": "it names a cartridge once in a line",
};

const WRITING_METHODS =
  "log|logFailure|raise|show|clear|drop|dropAll|begin|beginStep|expect|forgo|leaveOut|takeIn";
/** A call of one of those, or a statement that sets or adds to a field. */
const WRITE = new RegExp(
  String.raw`monitor\.(${WRITING_METHODS})\b|(^\s*|\) )[\w.#]*monitor(\.\w+)+(\+\+;| \+?= )`,
  "gm",
);
const READ = /monitor\s*[?!]?(\.\w|\[)|monitor: \{|= [\w.#]*monitor\s*[;,]/;
const TEXT_TEST =
  /\b(message|reason|subject)[!?]?(\.(includes|startsWith|endsWith|match|search|indexOf)\(| [!=]== ["`])|\.(test|exec)\([\w.]*\b(message|reason)\)/;

const codeOf = (text: string) =>
  text.replace(/^import [^;]*;|^\s*\/\*\*[^]*?\*\/|^\s*\/\/.*/gm, "");
const readsMonitor = (text: string) => READ.test(codeOf(text).replace(WRITE, ""));
const readsText = (text: string) => TEXT_TEST.test(codeOf(text));
const filesThat = (does: (text: string) => boolean) =>
  filesBelow("archive", ".ts").filter((file) => does(Deno.readTextFileSync(root + file)));

Deno.test("only the files that show the monitor read it", () => {
  assert.deepEqual(filesThat(readsMonitor), Object.keys(SHOWING));
});

Deno.test("messages are looked into only to word them, or where another program gives no type", () => {
  assert.deepEqual(filesThat(readsText), Object.keys(READING_TEXT));
});

Deno.test("both rules can fail", () => {
  const reads = [
    'if (agent.monitor.alerts.has("space")) free();',
    "const total = monitor.done.copied.bytes += bytes;",
    "const { done } = agent.monitor;",
    "const { monitor: { alerts } } = agent;",
    "monitor.log(`${monitor.stampedBytes}`);",
  ];
  for (const line of reads) assert.ok(readsMonitor(line), line);
  assert.ok(!readsMonitor("if (ok) agent.monitor.done.copied.files++;\nmonitor.clear(name);"));
  for (const line of ["subject.startsWith(name)", "/full/.test(e.message)", 'reason === "x"']) {
    assert.ok(readsText(line), line);
  }
});
