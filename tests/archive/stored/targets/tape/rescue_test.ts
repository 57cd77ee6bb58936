/** The tapes alone suffice: damaged ones, in other libraries, and on a host whose disk is full. */

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import * as v from "valibot";
import { tapeSchema } from "../../../../../archive/base/policy/schema.ts";
import { DamageError } from "../../../../../archive/base/errors.ts";
import { readRange, sourceOf } from "../../../../../archive/base/target.ts";
import { RECORD_BYTES } from "../../../../../archive/stored/targets/tape/layout.ts";
import { systemHost } from "../../../../../archive/stored/targets/tape/host.ts";
import { TapeRecords } from "../../../../../archive/stored/targets/tape/records.ts";
import { salvage } from "../../../../../archive/stored/targets/tape/salvage.ts";
import { testUnless, whyNoTmpfs } from "../../../../helpers/needs.ts";
import { assertReads, keysOf, LARGE, SMALL } from "../suite.ts";
import { Cartridge, READ_ERROR } from "./drive.ts";
import { HOUR, type Layout, TapeSite } from "./site.ts";

/** Three records. */
const PACK = LARGE.subarray(0, 600_000);
const KEYS = ["packs/a", "packs/b", "packs/c"];

const rebuild = (site: TapeSite, ...named: string[]) => site.admin((admin) => admin.rebuild(named));

async function killRebuild(site: TapeSite, atRead: number, ...named: string[]): Promise<void> {
  site.before(/tape: read$/, () => site.killAll(), atRead);
  await assert.rejects(rebuild(site, ...named), /killed/);
  await site.endAll();
}

/** The first cartridge has its label and three packs, of four items each, and the records are lost. */
async function lost(
  layout: Layout = {},
  barcodes = (barcode: string) => barcode,
): Promise<TapeSite> {
  const site = new TapeSite({ drives: 2, cartridges: 2, ...layout });
  for (const cartridge of site.library.all) cartridge.barcode = barcodes(cartridge.barcode);
  await site.admin((admin) => admin.label([], false));
  const target = site.target();
  for (const key of KEYS) await target.store(key, sourceOf(PACK));
  await site.loseAll();
  return site;
}

/** Copies the tape records, and returns a function that puts the copy in their place. */
function backUp({ library }: TapeSite): () => void {
  const bytes = library.records.get("lto")!.serialize();
  return () => {
    library.records.set("lto", new DatabaseSync(":memory:"));
    library.records.get("lto")!.deserialize(bytes);
  };
}

const LATER_WORK: Record<string, (site: TapeSite) => Promise<unknown>> = {
  "a pack": (site) => (site.file("new"), site.copy()),
  "packs and a checkpoint on further cartridges": (site) => (site.files(24, 400_000), site.once()),
  async "a full cartridge that was reused"(site) {
    await site.target().drain("A01", { dryRun: false });
    assert.match(await site.admin((admin) => admin.label(["A01"], true)), /^done/);
    site.files(24, 400_000);
    await site.copy();
  },
};

for (const [what, work] of Object.entries(LATER_WORK)) {
  Deno.test(`tape: a rebuild of records from a backup finds ${what}`, async () => {
    await using site = await TapeSite.begin({ cartridges: 8 });
    site.files(22, 400_000, "old");
    await site.once();
    assert.match(await site.states(), /^A01 full, A02 full, A03 open/);
    const putBack = backUp(site);
    await work(site);
    const before = site.contents();
    await site.loseAll();
    putBack();
    assert.doesNotMatch(await rebuild(site), /failed/);
    assert.deepEqual(await site.restoreAll(), []);
    await site.stage();
    assert.deepEqual([...site.contents().keys()].sort(), [...before.keys()].sort());
    assert.deepEqual(site.contents(), before);
    site.file("more");
    assert.equal(await site.once(), "");
  });
}

