/** A part that fails stops only itself, and a cartridge that has lost its packs is no copy. */

import assert from "node:assert/strict";
import { DamageError } from "../../../../../archive/base/errors.ts";
import { sourceOf } from "../../../../../archive/base/target.ts";
import { DeviceError } from "../../../../../archive/stored/targets/tape/hardware.ts";
import { failureOfMtx } from "../../../../../archive/stored/targets/tape/mtx.ts";
import { failureOf, parseSense } from "../../../../../archive/stored/targets/tape/sense.ts";
import {
  disable,
  enable,
  partsNotInUse,
} from "../../../../../archive/stored/targets/tape/service.ts";
import { assertReads, LARGE, SMALL } from "../suite.ts";
import { Cartridge, HARDWARE_ERROR, READ_ERROR } from "./drive.ts";
import { HOUR, type Layout, MINUTE, TapeSite } from "./site.ts";

/** Three records. */
const PACK = LARGE.subarray(0, 600_000);

/** A01 has the pack, and is in `holder`. */
async function withPack(layout: Layout = {}) {
  const site = new TapeSite({ drives: 2, ...layout }), { library } = site;
  await site.admin((admin) => admin.label([], false));
  await site.endAll();
  const target = site.target(), cartridge = library.get("A01");
  await target.store("packs/a", sourceOf(PACK));
  const [holder, other] = library.drives.toSorted((a) => a.cartridge === cartridge ? -1 : 1);
  const alerts = () => [...target.cartridgeSet.env.monitor.alerts.values()].join("\n");
  const store = (key: string) =>
    target.store(key, sourceOf(SMALL)).then(() => target.mediumOf(key));
  const scene = { site, library, target, cartridge, holder, other, alerts, store };
  return { ...scene, [Symbol.asyncDispose]: () => site.endAll() };
}

Deno.test("tape: what one drive cannot read, another does, and the first is set aside", async () => {
  await using scene = await withPack();
  const { site, target, holder, other, alerts } = scene;
  holder.fault = (verb) => verb === "read" && holder.at > 3 ? READ_ERROR : null;
  await assertReads(target, "packs/a", PACK);
  assert.match(
    alerts(),
    /^target lto: .dev.nst0 is set aside .* with cartridge A01: file 1, record 2/,
  );
  assert.deepEqual([holder.cartridge, other.cartridge?.barcode], [null, "A01"]);
  assert.match(await site.states(), /^A01 open/);
  // Another process goes by it.
  assert.match(partsNotInUse(site.target().cartridgeSet).join(), /^.dev.nst0 is set aside: /);
});

Deno.test("tape: a copy is bad when two drives have failed, and unknown while one is dead", async () => {
  await using scene = await withPack();
  const { site, target, cartridge, other, alerts } = scene;
  cartridge.bad.add(3);
  other.fault = () => HARDWARE_ERROR;
  await assert.rejects(assertReads(target, "packs/a", PACK), {
    kind: "unavailable",
    message: /no second drive works/,
  });
  assert.match(await site.states(), /^A01 open/);
  other.fault = () => null;
  site.now += HOUR;
  await assert.rejects(assertReads(target, "packs/a", PACK), DamageError);
  const { loads } = cartridge;
  await assert.rejects(assertReads(target, "packs/a", PACK), DamageError);
  assert.deepEqual([cartridge.loads, (await site.states()).slice(0, 10)], [loads, "A01 closed"]);
  assert.doesNotMatch(alerts(), /nst0 is set aside/);
});

/** Within the data of a pack's first file. */
const IN_DATA = 6000;

Deno.test("tape: wrong bytes of one drive make no copy bad, and that drive is set aside", async () => {
  await using site = await TapeSite.begin({ drives: 2, cartridges: 1 });
  const { library } = site, file = site.file("f", 9000);
  const commands = [
    async () => assert.equal(await site.copy(), "f done"),
    async () => assert.equal(await site.verify(), "lto good"),
    async () => assert.equal(await site.release() + await site.stage(), "f donef done"),
  ];
  for (const command of commands) {
    // An idle library uses its first drive.
    library.drives[0].garbles = IN_DATA;
    await command();
    await site.endAll();
    const { cartridgeSet } = site.target();
    assert.match(
      partsNotInUse(cartridgeSet).join(),
      /^.dev.nst0 is set aside: .* wrong bytes of file/,
    );
    assert.equal([...enable(cartridgeSet, [], false)].length, 1);
  }
  file.reads();
  assert.doesNotMatch(site.log.join("\n"), /bad copy|does not read back/);
});

Deno.test("tape: wrong bytes are the pack's once a second drive has failed on it", async () => {
  for (const second of ["returns them too", "cannot read them"]) {
    await using site = await TapeSite.begin({ drives: 2, cartridges: 1 });
    const cartridge = site.library.get("A01"), other = site.library.drives[1];
    const at = cartridge.items.length;
    site.file("f", 9000);
    await site.copy();
    await site.endAll();
    (cartridge.items[at] as Uint8Array)[IN_DATA] ^= 1;
    other.fault = () => HARDWARE_ERROR;
    assert.equal(await site.verify(), "lto unchecked");
    await site.endAll();
    site.now += HOUR;
    other.fault = (verb) =>
      second === "cannot read them" && verb === "read" && other.at === at ? READ_ERROR : null;
    assert.doesNotMatch(site.log.join("\n"), /bad copy/);
    await site.verify();
    assert.match(site.log.join("\n"), /bad copy/);
    assert.doesNotMatch(partsNotInUse(site.target().cartridgeSet).join(), /nst0/);
  }
});

