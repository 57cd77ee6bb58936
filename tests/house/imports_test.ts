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
/** The parts of the archive that are named, and what all of them may import. */
const archive = (...parts: string[]) =>
  ["format/", "fs/io/", "fs/live/", "archive/base/"].concat(parts.map((part) => `archive/${part}`));
const stored = (...folders: string[]) => archive(...folders.map((folder) => `stored/${folder}/`));
/** All of `stored/` but the targets and sources, which are known by their interfaces. */
const RECORDS = stored("pack", "catalog", "state", "copies", "index");
const POINTS = "archive/stored/points/", TREE = "archive/stored/tree/";
const transfer = (
  ...folders: string[]
) => [...RECORDS, "archive/agent.ts", ...folders.map((f) => `archive/transfer/${f}/`)];
const STAGING = ["read", "space", "stage"];
const UPKEEP = [
  ...transfer(...STAGING, "copy", "history", "restore_plan", "restore"),
  POINTS,
  "archive/upkeep/live_set.ts",
];
const WORK = [...RECORDS, POINTS, TREE, ...archive("agent.ts", "transfer/", "upkeep/")];
const HOST = [
  ...archive("stored/", "agent.ts", "transfer/", "upkeep/", "service/", "agent/"),
  "fs/sys/",
];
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
  "archive/base/policy/": ["format/", "fs/io/", "fs/live/"],
  "archive/base/": archive(),
  "archive/stored/pack/": archive(),
  "archive/stored/targets/": [...stored("pack"), "fs/sys/"],
  "archive/stored/sources/": [...stored("pack", "targets"), "fs/sys/"],
  "archive/stored/catalog/": stored("pack"),
  "archive/stored/state/": stored("pack", "catalog"),
  "archive/stored/copies/": stored("pack", "catalog", "state"),
  "archive/stored/index/": RECORDS,
  "archive/stored/points/": stored("pack", "catalog", "state", "index"),
  "archive/stored/tree/": stored("pack", "catalog", "state", "index"),
  "archive/agent.ts": RECORDS,
  "archive/transfer/read/": transfer(),
  "archive/transfer/history/": [...transfer("read"), POINTS],
  "archive/transfer/restore_plan/": transfer("history"),
  "archive/transfer/export/": [...transfer("read", "history", "restore_plan"), "fs/sys/"],
  "archive/transfer/past/": transfer("read", "history"),
  "archive/transfer/space/": [...transfer("read"), TREE],
  "archive/transfer/stage/": transfer("read", "space"),
  "archive/transfer/nodes/": transfer(...STAGING),
  "archive/transfer/copy/": transfer(...STAGING, "nodes"),
  "archive/transfer/inode_builder/": transfer("history", "stage"),
  "archive/transfer/restore/": transfer("read", "history", "restore_plan", "inode_builder"),
  "archive/transfer/import/": [...transfer("read", "history", "inode_builder"), POINTS],
  "archive/upkeep/live_set.ts": [...RECORDS, POINTS],
  "archive/upkeep/verify/": UPKEEP,
  "archive/upkeep/reclaim/": [...UPKEEP, "archive/upkeep/verify/"],
  "archive/service/query/": [...transfer(...STAGING, "history"), POINTS, TREE],
  "archive/service/requests/": [...transfer(...STAGING, "nodes"), TREE, "archive/service/query/"],
  "archive/service/status/": [...WORK, ...archive("service/query/", "service/requests/")],
  "archive/service/serve/": [...transfer(...STAGING), TREE, "archive/service/"],
  "archive/agent/": [...WORK, "archive/service/"],
  "archive/host/": [...HOST, "fs/fuse/mount.ts"],
  "cli/": ["format/", "fs/", "net/", "archive/", "mod.ts"],
  "packaging/": ["cli/"],
  "mod.ts": ["format/", "fs/", "archive/host/client/library.ts"],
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

Deno.test("the library loads no command, by any chain of imports", () => {
  const imports = sourceImports(), loaded = new Set(["mod.ts"]);
  for (const file of loaded) for (const next of imports.get(file) ?? []) loaded.add(next);
  assert.ok(loaded.has("archive/host/env.ts"), "the archive was reached");
  assert.deepEqual([...loaded].filter((file) => file.startsWith("cli/")), []);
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