/** Backs up the records while A01 is open, and then fills cartridges up to the one named `last`. */
async function outgrowBackup(site: TapeSite) {
  site.file("old");
  await site.once();
  const putBack = backUp(site);
  site.files(24, 400_000);
  await site.copy();
  const last = /(\w+) open/.exec(await site.states())![1];
  assert.notEqual(last, "A01");
  return { putBack, last, packs: await keysOf(site.target(), "packs/") };
}

Deno.test("tape: old records are caught up from one named cartridge, and an absent one is reported", async () => {
  await using site = await TapeSite.begin();
  const { putBack, last } = await outgrowBackup(site), before = site.contents();
  await site.loseAll();
  putBack();
  assert.doesNotMatch(await rebuild(site, last), /failed/);
  assert.deepEqual(await site.restoreAll(), []);
  await site.stage();
  assert.deepEqual(site.contents(), before);

  await site.admin((admin) => admin.export(["A01"]));
  await site.loseAll();
  putBack();
  await rebuild(site);
  await site.admin((admin) => admin.export([last]));
  const report = await rebuild(site);
  assert.match(report, new RegExp(`failed: cartridge ${last} is open, and was not read`));
  assert.doesNotMatch(report, /forget/);
});

for (const at of [1, 2, 3, 4, 6, 9, 14, 20]) {
  Deno.test(`tape: a repeated rebuild of old records completes one that was killed at read ${at}`, async () => {
    await using site = await TapeSite.begin();
    const { putBack, last, packs } = await outgrowBackup(site);
    await site.loseAll();
    putBack();
    await killRebuild(site, at, last);
    assert.doesNotMatch(await rebuild(site, last), /failed/);
    assert.deepEqual(await keysOf(site.target(), "packs/"), packs);
  });
}

Deno.test("tape: a rebuild of old records fails each time, until the absent cartridge is there", async () => {
  await using site = await TapeSite.begin();
  const { putBack, last, packs } = await outgrowBackup(site);
  putBack();
  await site.admin((admin) => admin.export(["A01"]));
  await site.loseAll();
  putBack();
  assert.match(await rebuild(site, last), /failed: cartridge A01 is open/);
  assert.match(await rebuild(site, last), /failed: cartridge A01 is open/);
  await site.admin((admin) => admin.import([]));
  assert.doesNotMatch(await rebuild(site, last), /failed/);
  assert.deepEqual(await keysOf(site.target(), "packs/"), packs);
});

const INCOMPLETE_REBUILDS: Record<string, (site: TapeSite) => Promise<void>> = {
  "missed it": async (site) => assert.match(await rebuild(site), /failed: cartridge A02 is open/),
  "was killed": (site) => killRebuild(site, 1),
};

for (const [what, tryToRebuild] of Object.entries(INCOMPLETE_REBUILDS)) {
  Deno.test(`tape: an absent cartridge's catalog is not superseded after a rebuild ${what}`, async () => {
    await using site = await TapeSite.begin({ cartridges: 3 });
    site.files(12, 400_000);
    await site.once();
    site.file("unsaved");
    await site.copy();
    assert.match(await site.states(), /^A01 full, A02 open/);
    const putBack = backUp(site);
    site.disk.rename(site.disk.at("unsaved"), site.disk.at("renamed"));
    await site.once();
    const before = site.contents();
    // Export the empty cartridge first, so that only A02 has the newest catalog.
    await site.admin((admin) => admin.export(["A03"]));
    await site.admin((admin) => admin.export(["A02"]));
    await site.admin((admin) => admin.import(["A03"]));
    await site.loseAll();
    putBack();
    await tryToRebuild(site);
    await site.admin((admin) => admin.export(["A01"]));
    assert.match(
      site.log.join("\n"),
      /error: the newest catalog is not .* has not read all cartridges yet/,
    );
    await assert.rejects(site.admin((admin) => admin.save()), /has not read all cartridges yet/);
    await site.admin((admin) => admin.import([]));
    assert.doesNotMatch(await rebuild(site), /failed/);
    assert.deepEqual(await site.restoreAll(), []);
    await site.stage();
    assert.deepEqual(site.contents(), before);
  });
}

