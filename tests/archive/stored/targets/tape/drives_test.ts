/** Telling drives apart, resets, TapeAlert, cleaning, and `tape test`. */

import assert from "node:assert/strict";
import { sourceOf } from "../../../../../archive/base/target.ts";
import { numberDrives } from "../../../../../archive/stored/targets/tape/drive_numbers.ts";
import {
  parseAlerts,
  parseDriveIdentifiers,
  parseSerial,
} from "../../../../../archive/stored/targets/tape/scsi.ts";
import { testDrives } from "../../../../../archive/stored/targets/tape/self_test.ts";
import { assertReads, keysOf, SMALL } from "../suite.ts";
import { Cartridge } from "./drive.ts";
import { HOUR, MIB, MINUTE, TapeSite } from "./site.ts";

const label = (site: TapeSite) => site.admin((admin) => admin.label([], false));
const ascii = (text: string) => [...new TextEncoder().encode(text)];

Deno.test("tape: any of a library's drives serve, in any order", async () => {
  await using site = new TapeSite({ drives: 4 });
  const { library } = site, { drives, slots } = library, theirs = slots[3]!;
  library.configured = [3, 1];
  slots[3] = null;
  drives[0].insert(theirs, 4);
  assert.equal((await label(site)).match(/^done/gm)!.length, 3);
  assert.match(await site.admin((a) => a.label(["A04"], false)), /drive 0, which is not among/);
  const target = site.target();
  await target.store("packs/a", sourceOf(SMALL));
  await assertReads(target, "packs/a", SMALL);
  assert.deepEqual(drives.map(({ cartridge }) => cartridge !== null), [true, true, false, true]);
  assert.deepEqual([drives[0].cartridge, theirs.items, site.log], [theirs, [], []]);
});

