/** The file of `cluster_key`: however it was saved, and what is refused. */

import assert from "node:assert/strict";
import { keyFilePath, readKeys } from "../../../cli/mount/key_file.ts";
import { deriveKey } from "../../../net/keys/keyring.ts";
import { savedForms } from "../../helpers/editors.ts";
import { testUnless } from "../../helpers/needs.ts";

const SECRET = "q5c0XN1Ji0mM0d3mPjYb1n9Qw8n5l2Zr7Vt4Kx6Hs+A=";

async function withFile(body: (path: string) => Promise<void>): Promise<void> {
  const path = await Deno.makeTempFile();
  await body(path).finally(() => Deno.remove(path));
}

const refused = (path: string, why: RegExp) =>
  assert.rejects(readKeys(path, 1n), ({ message }: Error) => {
    assert.match(message, why);
    return message.startsWith(`cluster_key ${path}: `) && !/\n|q5c0/.test(message);
  });

Deno.test("a key file gives the same keys however an editor saved it", () =>
  withFile(async (path) => {
    for (const [form, bytes] of savedForms(`# Schlüssel\n\n  ${SECRET} \t\nnone\n`)) {
      await Deno.writeFile(path, bytes);
      assert.deepEqual(await readKeys(path, 1n), [deriveKey(SECRET, 1n), null], form);
    }
  }));

Deno.test("a wrong key file is refused in one line, which holds nothing of it", () =>
  withFile(async (path) => {
    const wrong: [string, RegExp][] = [
      ["", /holds no key/],
      [`none\n#${SECRET}`, /holds no key/],
      [`${SECRET}\n${SECRET.slice(0, 31)}`, /line 2 is shorter than 32 characters/],
      [`${SECRET}\x01`, /line 1 is not ASCII text/],
      [`${SECRET}\n`.repeat(9), /more than 8 keys/],
      [SECRET.repeat(2000), /is no file of keys/],
    ];
    for (const [text, why] of wrong) {
      await Deno.writeTextFile(path, text);
      await refused(path, why);
    }
    await Deno.writeTextFile(path, SECRET);
    for (const mode of [0o640, 0o604, 0o620, 0o602]) {
      await Deno.chmod(path, mode);
      await refused(path, /other users can read or write it/);
    }
    await refused(`${path}.gone`, /No such file/);
    await refused("/dev/zero", /is no file of keys/);
    assert.throws(() => keyFilePath(SECRET, "/mnt"), /^[^=]*not a key$/);
    assert.throws(() => keyFilePath("/mnt/key", "/mnt/"), /the mount would cover it/);
  }));

testUnless(
  Deno.uid() === 0 ? null : "needs root",
  "another user's key file is refused",
  () =>
    withFile(async (path) => {
      await Deno.writeTextFile(path, SECRET);
      await Deno.chown(path, 4711, null);
      await refused(path, /belongs to user 4711/);
    }),
);