Deno.test("tape: a rebuild holds up saving only until it succeeds, or the agent has saved", async () => {
  await using site = await TapeSite.begin();
  const copyAndSave = async (name: string) => {
    site.file(name);
    await site.copy();
    await site.admin(async (admin) => assert.ok(await admin.save()));
  };
  await copyAndSave("first");
  await rebuild(site, "A01");
  await copyAndSave("after a named rebuild");
  await site.endAll();
  await killRebuild(site, 1);
  assert.doesNotMatch(await rebuild(site, "A02"), /failed/);
  await assert.rejects(copyAndSave("after a killed rebuild"), /has not read all cartridges yet/);
  await site.once();
  await copyAndSave("after the agent");
});

Deno.test("tape: a checkpoint from one cartridge leaves in doubt whether another has a newer one", async () => {
  await using site = await TapeSite.begin();
  const putBack = backUp(site);
  site.file("new");
  await site.once();
  await site.endAll();
  putBack();
  const { cartridgeSet } = site.target(), records = cartridgeSet.requireRecords();
  records.doubtCheckpoint();
  // Read the cartridge without a rebuild, whose end would note the doubt again.
  await salvage(cartridgeSet, "A01");
  assert.ok(records.get("checkpoint")! > 0);
  assert.ok(records.isCheckpointDoubted());
});

Deno.test("tape: the cartridges in the library know a full one that has just been exported", async () => {
  await using site = await TapeSite.begin({ cartridges: 5 });
  await site.admin((admin) => admin.forget(["A02", "A03", "A04", "A05"]));
  site.file("old");
  await site.once();
  await site.admin((admin) => admin.label([], false));
  site.files(40, 400_000);
  await site.copy();
  assert.match(await site.states(), /A02 full/);
  const packs = await keysOf(site.target(), "packs/");
  await site.admin((admin) => admin.export(["A02"]));
  await site.loseAll();
  assert.doesNotMatch(await rebuild(site), /failed/);
  assert.match(await site.states(), /A02 full/);
  assert.deepEqual(await keysOf(site.target(), "packs/"), packs);
});

Deno.test("tape: a new target may not take the cartridges that another one uses", async () => {
  await using site = new TapeSite({ targets: ["lto", "lto2"], cartridges: 2 });
  await site.admin((admin) => admin.label([], false));
  using first = site.target();
  const check = (...named: string[]) =>
    site.admin((admin) => admin.requireApartFrom(first.cartridgeSet, "label", named), {
      name: "lto2",
    });
  await assert.rejects(check("B01", "A02"), /cartridge A02 belongs to target lto: /);
  assert.equal(await check(), "");

  // With `barcodes` that overlap, a first rebuild would read the other's cartridges, named or not.
  const overlapping = (verb: "label" | "rebuild") =>
    site.admin((admin) => admin.requireApartFrom(first.cartridgeSet, verb, ["B01"]), {
      name: "lto2",
      owns: () => true,
    });
  assert.equal(await overlapping("label"), "");
  await assert.rejects(overlapping("rebuild"), /cartridge A0. belongs to target lto: /);

  site.library.records.get("lto")!.exec("ALTER TABLE cartridges RENAME COLUMN barcode TO lost");
  await assert.rejects(check("B01", "A02"), /A02 may belong to target lto, whose records cannot /);
  assert.equal(await check(), "");
});

Deno.test("tape: a process leaves records that were deleted or replaced under it", () => {
  const dir = Deno.makeTempDirSync(), path = `${dir}/lto.db`;
  const host = systemHost(
    v.parse(tapeSchema("lto"), { drives: [`${dir}/none`], records: path }),
    dir,
  );
  const open = () => new TapeRecords({ ...new TapeSite().env(), name: "lto", host });
  using agent = open(), command = open();
  agent.create();
  agent.set("set", "old");
  Deno.renameSync(path, `${dir}/damaged`);
  command.create();
  command.set("set", "new");
  assert.deepEqual([agent.exist(), agent.get("set")], [true, "new"]);
  agent.set("serial", 7);
  assert.equal(command.get("serial"), 7);
  Deno.removeSync(dir, { recursive: true });
  assert.equal(agent.exist(), false);
});

