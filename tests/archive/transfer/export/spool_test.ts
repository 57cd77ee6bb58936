/** The temporary spools of exports do not pile up. */

import assert from "node:assert/strict";
import { temporarySpool } from "../../../../cli/archive/export_spool.ts";
import { Place } from "./place.ts";

Deno.test("an export removes the spool of one that was killed, and not of one that runs", () => {
  using place = new Place();
  using running = temporarySpool(place.dir);
  const killed = `${running.path}0`, other = `${place.dir}/other`;
  place.sh(`for dir in ${running.path} ${killed} ${other}; do mkdir -p $dir; : >$dir/index; done`);
  temporarySpool(place.dir)[Symbol.dispose]();
  const left = [...Deno.readDirSync(place.dir)].map(({ name }) => `${place.dir}/${name}`);
  assert.deepEqual(left.sort(), [other, running.path]);
});
