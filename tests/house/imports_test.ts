/** The rooms of docs/developers/architecture.md: who may import whom, and no circles. */

import assert from "node:assert/strict";
import { circles, importsOf, sourceImports } from "./imports.ts";

/**
 * Every folder with the rooms that its files may import besides their own. A file belongs to the
 * longest entry that its path begins with.
 */
const TREES = ["format/", "fs/io/", "fs/trees/"];
const ENGINE = [...TREES, "fs/engine/"];
const VOLUME = [...TREES, "fs/volume/"];
/** The folders of the archive that are named, and what all of them may import. */
const archive = (...folders: string[]) =>
  ["format/", "fs/io/", "fs/live/"].concat(folders.map((folder) => `archive/${folder}/`));
const FORMATS = ["policy", "base", "pack", "catalog"];
const DATA = [...FORMATS, "state", "copies", "index", "read", "space", "stage"];
const MAY_IMPORT: Record<string, string[]> = {
  "format/": [],
  "fs/io/": ["format/"],
  "fs/sys/": ["format/", "fs/io/"],
  "fs/live/": ["format/", "fs/io/", "fs/sys/"],
  "fs/trees/": ["format/", "fs/io/"],
  "fs/engine/": TREES,
  "fs/ops/": ENGINE,
  "fs/background/": [...ENGINE, "fs/ops/"],
  "fs/ioctl/": [...ENGINE, "fs/ops/"],
  "fs/fuse/": [...ENGINE, "fs/ops/", "fs/ioctl/", "fs/sys/"],
  "fs/mounted.ts": [...ENGINE, "fs/ops/", "fs/background/"],
  "fs/volume/": TREES,
  "fs/check/": VOLUME,
  "fs/repair/": [...VOLUME, "fs/check/"],
  "net/": TREES,
  "archive/policy/": archive(),
  "archive/base/": archive("policy"),
  "archive/pack/": archive("policy", "base"),
  "archive/targets/": [...archive("policy", "base", "pack"), "fs/sys/"],
  "archive/sources/": [...archive("policy", "base", "pack", "targets"), "fs/sys/"],
  "archive/catalog/": archive("policy", "base", "pack"),
  "archive/state/": archive(...FORMATS),
  "archive/copies/": archive(...FORMATS, "state"),
  "archive/index/": archive(...FORMATS, "state", "copies"),
  "archive/read/": archive(...FORMATS, "state", "copies", "index"),
  "archive/space/": archive(...FORMATS, "state", "copies", "read"),
  "archive/stage/": archive(...FORMATS, "state", "copies", "read", "space"),
  "archive/points/": archive(...FORMATS, "state", "index"),
  "archive/nodes/": archive(...DATA),
  "archive/copy/": archive(...DATA, "nodes"),
  "archive/restore/": archive(...DATA, "points"),
  "archive/export/": [...archive(...DATA, "restore"), "fs/sys/"],
  "archive/past/": archive(...DATA, "restore"),
  "archive/import/": archive(...DATA, "restore"),
  "archive/query/": archive(...DATA, "restore"),
  "archive/requests/": archive(...DATA, "nodes", "query"),
  "archive/verify/": archive(...DATA, "points", "copy", "restore"),
  "archive/reclaim/": archive(...DATA, "points", "copy", "restore", "verify"),
  "archive/agent/": archive(
    ...DATA,
    "points",
    "nodes",
    "copy",
    "restore",
    "import",
    "verify",
    "reclaim",
    "query",
    "requests",
  ),
  "archive/serve/": archive(...DATA, "query", "requests", "agent"),
  "cli/": ["format/", "fs/", "net/", "archive/", "mod.ts"],
  "packaging/": ["cli/"],
  "mod.ts": ["format/", "fs/", "cli/archive/library.ts"],
  "scoutfs.ts": ["cli/"],
};

function roomOf(file: string): string {
  const rooms = Object.keys(MAY_IMPORT).filter((room) => file.startsWith(room));
  assert.notEqual(rooms.length, 0, `${file} is in no room`);
  return rooms.reduce((a, b) => (b.length > a.length ? b : a));
}

/** Imports that the table forbids, each as `file imports file`. */
function forbidden(imports: Map<string, string[]>): string[] {
  const found: string[] = [];
  for (const [file, targets] of imports) {
    const room = roomOf(file);
    const allowed = [room, ...MAY_IMPORT[room]];
    for (const target of targets) {
      if (!allowed.some((a) => target.startsWith(a))) found.push(`${file} imports ${target}`);
    }
  }
  return found;
}

Deno.test("files import only what their room may know", () => {
  const imports = sourceImports();
  assert.ok(imports.size > 200, "the sources were found");
  assert.deepEqual(forbidden(imports), []);
});

Deno.test("no files import each other in a circle", () => {
  assert.deepEqual(circles(sourceImports()), []);
});

Deno.test("the reader of imports sees every form, and both rules can fail", () => {
  const text = `import { a } from "./a.ts";
import type { B } from "../trees/b.ts";
export * from "../../format/c.ts";
new Worker(new URL("./w.ts", import.meta.url));
const later = await import("./late.ts");`;
  assert.deepEqual(importsOf("fs/engine/x.ts", text), [
    "fs/engine/a.ts",
    "fs/trees/b.ts",
    "format/c.ts",
    "fs/engine/w.ts",
    "fs/engine/late.ts",
  ]);
  const wrong = new Map([["format/a.ts", ["fs/io/b.ts"]], ["fs/io/b.ts", ["format/a.ts"]]]);
  assert.deepEqual(forbidden(wrong), ["format/a.ts imports fs/io/b.ts"]);
  assert.deepEqual(circles(wrong), [["format/a.ts", "fs/io/b.ts"]]);
});