Deno.test("tape: after a loss of power during a write, the tapes restore a working archive", async () => {
  await using site = await TapeSite.begin({ drives: 2 });
  const old = site.file("old");
  await site.once();
  site.file("new", 900_000);
  site.before(/tape: write$/, () => {
    for (const drive of site.library.drives) drive.losePower();
    site.killAll();
  }, 4);
  await assert.rejects(site.copy(), /killed/);
  await site.loseAll();
  const report = await rebuild(site);
  assert.match(
    report,
    /done: cartridge A01: read; packs on it: 1; not readable: file 4, which was never finished/,
  );
  assert.deepEqual(await site.restoreAll(), []);
  await site.stage();
  assert.deepEqual([...site.contents()], [["old", old.data]]);
  site.file("more");
  assert.equal(await site.once(), "");
  assert.match(await site.states(), /^A01 closed, A02 open/);
  await site.target().drain("A01", { dryRun: false });
  assert.match(await site.admin((admin) => admin.label(["A01"], true)), /^done/);
});

Deno.test("tape: a rebuild takes what lies before, within and behind a damaged stretch", async () => {
  const cases: [number[], string, string[]][] = [
    [[0, 1, 2, 3, 4, 5], "2; not readable: file 1", ["packs/b", "packs/c"]],
    [[8], "3; not readable: a part of file 2", KEYS],
    [[4, 5, 6, 7], "2; not readable: a part of file 1, file 2", ["packs/a", "packs/c"]],
  ];
  for (const [bad, text, keys] of cases) {
    await using site = await lost();
    for (const item of bad) site.library.get("A01").bad.add(item);
    assert.ok(
      (await rebuild(site)).includes(`done: cartridge A01: read; packs on it: ${text}`),
      text,
    );
    const target = site.target();
    assert.deepEqual([await keysOf(target), await target.unread()], [keys, []]);
    for (const key of keys) {
      const range = { offset: 0, length: RECORD_BYTES };
      assert.deepEqual(
        await readRange(target, key, range),
        new Uint8Array(PACK.subarray(0, RECORD_BYTES)),
      );
    }
  }
});

Deno.test("tape: a rebuild ends at a place that no drive passes, and a later one goes on", async () => {
  await using site = await lost();
  const cartridge = site.library.get("A01");
  cartridge.impassable = 7;
  assert.match(
    await rebuild(site),
    /A01: read; packs on it: 1; not readable: file 2 and all behind it/,
  );
  await site.target().store("labels/2", sourceOf(SMALL));
  await site.endAll();
  cartridge.impassable = Infinity;
  assert.match(await rebuild(site, "A01"), /packs on it: 3$/);
});

Deno.test("tape: a rebuild leaves out nothing that the second drive reads", async () => {
  for (const nr of [0, 1]) {
    await using site = await lost();
    const weak = site.library.drives[nr];
    weak.fault = (verb) => verb === "read" && weak.at === 7 ? READ_ERROR : null;
    assert.match(await rebuild(site), /A01: read; packs on it: 3$/m);
  }
});

Deno.test("tape: a user who is not root reads, and can neither write nor condemn a cartridge", async () => {
  await using site = await lost({ drives: 1 });
  await rebuild(site);
  await site.endAll();
  const { library } = site, target = site.target();
  library.devices[0].isUsedByRoot = false;
  for (const key of KEYS.toReversed()) {
    await assertReads(target, key, PACK);
    library.drives[0].reset();
  }
  const before = library.all.map(({ items }) => items.length);
  await assert.rejects(target.store("packs/d", sourceOf(SMALL)), /cannot write: only root may/);
  assert.deepEqual(library.all.map(({ items }) => items.length), before);
  assert.equal(await site.states(), "A01 open, A02 empty");
});

