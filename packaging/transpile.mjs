/**
 * Makes JavaScript of the program's TypeScript, file by file, in the folder of its argument: Deno runs no
 * TypeScript below node_modules, where installed packages are. Runs in Node and in Deno.
 */

import { execFileSync } from "node:child_process";
import { copyFileSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";

const ROOT = fileURLToPath(new URL("..", import.meta.url)).replace(/\/$/, "");
const ESBUILD = "esbuild@0.28.2";
const TYPESCRIPT = "typescript@7.1.2";
const SHIPPED = "cli/install/shipped.json";
/** What files call each other: in imports, and where workers are started. */
const RELATIVE_TS = /(["'`])(\.{1,2}\/[^"'`\n]*)\.ts\1/g;

/** @param {string[]} args */
function npx(args) {
  execFileSync("npx", ["--yes", ...args], {
    cwd: ROOT,
    // npm tells its scripts how it was called: `npm install -g` must not make this global too.
    env: Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^npm_/i.test(name))),
    stdio: "inherit",
  });
}

/**
 * @param {string} dir
 * @param {string} ending Of the files below it whose imports are to name JavaScript.
 */
function renameImports(dir, ending) {
  const names = readdirSync(dir, { recursive: true, encoding: "utf8" });
  for (const path of names.filter((name) => name.endsWith(ending)).map((n) => `${dir}/${n}`)) {
    writeFileSync(path, readFileSync(path, "utf8").replace(RELATIVE_TS, "$1$2.js$1"));
  }
}

/** @param {string} to Gets the library's types. Checking them is Deno's job. */
function declare(to) {
  const options = "--declaration --emitDeclarationOnly --noCheck --strict -t esnext -m nodenext";
  npx(["-p", TYPESCRIPT, "--", "tsc", ...options.split(" "), "--outDir", to, "mod.ts"]);
  renameImports(to, ".d.ts");
}

/** @param {string} to An absolute path. */
export function transpile(to) {
  const { files, folders } = JSON.parse(readFileSync(`${ROOT}/${SHIPPED}`, "utf8"));
  for (const folder of folders) {
    const names = readdirSync(`${ROOT}/${folder}`, { recursive: true, encoding: "utf8" });
    files.push(...names.filter((name) => name.endsWith(".ts")).map((name) => `${folder}/${name}`));
  }
  const options = [`--outdir=${to}`, "--outbase=.", "--format=esm", "--target=esnext"];
  npx([ESBUILD, ...options, "--log-level=warning", ...files]);
  renameImports(to, ".js");
  copyFileSync(`${ROOT}/${SHIPPED}`, `${to}/${SHIPPED}`);
  const { name, version, license } = JSON.parse(readFileSync(`${ROOT}/deno.json`, "utf8"));
  writeFileSync(`${to}/deno.json`, JSON.stringify({ name, version, license }) + "\n");
}

/**
 * A global install from git without `--install-links` leaves a link to npm's temporary clone, which
 * npm then removes, and reports success. We do not advise that flag: to build the clone, npm starts a
 * second npm, which inherits `-g` and replaces the directory that the first one is still filling.
 */
function refuseLinkToClone() {
  const { npm_config_global, npm_config_location, npm_config_install_links } = process.env;
  const isGlobal = npm_config_global === "true" || npm_config_location === "global";
  if (!isGlobal || npm_config_install_links === "true" || !/\/git-clone[^/]*$/.test(ROOT)) return;
  console.error(
    "scoutfs: to install from git, run 'npm pack git+URL', then 'npm install -g' on the file it makes",
  );
  process.exit(1);
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  refuseLinkToClone();
  const to = resolve(process.argv[2] ?? `${ROOT}/dist`);
  transpile(to);
  declare(to);
}
