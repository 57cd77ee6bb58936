/** No example of the archive's manual is left out of the tests unnoticed. */

import assert from "node:assert/strict";
import { basename } from "node:path";
import { filesBelow, root } from "../../house/imports.ts";
import { examplesOf, examplesOn, isNamedBy, mismatchOf } from "./examples.ts";

/** The commands of tape need drives: tests/kernels/tape.ts has an emulator, and tape/ a model. */
const NOT_RUN = [
  "failures#take-a-drive-or-cartridge-out-of-service",
  "leaving#tapes",
  // These set up a server, which is not this program.
  "s3#azure-google-cloud-and-sftp-through-rclone",
  "s3#a-self-signed-certificate",
];

Deno.test("a test names each example, but for those of tape and of other servers", () => {
  const names = filesBelow("tests/archive", ".ts").flatMap((file) =>
    Deno.readTextFileSync(root + file).match(/(?<=")[\w./-]+#[\w/-]+(?=")/g) ?? []
  ).concat(NOT_RUN);
  const pages = filesBelow("docs/archive", ".md").map((file) => basename(file, ".md"));
  const examples = [...pages, "../users"].filter((page) => page !== "tape").flatMap(examplesOn);
  const left = examples.filter((example) => !names.some((name) => isNamedBy(name, example)));
  assert.deepEqual([...new Set(left.map(({ block }) => block))], []);
});

Deno.test("output may differ in its ids and times, and in nothing else", {
  ignore: Deno.env.has("SCOUTFS_SHOW"),
}, () => {
  const [example] = examplesOf("setting-up#try-it"), { shown } = example;
  const withPack = (id: string) => shown.replace(/(?<=pack +)\w+/, id);
  assert.equal(mismatchOf(example, withPack("0123456789abcdef")), null);
  for (const wrong of [withPack("none"), shown.replace("2 files", "3 files"), `${shown}more\n`]) {
    assert.notEqual(mismatchOf(example, wrong), null);
  }
});