Deno.test("tape: a dead drive gives up its cartridge, and is tried again after an hour", async () => {
  await using scene = await withPack();
  const { site, library, holder, alerts, store } = scene;
  holder.fault = () => HARDWARE_ERROR;
  assert.equal(await store("packs/b"), "A01");
  assert.match(alerts(), /nst0 is set aside for now: .* hardware error \(sense 04.44.00\)$/);
  holder.fault = () => null;
  library.get("A01").capacity = 0;
  assert.deepEqual([await store("packs/c"), holder.cartridge], ["A02", null]);
  site.now += HOUR;
  library.get("A02").capacity = 0;
  assert.deepEqual(
    [await store("packs/d"), holder.cartridge, alerts()],
    ["A03", library.get("A03"), ""],
  );
});

Deno.test("tape: a cartridge that is stuck, doubled or does not load is passed over", async () => {
  for (const fault of ["stuck in", "twice", "53/00"]) {
    await using scene = await withPack();
    const { site, library, cartridge, holder, alerts, store } = scene;
    if (fault === "stuck in") {
      Object.assign(holder, {
        isJammed: true,
        fault: () => HARDWARE_ERROR,
      });
    } else if (fault === "twice") library.slots[5] = new Cartridge("A01", 0);
    else [holder.cartridge, library.slots[0], cartridge.failsLoads] = [null, cartridge, true];
    await site.sleep(10 * MINUTE);
    assert.equal(await store("packs/b"), "A02");
    assert.match(alerts(), new RegExp(`cartridge A01 is set aside for now: .*${fault}`));
    assert.equal(alerts().includes("nst0 is set aside"), fault === "stuck in");
    await assert.rejects(assertReads(scene.target, "packs/a", PACK), { kind: "unavailable" });
    Object.assign(holder, { isJammed: false, fault: () => null });
    [library.slots[5], cartridge.failsLoads] = [null, false];
    await site.sleep(10 * MINUTE);
    await assertReads(scene.target, "packs/a", PACK);
    assert.doesNotMatch(alerts(), /cartridge A01 is set aside/);
  }
});

Deno.test("tape: a library that refuses all moves has no part set aside", async () => {
  await using scene = await withPack();
  const { library, cartridge, alerts, store } = scene;
  [cartridge.capacity, library.refusal] = [0, () => "Not Ready 04 83"];
  await assert.rejects(store("packs/b"), { kind: "unavailable", message: /Not Ready, 04.83/ });
  assert.equal(alerts(), "");
});

Deno.test("tape: slots that are out of reach are passed over", async () => {
  await using site = new TapeSite({ cartridges: 1 });
  const { library } = site;
  library.slots.splice(1, 0, null, null);
  library.slots[6] = new Cartridge("A02", 0);
  for (const nr of [2, 3, 4]) library.unreachable.add(nr);
  assert.match(await site.admin((admin) => admin.import([])), /^done/);
  assert.equal(library.slots[4]?.barcode, "A02");
  assert.equal(site.log.filter((line) => /slot [234] is set aside/.test(line)).length, 3);
});

Deno.test("tape: write errors make no cartridge full", async () => {
  await using scene = await withPack();
  for (const drive of scene.library.drives) drive.isBroken = true;
  for (const _ of [1, 2, 3]) {
    await assert.rejects(scene.store("packs/b"), /cannot write: medium error/);
  }
  assert.equal(await scene.site.states(), "A01 closed, A02 empty, A03 empty, A04 empty");
});

Deno.test("tape: an operator takes a drive and a cartridge out of service, and puts them back", async () => {
  await using scene = await withPack();
  const { site, target, holder, other, store } = scene;
  const run = async (verb: typeof disable | typeof enable, names: string[], dryRun = false) => {
    using own = site.target();
    return (await Array.fromAsync(verb(own.cartridgeSet, names, dryRun), (c) => c.message)).join(
      "; ",
    );
  };
  await assert.rejects(run(disable, [holder.path, "/dev/nst7"]), /nst7 is not among its drives/);
  await assert.rejects(run(disable, ["A09"]), /no cartridge A09/);
  assert.match(await run(disable, [holder.path], true), /would be/);
  assert.deepEqual(partsNotInUse(target.cartridgeSet), []);

  assert.equal(await run(disable, [holder.path]), "/dev/nst0: out of service");
  assert.equal(holder.cartridge, null);
  await assertReads(target, "packs/a", PACK);
  await run(disable, ["A01"]);
  assert.deepEqual([await store("packs/b"), await target.isAtHand("A01")], ["A02", false]);
  await assert.rejects(
    assertReads(target, "packs/a", PACK),
    /A01 is out of service: run .* enable A01/,
  );
  assert.equal(holder.cartridge, null);
  await run(disable, [other.path]);
  await assert.rejects(store("packs/c"), /every drive is out of service/);
  assert.equal(await run(enable, []), "");
  await run(enable, [holder.path, "A01"]);
  await assertReads(target, "packs/a", PACK);
  assert.equal(other.cartridge, null);
});