Deno.test("tape: a rebuild leaves out no pack for a wrong checksum, and names it", async () => {
  await using site = await lost({ cartridges: 1 });
  const { library } = site;
  library.drives[0].garbles = 6000;
  assert.match(await rebuild(site), /A01: read; packs on it: 3$/m);
  await site.loseAll();
  library.drives[0].garbles = null;
  (library.get("A01").items[7] as Uint8Array)[0] ^= 1;
  assert.match(await rebuild(site), /A01: read; packs on it: 3; not readable: a part of file 2$/m);
});

Deno.test("tape: a rebuild does not pass over a cartridge in a drive that is gone", async () => {
  await using site = await lost();
  const { drives: [drive], slots } = site.library, cartridge = site.library.get("A01");
  slots[slots.indexOf(cartridge)] = null;
  drive.insert(cartridge);
  drive.isGone = drive.isJammed = true;
  assert.match(await rebuild(site), /^failed: cartridge A01: it is stuck in .dev.nst0/m);
  assert.deepEqual(await site.target().unread(), ["A01"]);
  drive.isJammed = false;
  assert.match(await rebuild(site), /A01: read; packs on it: 3/);
});

Deno.test("tape: in a shared library, only our own drive that is gone is emptied", async () => {
  await using site = await lost({ drives: 3 });
  const { library } = site, cartridge = library.get("A01"), [ours, , theirs] = library.drives;
  library.configured = [0, 1];
  await rebuild(site);
  ours.isGone = true;
  for (const drive of [ours, theirs]) {
    await site.endAll();
    library.slots[library.slots.indexOf(cartridge)] = null;
    drive.insert(cartridge);
    const read = assertReads(site.target(), "packs/a", PACK);
    await (drive === ours ? read : assert.rejects(read, /in drive 2, .*: unload it/));
  }
});

Deno.test("tape: a pack's damaged place gives way to its whole one", async () => {
  await using site = await lost({ drives: 1 });
  await rebuild(site);
  const target = site.target(), { records } = target.cartridgeSet;
  await target.writer.alone(async () => {
    records.update("A01", { state: "closed" });
    await target.writer.movePack(records.placeOf("packs/a")!, sourceOf(PACK));
  });
  await site.loseAll();
  site.library.get("A02").bad.add(3);
  assert.match(await rebuild(site), /A02: .* not readable: a part of file 1/);
  await assertReads(site.target(), "packs/a", PACK);
});

