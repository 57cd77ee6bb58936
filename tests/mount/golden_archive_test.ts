/**
 * Extents and archive attributes of every file of the reference's volume, as our commands print them
 * on a mount: line by line what the reference's commands printed on its own.
 */

import assert from "node:assert/strict";
import { runCommands } from "../helpers/commands.ts";
import { copyGolden, goldenTest } from "../helpers/golden.ts";
import { readManifest } from "../helpers/manifest.ts";
import { TestVolume, whyNoMounts } from "../helpers/volume.ts";

const why = whyNoMounts();

/** Lines by file. The manifest's bytes are read as Latin-1. */
function byFile(section: readonly string[]): [path: string, lines: string[]][] {
  const files: [string, string[]][] = [];
  for (const line of section) {
    if (line.startsWith("-- ")) files.push([line.slice(3), []]);
    else files.at(-1)?.[1].push(line);
  }
  return files.filter(([path]) => /^[\x20-\x7e]+$/.test(path));
}

goldenTest("extents and attributes of features-v2 are what the reference printed", async () => {
  const images = copyGolden("features-v2");
  const v = await TestVolume.of(images.meta, images.data);
  const printed = async (lines: string[][]): Promise<string[][]> =>
    (await runCommands(lines, { env: v.env })).map(({ code, out, err }, i) => {
      assert.deepEqual([code, err], [0, ""], lines[i]!.join(" "));
      return out.trimEnd().split("\n");
    });
  try {
    await v.mount();
    const manifest = readManifest("features-v2");
    const maps = byFile(manifest.section("get-fiemap"));
    assert.ok(maps.length > 20);
    const shown = await printed(maps.map(([path]) => ["get-fiemap", `${v.mnt}/${path}`]));
    maps.forEach(([path, lines], i) => {
      // The manifest has the first forty lines, and the last once more.
      assert.deepEqual([...shown[i]!.slice(0, 40), shown[i]!.at(-1)], lines, path);
    });

    const attributes = byFile(manifest.section("scoutfs stat"))
      .map(([path, lines]): [string, string] => [path, lines[0]!]);
    assert.ok(attributes.length > 80);
    const stats = await printed(attributes.map(([path]) => ["stat", `${v.mnt}/${path}`]));
    const more = await printed(
      attributes.map(([path]) => ["get-attr-x", `${v.mnt}/${path}`, "-r", "-t", "-p"]),
    );
    attributes.forEach(([path, line], i) => {
      const fields = stats[i]!.map((field) => field.replace(/ +/, " "));
      assert.equal([...fields, ...more[i]!, ""].join(";"), line, path);
    });
  } finally {
    await v.remove();
  }
}, why);