Deno.test("tape: a cartridge that was found blank, short or foreign is no copy from then on", async () => {
  for (const left of ["nothing", "a file mark", "the first pack"]) {
    await using site = await TapeSite.begin({ drives: 2 });
    const { items } = site.library.get("A01"), early = site.file("early");
    await site.copy();
    const length = items.length, late = site.file("late");
    await site.copy();
    await site.endAll();
    const whole = items.splice(0);
    items.push(
      ...left === "nothing"
        ? []
        : left === "a file mark"
        ? ["mark" as const]
        : whole.slice(0, length),
    );
    // Only a write has looked at it.
    await site.target().store("packs/x", sourceOf(SMALL));
    const isEarlyKept = left === "the first pack";
    assert.match(
      await site.release({ dryRun: true }),
      isEarlyKept ? /^early done\nlate later/ : /^early later.*\nlate later/,
    );
    assert.match(await site.once(), /cartridge A01: .*(forget A01|drain lto)/);
    await site.release({ wait: true });
    assert.ok(early.isOffline() && late.isOffline());
    await site.stage();
    for (const file of [early, late]) file.reads();
    assert.equal(site.library.sum("overwrites"), 0);
  }
});

Deno.test("tape: the keeper copies again what a cartridge has lost, and the right one counts again", async () => {
  await using site = await TapeSite.begin({ targets: ["lto", "nas"] });
  const file = site.file("f"), { items } = site.library.get("A01");
  await site.once();
  await site.release();
  await site.endAll();
  const whole = items.splice(0), later = site.file("later");
  await site.withAgent(() => site.until(() => /copied pack .* to lto/.test(site.log.join())));
  assert.match(site.log.join("\n"), /bad copy .*: cartridge A01 has lost it/);
  assert.match(await site.admin((admin) => admin.import(["A01"])), /^failed: .* a blank tape/);
  await site.endAll();
  items.push(...whole);
  assert.equal(await site.admin((admin) => admin.import(["A01"])), "done: cartridge A01: imported");
  assert.equal(await site.once(), "");
  site.places.nas.fault = "away";
  await site.stage();
  for (const one of [file, later]) one.reads();
});

Deno.test("tape: no file is released while another cartridge of the set has its cartridge's barcode", async () => {
  await using site = await TapeSite.begin();
  site.file("f");
  await site.once();
  await site.endAll();
  const [right, wrong] = site.library.all;
  [right.barcode, wrong.barcode] = [wrong.barcode, right.barcode];
  assert.equal(await site.verify(), "lto unchecked");
  assert.match(await site.release(), /^f later: .* labelled A02 has this barcode/);
});

Deno.test("tape: the sense of drives and changers tells whose fault a failure is", () => {
  const descriptor = new Uint8Array(64);
  descriptor.set([
    0x72,
    3,
    0x11,
    0,
    0,
    0,
    0,
    16,
    0,
    10,
    0x80,
    0,
    ...Array(8).fill(0xff),
    4,
    2,
    0,
    0xa0,
  ]);
  assert.deepEqual(parseSense(descriptor), {
    key: 3,
    code: 0x1100,
    isAtMark: true,
    isAtEnd: false,
    hasOtherLength: true,
    residue: -1,
  });
  const ofDrive = (key: number, code: number) =>
    failureOf("d", "read", { ...parseSense(descriptor), key, code }).scope;
  assert.deepEqual(
    [
      ofDrive(3, 0x1100),
      ofDrive(4, 0x4400),
      ofDrive(4, 0x5300),
      ofDrive(6, 0x2900),
      ofDrive(7, 0x300c),
    ],
    ["medium", "drive", "medium", "moment", "medium"],
  );
  const ofMove = (code: string, qualifier: string) => {
    const failure = failureOfMtx(
      ["load", "1", "0"],
      `mtx: Request Sense: Sense Key=Illegal Request
mtx: Request Sense: Additional Sense Code = ${code}
mtx: Request Sense: Additional Sense Qualifier = ${qualifier}
mtx: Request Sense: BPV=no
MOVE MEDIUM from Element Address 1000 to 500 Failed\n`,
    );
    return failure instanceof DeviceError ? failure.scope : "target";
  };
  assert.deepEqual(
    [ofMove("3B", "12"), ofMove("3B", "90"), ofMove("53", "00"), ofMove("04", "83")],
    ["slot", "medium", "medium", "target"],
  );
  const sentences = [
    "Destination Element Address 1002 is Already Full\n",
    "Drive needs offline before move\n",
    "Cleaning Cartridge Installed and Ejected\n",
  ];
  assert.deepEqual(
    sentences.map((printed) => (failureOfMtx(["unload", "1", "0"], printed) as DeviceError).scope),
    ["slot", "medium", "medium"],
  );
});
