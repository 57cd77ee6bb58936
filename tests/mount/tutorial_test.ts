/**
 * docs/tutorial.md, run as it stands in one shell. Each `sh` block must print the `text` block that
 * follows it, or nothing if none does. Only its ports are exchanged, for free ones.
 */

import assert from "node:assert/strict";
import { adminTest } from "../helpers/admin.ts";
import { whyNoLoops } from "../helpers/needs.ts";
import { freePort } from "../helpers/ports.ts";
import { root } from "../house/imports.ts";

const page = Deno.readTextFileSync(`${root}docs/tutorial.md`)
  .replaceAll(":24701", `:${freePort()}`).replaceAll(":24702", `:${freePort()}`);

const steps = [...page.matchAll(/```sh\n([^]*?)```\n(?:\n```text\n([^]*?)```)?/g)]
  .map(([, commands, shown = ""]) => ({ commands, shown }));

const SETUP = String.raw`
  top=$PWD; mkdir -p srv /srv; chmod 755 srv; mount --bind srv /srv
  # Notes the devices for a run that fails. A number stays read-only if an earlier user made it so.
  losetup() {
    [ $1 = --find ] || { command losetup "$@"; rm $top/loops; return; }
    local device; device=$(command losetup "$@")
    blockdev --setrw $device; echo $device | tee -a $top/loops
  }
  trap 'kill -9 $(jobs -p) $(server) 2>/dev/null || true
    [ ! -e $top/loops ] || { cat $top/printed; xargs losetup -d <$top/loops; }' EXIT
  # Ids, times, and what a mount says on a machine that is slow just now.
  masked() {
    sed -E 's/\b[0-9a-f]{8}-[0-9a-f-]{27}\b|\b[0-9a-f]{10,16}\b/ID/g
      / mounted|sends with/s/\b[0-9a-f]{8}\b/KEY/g
      s/[0-9-]{10}T[0-9:.]{12}Z/TIME/g; /^still waiting for the cluster/d' "$@"
  }
`;

const scriptOf = ({ commands, shown }: typeof steps[number]): string =>
  `{\n${commands}} >$top/printed 2>&1\n` +
  `masked >$top/shown <<'SHOWN'\n${shown}SHOWN\n` +
  "masked $top/printed | diff $top/shown -\n";

Deno.test("every output that the tutorial shows belongs to a step", () => {
  const outputs = page.match(/^```text$/gm) ?? [];
  assert.ok(outputs.length > 0);
  assert.equal(steps.filter(({ shown }) => shown !== "").length, outputs.length);
});

adminTest(
  "the tutorial prints what it shows, and leaves nothing behind",
  `${SETUP}${steps.map(scriptOf).join("")}
  released; is "$(ls /srv)" ''; [ ! -e $top/loops ]`,
  { unless: whyNoLoops() },
);
