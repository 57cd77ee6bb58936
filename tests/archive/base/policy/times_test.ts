/** Times as `restore --at` reads them and as commands print them, held against date(1). */

import assert from "node:assert/strict";
import { parseEnd, parseTime, timeText } from "../../../../archive/base/policy/times.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { localOffset } from "../../../../fs/sys/time_zone.ts";

const NOW = Date.UTC(2026, 11, 1), CET = "CET-1CEST,M3.5.0,M10.5.0/3";

function read(tz: string, text: string, now = NOW): number {
  Deno.env.set("TZ", tz);
  return parseTime(text, now, localOffset);
}

function date(tz: string, ...args: string[]): string {
  const { stdout } = new Deno.Command("date", { args, env: { TZ: tz } }).outputSync();
  return new TextDecoder().decode(stdout).trim();
}

Deno.test("times as people write them", () => {
  const then = Date.UTC(2026, 2, 1, 9);
  const all = (texts: string, time: number) =>
    texts.split("|").forEach((text) => assert.equal(read(CET, text, then + DAY_MS), time, text));
  all("2026-03-01T09:00:00.000Z|2026-03-01 9:00 UTC|2026-03-01 10:00:00 +0100", then);
  all(`yesterday|1d|24 hours ago|@${then / 1000}|${then / 1000}|yesterday 10:00`, then);
  all("2026-03-01|2026-03-01 00:00", Date.UTC(2026, 1, 28, 23));
  all("today|0:00", Date.UTC(2026, 2, 1, 23));
  for (const text of ["", "soon", "2026-02-30", "25:00", "03/01/2026", "5"]) {
    assert.throws(() => read(CET, text), /is not a time such as/, text);
  }
});

Deno.test("every form of TZ is read as date reads it, and printed times are read back", () => {
  const zones = ["UTC", "", "JST-9", CET, "<+0545>-5:45", "NST3:30NDT,M3.2.0,M11.1.0"];
  for (const tz of [...zones, "Europe/Berlin", ":America/New_York", "No/Such"]) {
    for (const text of ["2026-01-15 12:00:01", "2026-07-15 00:30:00"]) {
      const time = read(tz, text);
      assert.equal(time / 1000, +date(tz, "-d", text, "+%s"), `${tz} ${text}`);
      const printed = timeText(time + 7, localOffset);
      const expected = date(tz, "-d", `@${time / 1000}`, "+%FT%T.007%:z");
      assert.equal(printed, expected.replace("+00:00", "Z"));
      assert.equal(read("XYZ+11", printed), time + 7);
    }
  }
});

Deno.test("a time that is ambiguous, skipped or in the future is refused", () => {
  const twice = /ambiguous: write 2026-10-25T02:30:00.000\+02:00 or 2026-10-25T02:30:00.000\+01:00/;
  assert.throws(() => read(CET, "2026-10-25 02:30"), twice);
  assert.equal(read(CET, "2026-10-25 02:30 +01:00"), Date.UTC(2026, 9, 25, 1, 30));
  assert.throws(() => read(CET, "2026-03-29 02:30"), /does not exist/);
  assert.throws(() => read("UTC", "2026030114"), /ambiguous: write 2034.* or 2026-03-01T14/);
  assert.throws(() => read("UTC", "2026030114", Date.UTC(2040, 0)), /ambiguous/);
  for (const text of ["2027-01-01", "14:00", `@${NOW / 1000 + 1}`]) {
    assert.throws(() => read("UTC", text), /is in the future/, text);
  }
});

Deno.test("times to come, as people write them", () => {
  const end = (text: string) => parseEnd(text, NOW, () => 0) - NOW;
  for (const text of ["1d", "+24h", "in 1 day", "tomorrow", "tomorrow 0:00", "2026-12-02"]) {
    assert.equal(end(text), DAY_MS, text);
  }
  for (const text of ["0", "now", "2h ago", "-1d", "2026-11-30"]) {
    assert.throws(() => end(text), /is not in the future/, text);
  }
  for (const text of ["", "soon", "5", "1M"]) assert.throws(() => end(text), /is not a time/, text);
});
