/**
 * `fsck.scoutfs`, as fsck(8) calls it: one device, the other one by fstab; options; exit statuses.
 */

import assert from "node:assert/strict";
import { scoutfsLines } from "../../../cli/fsck/fstab.ts";
import { openDevice } from "../../../fs/sys/device.ts";
import { smallVolume, Surgeon } from "../../helpers/damage/repair_support.ts";
import { saveImage } from "../../helpers/images.ts";

const MAIN = new URL("../../../scoutfs.ts", import.meta.url).pathname;

Deno.test("fstab: devices of scoutfs lines", () => {
  const text = [
    "# /dev/a /x scoutfs metadev_path=/dev/b 0 0",
    "/dev/sda1 / ext4 defaults 0 1",
    "/dev/data\\0401  /mnt  scoutfs  rw,metadev_path=/dev/meta\\0401,quorum_slot_nr=0,_netdev 0 0",
    "UUID=12-34 /y scoutfs metadev_path=LABEL=m",
    "/dev/c /z scoutfs quorum_slot_nr=0 0 0",
    "",
  ].join("\n");
  assert.deepEqual(scoutfsLines(text), [
    { data: "/dev/data 1", meta: "/dev/meta 1" },
    { data: "/dev/disk/by-uuid/12-34", meta: "/dev/disk/by-label/m" },
  ]);
});

Deno.test("fsck.scoutfs: the installed helper checks and repairs by one device", async () => {
  const dir = await Deno.makeTempDir();
  const env = { LIBMOUNT_FSTAB: `${dir}/fstab` };
  const run = async (command: string, ...args: string[]) => {
    const { code, stdout, stderr } = await new Deno.Command(command, {
      args,
      env,
      stdin: "null",
    }).output();
    const text = (b: Uint8Array): string => new TextDecoder().decode(b);
    return { code, out: text(stdout) + text(stderr) };
  };
  try {
    await Deno.mkdir(`${dir}/sbin`);
    const installed = await run(
      Deno.execPath(),
      ...["run", "-A", MAIN, "install-mount-helper", "-d", `${dir}/sbin`],
    );
    assert.equal(installed.code, 0, installed.out);
    const helper = `${dir}/sbin/fsck.scoutfs`, meta = `${dir}/meta`, data = `${dir}/data`;
    const v = await smallVolume();
    saveImage(v.meta, meta);
    saveImage(v.data, data);
    await Deno.writeTextFile(env.LIBMOUNT_FSTAB, "/dev/x / ext4 defaults 0 0\n");
    const unknown = await run(helper, "-a", data);
    assert.equal(unknown.code, 8, unknown.out);
    assert.match(unknown.out, /its other device is unknown.*metadev_path/);

    const line = `${data} /mnt scoutfs metadev_path=${meta},quorum_slot_nr=0 0 0\n`;
    await Deno.writeTextFile(env.LIBMOUNT_FSTAB, line);
    assert.equal((await run(helper, "-a", "-C0", data)).code, 0, "at boot");
    assert.equal((await run(helper, "-n", meta)).code, 0, "the metadata device does as well");

    // fsck(8) itself finds the helper in PATH, and calls it with what follows the device.
    const path = { PATH: `${dir}/sbin:${Deno.env.get("PATH")}:/usr/sbin:/sbin` };
    const byFsck = await new Deno.Command("fsck", {
      args: ["-t", "scoutfs", data, "--", "-n"],
      env: { ...env, ...path },
      stdin: "null",
    }).output();
    const text = new TextDecoder().decode(byFsck.stdout) +
      new TextDecoder().decode(byFsck.stderr);
    assert.equal(byFsck.code, 0, text);
    assert.match(text, /no problems/);

    const dev = openDevice(meta, { write: true });
    const s = new Surgeon(dev);
    s.editSuper((sb) => sb.dataAlloc.totalLen += 7);
    s.editInode(v.inos.get("file3")!, (i) => i.flags = 0x4000);
    dev.close();
    assert.equal((await run(helper, "-f", "-n", data)).code, 4);
    assert.equal((await run(helper, "-a", data)).code, 1 | 4, "what loses nothing is repaired");
    const repaired = await run(helper, "-fy", data);
    assert.equal(repaired.code, 1, repaired.out);
    assert.equal((await run(helper, "-p", data)).code, 0);

    // Without the program nothing was checked, and least of all repaired.
    const script = await Deno.readTextFile(helper), lost = `${dir}/lost`;
    await Deno.writeTextFile(lost, script.replaceAll(`${dir}/lib/scoutfs`, `${dir}/gone`), {
      mode: 0o755,
    });
    const without = await run(lost, "-a", data);
    assert.equal(without.code, 128, without.out);
    assert.match(without.out, /the program cannot be run:[^]*gone/);

    // A volume that is in use is left alone, -f or not.
    const running = openDevice(meta, { write: true });
    const block = running.allocBuffer(4096);
    running.read(block, 17 * 4096);
    const q = new DataView(block.buffer, block.byteOffset);
    q.setBigUint64(40, q.getBigUint64(240, true) + 1n, true);
    running.write(block, 17 * 4096);
    running.close();
    for (const words of [["-f", "-y"], ["-yf"]]) {
      const used = await run(helper, ...words, data);
      assert.equal(used.code, 8, used.out);
      assert.match(used.out, /may be mounted somewhere/);
    }
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
