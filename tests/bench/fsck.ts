/**
 * The time and memory of fsck on a generated volume in image files: a check, and the two repairs that
 * search the whole metadata device.
 *
 * `deno task bench fsck [INODES]`
 */

import assert from "node:assert/strict";
import { LG_SIZE, SM_SIZE, SUPER_BLKNO } from "../../format/constants.ts";
import type { Device } from "../../fs/io/device.ts";
import { openDevice } from "../../fs/sys/device.ts";
import { readSuperBlock } from "../../fs/volume/open.ts";
import { fsck, MAIN, text, withGenerated } from "../cli/fsck/program.ts";
import { ensurePackages } from "../setup.ts";

const CLEAN = 0, REPAIRED = 1;

/** The offset at which zeros make each loss. */
const LOSSES: Record<string, (meta: Device) => number> = {
  "root of the tree lost": (meta) => readSuperBlock(meta).fsRoot.ref.blkno * LG_SIZE,
  "super block lost": () => SUPER_BLKNO * SM_SIZE,
};

/** `dir` has the images. */
function printRow(dir: string, options: string, state: string, wantedCode: number): void {
  const command = [Deno.execPath(), "run", "-A", MAIN, "fsck", ...options.split(" ")];
  const args = ["-q", "-o", "usage", "-f", "%e %M", ...command, "meta", "data"];
  const { code, stdout, stderr } = new Deno.Command("time", { args, cwd: dir }).outputSync();
  assert.equal(code, wantedCode, text(stdout) + text(stderr));
  const [seconds, kib] = Deno.readTextFileSync(`${dir}/usage`).split(" ").map(Number);
  console.log(`| ${options} | ${state} | ${seconds.toFixed(1)} | ${Math.round(kib / 1024)} |`);
}

/** Of a volume that must be clean. */
async function countInodes(meta: string, data: string): Promise<number> {
  const { code, out, err } = await fsck("-n", "--json", meta, data);
  assert.equal(code, CLEAN, out + err);
  const { inodes } = JSON.parse(out.trim().split("\n").at(-1)!);
  assert.ok(inodes > 0, out);
  return inodes;
}

export async function benchFsck([count = "5000000"]: string[]): Promise<void> {
  const inodes = Number(count);
  assert.ok(Number.isInteger(inodes) && inodes >= 1000, "INODES is a number from 1000");
  ensurePackages(["time"]);
  console.log("| options | volume | seconds | MiB resident |\n| --- | --- | --- | --- |");
  for (const [nr, [loss, offsetIn]] of Object.entries(LOSSES).entries()) {
    await withGenerated(inodes, undefined, async (meta, data, dir) => {
      const before = await countInodes(meta, data);
      if (nr === 0) {
        for (const workers of [1, 2]) printRow(dir, `-n --workers ${workers}`, "clean", CLEAN);
      }
      const device = openDevice(meta, { write: true });
      device.write(device.allocBuffer(SM_SIZE).fill(0), offsetIn(device));
      device.close();
      printRow(dir, "-y --memory 128M", loss, REPAIRED);
      assert.equal(await countInodes(meta, data), before);
    });
  }
}
