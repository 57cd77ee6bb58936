/** The host's log, for a daemon without standard error. Where there is none, lines go nowhere. */

import { cString } from "../../fs/sys/libc.ts";
import { priorityOf } from "../terminal/journal.ts";
import { logText } from "./log.ts";

const { symbols: { openlog, syslog } } = Deno.dlopen("libc.so.6", {
  openlog: { parameters: ["buffer", "i32", "i32"], result: "void" },
  syslog: { parameters: ["i32", "buffer", "buffer"], result: "void" },
});

const LOG_PID = 1, LOG_DAEMON = 3 << 3;
/** The C library keeps its address. */
const IDENTIFIER = cString("scoutfs");

export function toSyslog(line: string): void {
  openlog(IDENTIFIER, LOG_PID, LOG_DAEMON);
  syslog(priorityOf(line), cString("%s"), cString(logText(line)));
}
