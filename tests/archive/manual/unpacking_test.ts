/** The manual's way to read the archive without scoutfs, on each kind of target and encoding. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { dirname } from "node:path";
import { parseConfig } from "../../../archive/base/policy/config.ts";
import type { EncodingSettings } from "../../../archive/base/policy/schema.ts";
import { systemClock } from "../../../archive/host/clock.ts";
import { initArchive } from "../../../archive/stored/state/ownership.ts";
import { openTarget } from "../../../archive/stored/targets/open.ts";
import { FaultyS3 } from "../../helpers/faulty_s3.ts";
import { Rig } from "../agent/rig.ts";
import { ENCODINGS, KEY, wrapped } from "../stored/targets/encoding/fixtures.ts";
import { TapeSite } from "../stored/targets/tape/site.ts";
import { Place } from "../transfer/export/place.ts";
import { examplesOf } from "./examples.ts";
import { unpackingLoop } from "./unpacking.ts";

const [{ command: JOIN }] = examplesOf("leaving#join-the-pieces-of-large-files");
const [{ command: OFF_TAPE }] = examplesOf("leaving#tapes");
const PACK_BYTES = 64 << 10;
/** Packs have random names. With so many versions, these are hardly ever in the order of age. */
const VERSIONS = 7;

/** Copies versions of a small file, of one in pieces, and of one that shrinks to a single piece. */
async function saveVersions(rig: Rig, afterCopy = (_version: number) => {}) {
  const newest = new Map<string, Uint8Array>();
  rig.set({ packBytes: PACK_BYTES });
  for (let version = 1; version <= VERSIONS; version++) {
    const sizes = {
      ledger: 100,
      "d/film": 1.5 * PACK_BYTES,
      shrunk: version < 3 ? 2 * PACK_BYTES : 9,
    };
    for (const [path, size] of Object.entries(sizes)) newest.set(path, rig.file(path, size).data);
    rig.now += 1000;
    assert.doesNotMatch(await rig.copy(), /failed|later/);
    afterCopy(version);
  }
  return newest;
}

/** Saves the versions onto a real target. `where` is its setting in the configuration. */
async function saveOnto(where: string, encoding: EncodingSettings, { dir }: Place) {
  const lines = Object.entries(encoding).map(([name, value]) => `${name} = "${value}"`);
  const text = new TextEncoder().encode(
    ['mount = "/mnt/vol"', "[target.a]", where, ...lines].join("\n"),
  );
  const settings = parseConfig("archive.toml", text, () => null).targets.get("a")!;
  const rig = new Rig(),
    modelEnv = rig.env.bind(rig),
    clock = systemClock(new AbortController().signal);
  using target = openTarget("a", settings, { ...modelEnv(), clock, runtimeDir: dir });
  rig.env = (options) => ({ ...modelEnv(options), targets: new Map([["a", target]]) });
  await initArchive(rig.env());
  return await saveVersions(rig);
}

/** Each kind saves the versions, and leaves their packs in `archive/packs`, as the page says. */
const KINDS: Record<
  string,
  (place: Place, encoding: EncodingSettings) => ReturnType<typeof saveVersions>
> = {
  directory: (place, encoding) => saveOnto(`directory = "${place.dir}/archive"`, encoding, place),
  async bucket(place, encoding) {
    await using s3 = new FaultyS3();
    place.sh("echo key:secret >keys; chmod 600 keys");
    const where = `s3 = "${s3.endpoint}/b"\ncredentials = "${place.dir}/keys"`;
    const newest = await saveOnto(where, encoding, place);
    for (const [key, { bytes }] of s3.objects) {
      if (!key.startsWith("packs/")) continue;
      Deno.mkdirSync(dirname(`${place.dir}/archive/${key}`), { recursive: true });
      Deno.writeFileSync(`${place.dir}/archive/${key}`, bytes);
    }
    return newest;
  },
  async tape(place, encoding) {
    await using site = new TapeSite({ cartridges: 2, capacity: Infinity });
    site.wrap = (target, env) => wrapped(target, encoding, env);
    await site.admin((admin) => admin.label([], false));
    await initArchive(site.env());
    await site.endAll();
    const [first, second] = site.library.all;
    const newest = await saveVersions(
      site,
      (version) => void (version === 3 && (first.capacity = 0)),
    );
    await site.endAll();
    // The newer cartridge is read first, and ends with a pack whose writing was interrupted.
    const files = [second, first].map((one) =>
      one.files().map((records) => Buffer.concat(records))
    );
    files[0].push(files[0].findLast((file) => file.includes('"kind":"pack"'))!.subarray(0, 2500));
    for (const cartridge of files) {
      cartridge.forEach((bytes, nr) => Deno.writeFileSync(`${place.dir}/tape.${nr}`, bytes));
      // As on a drive, each `dd` reads up to the next file mark, and nothing at the end of the data.
      place.sh(`set +e; mt() { nr=0; }; touch tape.${cartridge.length}
        dd() { command dd "\${@/#if=*/if=tape.$nr}"; nr=$((nr + 1)); }
        ${OFF_TAPE.replaceAll("/srv/archive", "archive")} rm tape.*`);
    }
    return newest;
  },
};

for (const [kind, save] of Object.entries(KINDS)) {
  for (const [name, encoding] of Object.entries({ plain: {}, ...ENCODINGS })) {
    Deno.test(`the manual's loop gives each file's newest version: ${kind}, ${name}`, async () => {
      using place = new Place();
      const newest = await save(place, encoding);
      const said = place.sh(
        `set +e; exec 2>&1; export TAR_OPTIONS=--warning=no-timestamp; mkdir out; cd out
        ${unpackingLoop(name, "../archive", KEY.file)}${JOIN}`,
      );
      assert.equal(said, "");
      for (const [path, data] of newest) {
        assert.ok(Buffer.from(data).equals(Deno.readFileSync(`${place.dir}/out/${path}`)), path);
      }
    });
  }
}
