/** Exports for other programs, and by the lists of other systems. */

import assert from "node:assert/strict";
import { restore } from "../../../../archive/transfer/restore/restore.ts";
import { spellingsOf } from "../../../../cli/archive/path_list.ts";
import { ImportRig } from "../import/rig.ts";

Deno.test("both tars give directories their default ACLs, and no file inherits one", async () => {
  using rig = await ImportRig.begin();
  rig.sh(`mkdir -p src/{755/{plain,inner},2770,700,555}; cd src
    for d in * 755/*; do echo x >$d/f; done; for d in *; do chmod $d $d; done
    setfacl -dm u:4321:rwx * 755/inner; setfacl -m g:9:rx 755`);
  await rig.import();
  await rig.once();
  assert.deepEqual(await rig.place.export(rig.env(), "tar"), []);
  for (const program of ["tar", "bsdtar"] as const) {
    rig.place.unpack(program);
    assert.deepEqual(rig.place.listing("out/in"), rig.place.listing("src"), program);
  }
});

Deno.test("other spellings find files that are gone, unless they can mean two", async () => {
  using rig = await ImportRig.begin();
  const names = ["d/e/u\u0308ber", "\u00f1", "n\u0303"];
  for (const name of names) rig.file(name);
  await rig.once();
  for (const name of names) rig.disk.remove(rig.disk.at(name));
  await rig.once();
  const listed = (...paths: string[]) => ({ paths, spellings: spellingsOf(paths, (path) => path) });
  const request = listed('"d\\e\\\u00fcber"', "\u00f1");
  assert.deepEqual(await rig.place.export(rig.env(), "directory", request), []);
  assert.deepEqual(rig.place.files(), names.slice(0, 2));
  await assert.rejects(restore(rig.env(), listed('"\u00f1"'), () => {}), /2 different files/);
  assert.equal((await restore(rig.env(), request, () => {})).problems, 0);
  assert.deepEqual(names.map((name) => rig.disk.tree().has(name)), [true, true, false]);
});
