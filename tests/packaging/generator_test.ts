/** What the generator makes of fstab. tests/site runs the result under systemd. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { priorityOf } from "../../cli/terminal/journal.ts";
import { testUnless } from "../helpers/needs.ts";

const GENERATOR = new URL("../../packaging/systemd/generator", import.meta.url).pathname;
const lack = existsSync("/lib/systemd/system-generators/systemd-fstab-generator")
  ? null
  : "no systemd";

testUnless(
  lack,
  "a line of fstab needs both devices, and neither logins nor a time limit wait",
  () => {
    const dir = Deno.makeTempDirSync();
    try {
      Deno.writeTextFileSync(
        `${dir}/fstab`,
        `# /srv/old /mnt/old scoutfs metadev_path=/dev/old 0 0
      /srv/data /mnt/a\\040b scoutfs metadev_path=PARTLABEL=meta,x-systemd.after=iscsi.service 0 0
      nas:/copies /srv/archive nfs defaults`,
      );
      const env = { SYSTEMD_FSTAB: `${dir}/fstab` };
      assert.ok(new Deno.Command(GENERATOR, { args: [dir, dir, dir], env }).outputSync().success);
      const read = (path: string) => Deno.readTextFileSync(`${dir}/${path}`);
      const mount = "mnt-a\\x20b.mount", unit = read(mount) + read(`${mount}.d/scoutfs.conf`);
      assert.match(unit, /^Requires=dev-disk-by\\x2dpartlabel-meta\.device$/m);
      assert.match(unit, /^After=iscsi\.service$/m);
      assert.match(unit, /^TimeoutSec=infinity$/m);
      assert.doesNotMatch(unit, /^Before=.*-fs\.target/m);
      assert.deepEqual(
        read("scoutfs-archive.service.d/scoutfs.conf").match(/(?<=^After=).*/gm),
        [mount, "srv-archive.mount"],
      );
      assert.ok(!existsSync(`${dir}/mnt-old.mount`));
      const [, pattern] = /^EnvironmentFile=\/run\/scoutfs\/units\/(.+)$/m.exec(
        read("scoutfs@fstab-mnt-a\\x20b.service.d/scoutfs.conf"),
      )!;
      assert.equal(pattern, String.raw`fstab-mnt-a\\x20b.conf`, "systemd reads it with glob(3)");
    } finally {
      Deno.removeSync(dir, { recursive: true });
    }
  },
);

Deno.test("a volume of /etc/scoutfs waits for the filesystem that holds its mount point", () => {
  const dir = Deno.makeTempDirSync();
  try {
    Deno.writeTextFileSync(`${dir}/plain.conf`, "DATA=/dev/sdc\nMOUNTPOINT=/srv/vol/\n");
    Deno.writeTextFileSync(`${dir}/quoted.conf`, 'MOUNTPOINT="/srv/100% full/vol"\r\n');
    Deno.writeTextFileSync(`${dir}/other.conf`, "FENCE=ipmi\n");
    const env = { SYSTEMD_FSTAB: "/dev/null", SCOUTFS_CONFIG_DIR: dir };
    assert.ok(new Deno.Command(GENERATOR, { args: [dir, dir, dir], env }).outputSync().success);
    const dropIn = (name: string) => `${dir}/scoutfs@${name}.service.d/scoutfs.conf`;
    assert.deepEqual(["plain", "quoted"].map((name) => Deno.readTextFileSync(dropIn(name))), [
      '[Unit]\nRequiresMountsFor="/srv"\n',
      '[Unit]\nRequiresMountsFor="/srv/100%% full"\n',
    ]);
    assert.ok(!existsSync(dropIn("other")));
  } finally {
    Deno.removeSync(dir, { recursive: true });
  }
});

Deno.test("the journal gets the priority that a line begins with", () => {
  const mount = "scoutfs f.6874bc.r.7a6c78";
  const lines = ["error: a", "warning: a", `${mount} error: a`, `${mount} warning: a`];
  assert.deepEqual(lines.map(priorityOf), [3, 4, 3, 4]);
  assert.deepEqual(["copied error: a", `${mount}: mounted`].map(priorityOf), [6, 6]);
});
