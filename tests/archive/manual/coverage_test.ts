/** No example of the manual is left out of the tests unnoticed. */

import assert from "node:assert/strict";
import { basename } from "node:path";
import { filesBelow, root } from "../../house/imports.ts";
import { examplesOf, examplesOn, isNamedBy, mismatchOf } from "./examples.ts";

/** The commands of tape need drives: tests/kernels/tape.ts has an emulator, and tape/ a model. */
const NOT_RUN = [
  "failures#take-a-drive-or-cartridge-out-of-service",

  // These set up a server, which is not this program.
  "s3#azure-google-cloud-and-sftp-through-rclone",
  "s3#a-self-signed-certificate",
  "../filesystem/gateways#samba",
  // tests/kernels/scsi.ts has disks with reservations.
  "../filesystem/fencing#by-scsi-reservations",
  "../filesystem/fencing#the-disks-stay-reserved",
  // These need the npm registry, as tests/packaging/install.ts does.
  "../filesystem/installing#build-the-packages",
  "../filesystem/installing#other-ways",
];

Deno.test("a test names each example, but for those that need hardware or other servers", () => {
  const names = filesBelow("tests/archive", ".ts").flatMap((file) =>
    Deno.readTextFileSync(root + file).match(/(?<=")[\w./-]+#[\w/-]+(?=")/g) ?? []
  ).concat(NOT_RUN);
  const pages = filesBelow("docs/archive", ".md").map((file) => basename(file, ".md"));
  const examples = [...pages, "../users", "../one-host"].filter((page) => page !== "tape").flatMap(
    examplesOn,
  );
  // tests/mount/manual_test.ts runs the blocks of these pages that show no output.
  for (const file of filesBelow("docs/filesystem", ".md")) {
    examples.push(
      ...examplesOn(`../filesystem/${basename(file, ".md")}`).filter((e) => e.at !== null),
    );
  }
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