Deno.test("tape: without serial numbers the order counts, and a wrong one is told soon", async () => {
  await using site = new TapeSite({ drives: 2, cartridges: 1 });
  for (const drive of site.library.drives) drive.serial = null;
  site.library.configured = [1, 0];
  const began = site.now;
  assert.match(await label(site), /nst1 does not get ready .* in the library's order/);
  assert.ok(site.now - began < 10 * MINUTE);
  assert.match(site.log.join("\n"), /^warning: .* does not tell the serial number of [^\n]*$/);
  await site.endAll();
  site.library.configured = [0, 1];
  assert.match(await label(site), /^done/);
});

Deno.test("tape: serial numbers are found in the identifiers that libraries give", () => {
  const numbers = (serials: (string | null)[], ...identifiers: (string | null)[]) =>
    numberDrives(serials.map((_, i) => ({ path: `nst${i}` })), serials, identifiers)
      .map((n) => n instanceof Error ? n.message : `${n.nr}${n.isGuess ? "?" : ""}`).join("; ");
  assert.equal(
    numbers(["0078A", "178A"], "IBM ULT3580-TD9 178A", "IBM ULT3580-TD9 000078A"),
    "1; 0",
  );
  assert.equal(numbers(["HU12345678"], "X", "HPE Ultrium 9-SCSI16HU12345678"), "1");
  assert.equal(numbers(["beaf12", "beaf11"], "IET TAPE beaf11", "IET TAPE be"), "1; 0");
  assert.match(
    numbers(["A1", "B1", "B2"], "A1", "B", "C"),
    /^0; nst1 .* is not .*; nst2 .* is not/,
  );
  assert.equal(numbers(["B", "A"]), "0?; 1?");
  assert.equal(numbers(["A", "B"], "A", null), "0; 1?");
  assert.match(numbers(["A", "A"], "A", "B"), /^0; nst1 is the same drive as nst0/);
  assert.match(numbers(["B", "C"], "A", "B"), /^1; nst1 \(serial number C\) is not .* has A, B$/);
  assert.match(numbers([null, "A"], "A", null), /^nst0 \(serial number unknown\) is not .*; 0$/);
});

Deno.test("tape: the answers to SCSI commands are parsed", () => {
  assert.equal(parseSerial(Uint8Array.of(1, 0x80, 0, 6, ...ascii("  AB1\0junk"))), "AB1");
  const flag = (nr: number, value: number) => [0, nr, 0x60, 1, value];
  const page = Uint8Array.of(
    0x2e,
    0,
    0,
    15,
    ...flag(3, 1),
    ...flag(4, 0),
    ...flag(20, 1),
    ...flag(21, 1),
  );
  assert.deepEqual(parseAlerts(page), [3, 20]);
  for (const tagBytes of [0, 36]) {
    const element = (
      codeSet: number,
      text: string,
    ) => [
      ...Array(12 + tagBytes).fill(0x41),
      codeSet,
      1,
      0,
      text.length,
      ...ascii(text.padEnd(34, "x")),
    ];
    const elements = [
      element(2, "IBM     ULT3580-TD9     10WT000001"),
      element(2, ""),
      element(1, "WWN"),
    ];
    const size = elements[0].length, all = 3 * size;
    const header = [...Array(8).fill(0), 4, tagBytes && 0x80, 0, size, 0, 0, all >> 8, all & 0xff];
    const report = Uint8Array.of(...header, ...elements.flat(), ...Array(200).fill(0));
    assert.deepEqual(parseDriveIdentifiers(report), ["IBM ULT3580-TD9 10WT000001", null, null]);
  }
});

Deno.test("tape: a driver that refuses all after a reset is made to rewind", async () => {
  for (const hasCartridge of [true, false]) {
    await using site = new TapeSite();
    const { library } = site, [device] = library.devices;
    const [drive] = site.target().cartridgeSet.env.host.drives;
    if (hasCartridge) library.drives[0].insert(library.get("A01"));
    device.isPositionUnknown = true;
    assert.equal(await drive.isLoading(), hasCartridge);
    device.isPositionUnknown = true;
    assert.equal(await drive.open() !== null, hasCartridge);
  }
});

Deno.test("tape: a drive that has rewound unnoticed overwrites nothing", async () => {
  await using site = new TapeSite();
  await label(site);
  const target = site.target(), store = (key: string) => target.store(key, sourceOf(SMALL));
  await store("packs/a");
  site.library.drives[0].at = 0;
  await store("packs/b");
  assert.match(site.log.join("\n"), /^warning: .* moved the tape by itself: it is tried again$/);
  assert.equal(site.library.sum("overwrites"), 0);
});

Deno.test("tape: TapeAlert closes a worn cartridge, and tells of a failing drive", async () => {
  await using site = new TapeSite();
  await label(site);
  await site.endAll();
  const { library } = site, target = site.target(), { alerts } = target.cartridgeSet.env.monitor;
  library.get("A01").alerts = [7, 18];
  library.drives[0].faults = [38];
  await target.store("packs/a", sourceOf(SMALL));
  assert.equal(await target.mediumOf("packs/a"), "A02");
  assert.match(alerts.get("cartridge A01")!, /end of its life \(TapeAlert 7\): run .* drain/);
  assert.match(alerts.get("drive /dev/nst0")!, /predicts its own failure \(TapeAlert 38\)/);
  assert.match(site.log[0], /^warning: .* with A01: .* seeking is slow \(TapeAlert 18\)$/);
  library.drives[0].faults = [];
  await site.sleep(10 * MINUTE);
  await assertReads(target, "packs/a", SMALL);
  assert.ok(alerts.has("drive /dev/nst0"), "only a load tells that the fault is gone");
  library.get("A02").capacity = 0;
  await target.store("packs/b", sourceOf(SMALL));
  assert.ok(!alerts.has("drive /dev/nst0"));
});

Deno.test("tape: a dirty drive is cleaned, at most once a day", async () => {
  await using site = new TapeSite();
  await label(site);
  await site.endAll();
  const { library } = site, target = site.target(), { alerts } = target.cartridgeSet.env.monitor;
  const cleaner = new Cartridge("CLN001", 0), alert = () => alerts.get("cleaning /dev/nst0") ?? "";
  let count = 0;
  const work = async (laterMs: number) => {
    site.now += laterMs;
    for (const _ of [1, 2]) await target.store(`packs/${count++}`, sourceOf(SMALL));
  };
  library.drives[0].faults = [20];
  await work(0);
  assert.match(alert(), /needs cleaning now .*: put a cleaning cartridge/);
  library.slots[4] = cleaner;
  cleaner.failsLoads = true;
  for (const _ of [1, 2]) await work(HOUR);
  assert.doesNotMatch(alert(), /has not helped/, "a cartridge that never loaded has not cleaned");
  cleaner.failsLoads = false;
  await work(HOUR);
  await work(HOUR);
  assert.match(alert(), /has not helped: replace the cleaning cartridge/);
  assert.equal(cleaner.loads, 1);
  cleaner.capacity = 1;
  await work(24 * HOUR);
  assert.deepEqual([cleaner.loads, alert(), library.slots[4]], [2, "", cleaner]);
  assert.equal((await keysOf(target)).length, count);
});

async function tested(site: TapeSite, barcodes: string[], bytes = MIB): Promise<string> {
  using target = site.target();
  const lines: string[] = [];
  await testDrives(target.cartridgeSet, barcodes, bytes, ({ result, device, step, message }) => {
    lines.push(`${result} ${device} ${step}: ${message}`);
  });
  return lines.join("\n");
}

Deno.test("tape: `test` tries each drive, and its cartridge can be labelled afterwards", async () => {
  await using site = new TapeSite({ drives: 2, cartridges: 2 });
  const { library } = site;
  library.configured = [1, 0];
  const report = await tested(site, ["A02"]);
  assert.deepEqual([report.match(/^ok/gm)!.length, library.records.size], [27, 0]);
  assert.match(report, /nst1 identify: .* 10WT000001; the library's drive 1, by that number/);
  assert.match(report, /nst0 write: 4 files, 1 MB in 1\.\d s, 1 MB\/s/);

  library.drives[0].faults = [32];
  library.drives[1].isBroken = true;
  library.get("A02").capacity = 3 * MIB;
  const failing = await tested(site, ["A01", "A02"], 4 * MIB);
  assert.match(failing, /^ok .*nst0 write: .* up to the end of the tape$/m);
  assert.deepEqual(failing.match(/^failed \S+ \w+/gm)!.sort(), [
    "failed /dev/nst0 alerts",
    "failed /dev/nst1 write",
  ]);
  library.drives[1].isBroken = false;
  await assert.rejects(site.admin((admin) => admin.rebuild([])), /no cartridge has an archive/);
  assert.match(await label(site), /^done.*\ndone/);
});

Deno.test("tape: `test` leaves a WORM cartridge blank", async () => {
  await using site = new TapeSite({ cartridges: 1 });
  const cartridge = site.library.get("A01");
  cartridge.isWorm = true;
  assert.match(await tested(site, ["A01"]), /^failed .* load: A01 is a WORM cartridge/m);
  assert.equal(cartridge.items.length, 0);
});

Deno.test("tape: `test` finds a bad spot, and writes to no cartridge that is in use", async () => {
  await using site = new TapeSite({ cartridges: 3 });
  const { library } = site;
  library.get("A03").bad.add(3);
  assert.match(await tested(site, ["A03"]), /^failed \S+ read: cartridge A03, file 1/m);
  await site.admin((admin) => admin.label(["A01"], false));
  library.get("A02").items.push(new Uint8Array(80), "mark");
  await assert.rejects(tested(site, ["A01"]), /A01 is labelled for the archive/);
  await assert.rejects(tested(site, ["A09"]), /A09 is not in the library/);
  await site.loseAll();
  assert.match(await tested(site, ["A01"]), /^failed .* of another archive .* is left alone/m);
  assert.match(await tested(site, ["A02"]), /^failed .* of another program, and is left alone/m);
  assert.equal(library.sum("overwrites"), 0);
});
