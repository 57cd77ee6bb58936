/** The examples of docs/archive/encryption.md, in order, with other places for the mount and the files. */

import assert from "node:assert/strict";
import { adminTest } from "../../helpers/admin.ts";

const page = Deno.readTextFileSync(new URL("../../../docs/archive/encryption.md", import.meta.url));
const [setUp, release, unpack, loseKey, changeKey, retire, ...rest] = [
  ...page.matchAll(/```sh\n([^]*?)```/g),
].map(([, script]) =>
  script.replace(/^scoutfs archive \w+/gm, "$& -c /etc/scoutfs/archive.toml")
    .replace('mount = "/mnt/vol"', '$&\nspool = "/srv/spool"')
    .replaceAll("/mnt/vol", "$MNT").replaceAll(/\/(etc|srv)\//g, "$TOP/$1/")
);
assert.equal(rest.length, 0);

adminTest(
  "the examples of encryption",
  `
  TOP=$PWD; seq 100000 >report; up
  archive() { scoutfs archive "$@" -c $TOP/etc/scoutfs/archive.toml; }
  ${setUp}
  has "$(cat said)" "vault is encrypted for age1.* Keep a copy"
  ${release}
  is "$(grep -rl report srv/vault || true)" ""
  ${unpack}
  cmp report unpacked/report
  ${loseKey}
  cmp report mnt/report
  ${changeKey}
  cd $TOP; has "$(cat said)" "does not open what was stored before"
  ${retire}
  sed -i '/^.target.vault]/,/^$/d' etc/scoutfs/archive.toml; rm etc/scoutfs/archive.key mnt/report
  archive restore mnt/report; archive stage mnt/report; cmp report mnt/report
  down
`,
);
