/**
 * Makes JavaScript of the program's TypeScript, file by file, in the folder of its argument: Deno runs no
 * TypeScript below node_modules, where installed packages are. Runs in Node and in Deno.
 */

import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";

const ROOT = fileURLToPath(new URL("..", import.meta.url)).replace(/\/$/, "");
const ESBUILD = "esbuild@0.28.2";
const FOLDERS = ["archive", "cli", "format", "fs", "net"];
/** What files call each other: in imports, and where workers are started. */
const RELATIVE_TS = /(["'`])(\.{1,2}\/[^"'`\n]*)\.ts\1/g;

/** @param {string} to An absolute path. */
export function transpile(to) {
  const files = ["scoutfs.ts", "mod.ts"];
  for (const folder of FOLDERS) {
    const names = readdirSync(`${ROOT}/${folder}`, { recursive: true, encoding: "utf8" });
    files.push(...names.filter((name) => name.endsWith(".ts")).map((name) => `${folder}/${name}`));
  }
  const options = [`--outdir=${to}`, "--outbase=.", "--format=esm", "--target=esnext"];
  execFileSync("npx", ["--yes", ESBUILD, ...options, "--log-level=warning", ...files], {
    cwd: ROOT,
    // npm tells its scripts how it was called: `npm install -g` must not make this global too.
    env: Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^npm_/i.test(name))),
    stdio: "inherit",
  });
  for (const file of files) {
    const path = `${to}/${file.replace(/\.ts$/, ".js")}`;
    writeFileSync(path, readFileSync(path, "utf8").replace(RELATIVE_TS, "$1$2.js$1"));
  }
  const { name, version, license } = JSON.parse(readFileSync(`${ROOT}/deno.json`, "utf8"));
  writeFileSync(`${to}/deno.json`, JSON.stringify({ name, version, license }) + "\n");
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  transpile(resolve(process.argv[2] ?? `${ROOT}/dist`));
}