Deno.test("tape: a drain that leaves damaged packs does not ask for itself again", async () => {
  await using site = await lost({ drives: 1 });
  await rebuild(site);
  const target = site.target();
  site.library.get("A01").bad.add(3);
  await assert.rejects(assertReads(target, "packs/a", PACK), DamageError);
  await assert.rejects(target.drain("A01", { dryRun: false }), /damaged packs stay: 1/);
  const { trouble } = target.cartridgeSet.known("A01");
  assert.match(trouble!, /archive verify.* if it finds no file without one, run .* forget A01`$/);
});

Deno.test("tape: a library may report six characters of the barcodes, or eight, or none", async () => {
  const long = (barcode: string) => `A000${barcode.slice(1)}L9`,
    short = (b: string) => b.slice(0, 6);
  const changes: [(b: string) => string, (b: string) => string][] = [
    [long, short],
    [(b) => short(long(b)), (b) => `${b}L9`],
    [long, () => ""],
  ];
  for (const [labelled, scan] of changes) {
    await using site = await lost({ cartridges: 3 }, labelled);
    const { library } = site, [first, second] = library.all.map(({ barcode }) => barcode);
    library.scan = scan;
    library.slots[4] = new Cartridge("OTHER", 0);
    assert.doesNotMatch(await rebuild(site), /failed/);
    const target = site.target();
    await assertReads(target, "packs/a", PACK);
    library.all[0].capacity = 0;
    await target.store("packs/d", sourceOf(SMALL));
    assert.deepEqual(
      [await target.mediumOf("packs/a"), await target.mediumOf("packs/d")],
      [first, second],
    );
    assert.match(await site.states(), new RegExp(`^${first} full, ${second} open, \\w+ empty$`));
    assert.match(await site.admin((admin) => admin.export([first])), /^done/);
    assert.match(await site.admin((admin) => admin.import([])), /^done/);
    // Somebody changes the cartridges over.
    await site.endAll();
    library.slots.splice(0, 5, ...library.slots.slice(0, 5).reverse());
    await assertReads(site.target(), "packs/d", SMALL);
    assert.match(await site.admin((admin) => admin.import([first])), /^done/);
    assert.doesNotMatch(site.log.join("\n"), /error/);
  }
});

Deno.test("tape: a cartridge in a drive whose barcode the library has forgotten is found", async () => {
  await using site = await lost();
  await rebuild(site, "A01");
  site.library.scan = (barcode, kind) => kind === "drive" ? "" : barcode;
  await assertReads(site.target(), "packs/a", PACK);
  assert.equal(site.library.get("A01").loads, 1);
});

Deno.test("tape: a cartridge that calibrates is waited for, also in a lone drive", async () => {
  for (const hasChanger of [true, false]) {
    await using site = new TapeSite({ hasChanger, cartridges: 1 });
    const { library } = site, [cartridge] = library.all, began = site.now;
    cartridge.calibrationMs = 2 * HOUR;
    if (!hasChanger) library.drives[0].insert(cartridge);
    assert.match(await site.admin((admin) => admin.label(["A01"], false)), /^done/);
    assert.ok(site.now - began > 2 * HOUR && cartridge.loads === 1);
    assert.match(site.log.join("\n"), /^waiting for .dev.nst0, which may be calibrating$/);
  }
});

Deno.test("tape: a WORM cartridge is appended to, and says why it cannot be reused", async () => {
  await using site = await lost();
  await rebuild(site);
  const target = site.target();
  site.library.get("A01").isWorm = true;
  await target.store("packs/d", sourceOf(SMALL));
  await target.drain("A01", { dryRun: false });
  assert.match(
    await site.admin((a) => a.label(["A01"], true)),
    /^failed: .* WORM cartridge cannot be overwritten/,
  );
});

testUnless(whyNoTmpfs(), "tape: a full disk under the records does not stop reading", async () => {
  const dir = Deno.makeTempDirSync(), path = `${dir}/records`;
  const run = (name: string, ...args: string[]) =>
    assert.ok(new Deno.Command(name, { args }).outputSync().success);
  run("mount", "-t", "tmpfs", "-o", "size=1M", "none", dir);
  using _mounted = { [Symbol.dispose]: () => (run("umount", "-l", dir), Deno.removeSync(dir)) };
  await using site = await lost();
  const { library } = site, host = library.host.bind(library);
  library.host = (...args) => ({
    ...host(...args),
    openRecords: () => new DatabaseSync(path),
    closeRecords: (database) => database.close(),
  });
  await rebuild(site);
  await site.endAll();
  assert.throws(() => Deno.writeFileSync(`${dir}/filler`, new Uint8Array(2 << 20)), /No space/);
  library.drives[0].fault = (verb) => verb === "read" ? READ_ERROR : null;
  library.get("A01").bad.add(3);
  using target = site.target(), another = site.target();
  await assertReads(target, "packs/b", PACK);
  await assertReads(another, "packs/c", PACK);
  assert.match(site.log.join("\n"), /warning: target lto: cannot write .* disk is full/);
  library.drives[0].fault = () => null;
  await assert.rejects(assertReads(target, "packs/a", PACK), DamageError);
  Deno.removeSync(`${dir}/filler`);
  await target.tend(false);
  assert.match(await site.states(), /^A01 closed/);
});
