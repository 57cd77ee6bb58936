/**
 * What our commands print on a mounted copy of the reference's volume equals, line by line, what the
 * reference's commands printed on its own mount.
 */

import assert from "node:assert/strict";
import { runCommands } from "../helpers/commands.ts";
import { copyGolden, goldenTest } from "../helpers/golden.ts";
import { readManifest } from "../helpers/manifest.ts";
import { TestVolume, whyNoMounts } from "../helpers/volume.ts";

const why = whyNoMounts();

const SEARCHES = ["one", "common", "gone"].map((name) => `scoutfs.srch.${name}`)
  .concat(["two", "five"].map((name) => `scoutfs.hide.srch.${name}`));

/** Command lines, each with the section of the manifest that has its output. */
function commandLines(mnt: string): [args: string[], section: string][] {
  return [
    ...SEARCHES.map((name): [string[], string] => [
      ["search-xattrs", name, mnt],
      `search-xattrs ${name}`,
    ]),
    [["read-xattr-totals", "-p", mnt], "read-xattr-totals"],
    [["read-xattr-index", "-p", mnt], "read-xattr-index"],
    [["quota-list", "-p", mnt], "quota-list"],
    [["get-allocated-inos", "-i", "1", "-s", mnt], "allocated inos"],
  ];
}

/** Names of `.hide.` xattrs by file, as the manifest has them. */
function hiddenNames(section: string[]): Map<string, string[]> {
  const hidden = new Map<string, string[]>();
  let path = "";
  for (const line of section) {
    if (line.startsWith("-- ")) path = line.slice(3);
    if (line.startsWith("hidden: ")) hidden.set(path, [...hidden.get(path) ?? [], line.slice(8)]);
  }
  assert.ok(hidden.size > 0);
  return hidden;
}

goldenTest("commands print what the reference's printed on features-v2", async () => {
  const images = copyGolden("features-v2");
  const v = await TestVolume.of(images.meta, images.data);
  const lines = async (all: string[][]): Promise<string[][]> =>
    (await runCommands(all, { env: v.env })).map(({ code, out, err }, i) => {
      assert.deepEqual([code, err], [0, ""], all[i]!.join(" "));
      return out.split("\n").filter((line) => line !== "");
    });
  try {
    await v.mount();
    const manifest = readManifest("features-v2");
    const all = commandLines(v.mnt);
    (await lines(all.map(([args]) => args))).forEach((printed, i) => {
      assert.deepEqual(printed, manifest.section(all[i]![1]), all[i]![0].join(" "));
    });
    const inos = ["11264", "1024"];
    const referring = await lines(inos.flatMap((ino) => [
      ["get-referring-entries", ino, "-p", v.mnt],
      ["ino-path", "-p", v.mnt, ino],
    ]));
    assert.deepEqual(
      inos.flatMap((ino, i) => [`-- ino ${ino}`, ...referring[2 * i]!, ...referring[2 * i + 1]!]),
      manifest.section("referring entries"),
    );
    const hidden = hiddenNames(manifest.section("scoutfs stat"));
    assert.deepEqual(
      await lines([...hidden.keys()].map((path) => ["list-hidden-xattrs", `${v.mnt}/${path}`])),
      [...hidden.values()],
    );
  } finally {
    await v.remove();
  }
}, why);
