/**
 * Builds a single executable that needs no Deno installation. It is written to `build/scoutfs`, or
 * to the path in the first argument.
 *
 * The script first tries `deno compile`, which has to download a runtime. If that fails, it builds
 * a shell stub followed by an archive of Deno, our source and its npm packages. That executable
 * unpacks itself once, into a cache folder named after the archive's hash, and runs from there.
 */

import { createHash } from "node:crypto";
import { readdirSync } from "node:fs";
import { copyProgram } from "../cli/install/program.ts";
import shipped from "../cli/install/shipped.json" with { type: "json" };

const ROOT = new URL("..", import.meta.url).pathname.replace(/\/$/, "");

const sourcesIn = (folder: string): string[] =>
  readdirSync(`${ROOT}/${folder}`, { recursive: true, encoding: "utf8" })
    .filter((name) => name.endsWith(".ts")).map((name) => `${folder}/${name}`);

function must(command: string, args: string[]): void {
  const done = new Deno.Command(command, { args, cwd: ROOT }).outputSync();
  if (!done.success) {
    throw new Error(`${command} ${args[0]}: ${new TextDecoder().decode(done.stderr).trim()}`);
  }
}

function compile(target: string): boolean {
  // `deno compile` follows only literal imports, and would miss the commands and the workers.
  const includes = shipped.folders.flatMap(sourcesIn).flatMap((path) => ["--include", path]);
  const args = ["compile", "-A", "--quiet", ...includes, "-o", target, "scoutfs.ts"];
  return new Deno.Command(Deno.execPath(), { args, cwd: ROOT, stderr: "null" }).outputSync()
    .success;
}

function stub(hash: string): string {
  return `#!/bin/sh
# scoutfs, with its runtime: unpacks once, then runs from the cache.
set -e
# Never in the home: that may lie on the volume, where the program itself would be released.
base="\${SCOUTFS_CACHE:-/var/cache/scoutfs}"
usable() { (umask 077; mkdir -p "$base" 2>/dev/null) && [ -w "$base" ]; }
if [ ! -e "$base/${hash}/ready" ] && ! usable; then
  # This is not root. Anybody may have made this name, and we run what is in it.
  base="\${SCOUTFS_CACHE:-\${TMPDIR:-/var/tmp}/scoutfs-$(id -u)}"
  if ! usable || [ -L "$base" ] || [ ! -O "$base" ]; then
    echo "scoutfs: cannot unpack into $base: set SCOUTFS_CACHE to a directory of your own" >&2
    exit 1
  fi
fi
dir="$base/${hash}"
if [ ! -e "$dir/ready" ]; then
  part=$(mktemp -d "$base/part.XXXXXX")
  tail -n +__LINES__ "$0" | gzip -dc | tar -x -C "$part"
  : > "$part/ready"
  # Whatever cleans /var/tmp of unread files takes "ready" first, and may leave the rest.
  if [ -d "$dir" ] && [ ! -e "$dir/ready" ]; then rm -rf "$dir"; fi
  mv -T "$part" "$dir" 2>/dev/null || rm -rf "$part"
fi
export DENO_DIR="$dir/cache" SCOUTFS_EXECUTABLE="$(readlink -f "$0")"
exec "$dir/packaging/launcher.sh" "$@"
`;
}

function pack(target: string): void {
  const dir = Deno.makeTempDirSync({ prefix: "scoutfs-pack-" });
  try {
    copyProgram(`${dir}/app`);
    const archive = `${dir}/archive.tgz`;
    must("sh", ["-c", `tar -c -C ${dir}/app $(ls ${dir}/app) | gzip -1 > ${archive}`]);
    const body = Deno.readFileSync(archive);
    const hash = createHash("sha256").update(body).digest("hex").slice(0, 16);
    const text = stub(hash);
    const head = text.replace("__LINES__", String(text.split("\n").length));
    Deno.writeFileSync(target, new TextEncoder().encode(head));
    Deno.writeFileSync(target, body, { append: true });
    Deno.chmodSync(target, 0o755);
  } finally {
    Deno.removeSync(dir, { recursive: true });
  }
}

const target = Deno.args[0] ?? `${ROOT}/build/scoutfs`;
Deno.mkdirSync(target.slice(0, target.lastIndexOf("/")), { recursive: true });
const how = compile(target) ? "compiled" : (pack(target), "self-extracting");
const size = (Deno.statSync(target).size / 2 ** 20).toFixed(0);
console.log(`${target}: ${how}, ${size} MiB`);
