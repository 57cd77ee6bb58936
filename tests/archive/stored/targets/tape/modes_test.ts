/** The modes that another program has left in a drive cost no cartridge and no copy. */

import assert from "node:assert/strict";
import { Check, type ModelDrive } from "./drive.ts";
import { HOUR, TapeSite } from "./site.ts";

/** With one drive, so that no second one can speak for the cartridge. */
async function withReleasedFile() {
  const site = await TapeSite.begin({ cartridges: 2 }), file = site.file("old");
  await site.once();
  await site.release();
  await site.endAll();
  return { site, file, drive: site.library.drives[0] };
}

async function assertUnharmed(site: TapeSite): Promise<void> {
  await site.endAll();
  using target = site.target();
  assert.deepEqual(target.cartridgeSet.requireRecords().troubled(), []);
  assert.match(await site.states(), /^A01 open, A02 (empty|open)$/);
  assert.deepEqual(site.log.filter((line) => /bad copy/.test(line)), []);
}

const protect = ({ pages }: ModelDrive, flags = 0xc0) => pages.protection.set([2, 4, flags], 4);

const SWITCHED_OFF: Record<string, (drive: ModelDrive) => unknown> = {
  "block protection": protect,
  "block protection of writes alone": (drive) => protect(drive, 0x80),
  "an early warning": ({ pages }) => pages.extension[6] = 40,
};

for (const [mode, leave] of Object.entries(SWITCHED_OFF)) {
  Deno.test(`tape: ${mode} is switched off`, async () => {
    const { site, file, drive } = await withReleasedFile();
    leave(drive);
    drive.pages.extension[5] = 0x10;
    site.file("new", 600_000);
    assert.equal(await site.once(), "");
    await site.stage();
    file.reads();
    await assertUnharmed(site);
    assert.equal(site.log.filter((line) => /was switched off/.test(line)).length, 1);
    assert.equal(drive.pages.extension[5], 0x10, "append-only mode stays");
  });
}

const refusing = (code: number, from: number) => (drive: ModelDrive) =>
  drive.fault = (verb) => verb === "read" && drive.at >= from ? new Check(7, code) : null;

const NAMED: Record<string, [(drive: ModelDrive, site: TapeSite) => unknown, RegExp]> = {
  "block protection that stays on": [
    (drive) => (protect(drive), drive.unknown = ["set a page"]),
    /cannot switch its logical block protection off/,
  ],
  "block protection that is not reported": [
    (drive) => (protect(drive), drive.unknown = ["page"]),
    /its logical block protection is on/,
  ],
  "block protection that a user cannot see": [
    (drive, { library }) => (protect(drive), library.devices[0].isUsedByRoot = false),
    /its logical block protection is on/,
  ],
  "write protection in the control page": [({ pages }) => pages.control[4] = 8, /software write/],
  "write protection in the configuration": [
    ({ pages }) => pages.configuration[10] = 4,
    /software write/,
  ],
  "decrypting": [refusing(0x7402, 0), /nst0 is set aside.*only encrypted data/],
  "a key manager that is away": [refusing(0x7461, 2), /nst0 is set aside.*key manager/],
  "a wrong key for the later files": [refusing(0x7403, 2), /a key that the drive lacks/],
};

for (const [mode, [leave, cause]] of Object.entries(NAMED)) {
  Deno.test(`tape: ${mode} is named, and harms no cartridge`, async () => {
    const { site, file, drive } = await withReleasedFile();
    leave(drive, site);
    site.file("new");
    await site.stage();
    await site.endAll();
    await site.once();
    assert.match(site.log.join("\n"), cause);
    await assertUnharmed(site);
    for (const page of Object.values(drive.pages)) page.fill(0, 4);
    drive.fault = () => null;
    site.library.devices[0].isUsedByRoot = true;
    site.now += HOUR;
    await site.stage();
    file.reads();
  });
}

Deno.test("tape: append-only mode is named when a cartridge is erased", async () => {
  const { site, drive } = await withReleasedFile();
  drive.pages.extension[5] = 0x10;
  assert.match(
    await site.admin((admin) => admin.label(["A02"], true)),
    /^failed.*append-only mode/,
  );
  await site.endAll();
});

Deno.test("tape: a drive that encrypts is only read, unless the library manages the keys", async () => {
  const { site, file, drive } = await withReleasedFile(), added = site.file("new");
  drive.encrypts = true;
  assert.match(await site.once(), /encrypts with a foreign key.*library_manages_keys/);
  assert.equal(added.stamp(), null);
  assert.match(await site.admin((admin) => admin.label(["A02"], true)), /^failed.*foreign key/);
  await site.stage();
  file.reads();
  await assertUnharmed(site);
  site.library.managesKeys = true;
  site.now += HOUR;
  await site.once();
  assert.notEqual(added.stamp(), null);
  await assertUnharmed(site);
});
