/**
 * Provides a lasting path to the program, for helper scripts that start it later: at boot, without
 * a network, or with another home directory. A package installs the program permanently, and its
 * launcher sets SCOUTFS_COMMAND (packaging/launcher.sh). A checkout or npx's cache may be gone when
 * a helper runs, so from those places the program is copied, with the runtime and its npm packages:
 *
 *     DIR/bin/deno   DIR/dist/   DIR/node_modules/   DIR/packaging/launcher.sh
 */

import { EIO } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { layOutPackages, type Lock } from "./package_layout.ts";
import shipped from "./shipped.json" with { type: "json" };

const PROGRAM = [...shipped.folders, ...shipped.files, "deno.json"];
const LAUNCHER = "packaging/launcher.sh";
/** The file that marks a directory as our copy. Only such a directory is replaced or removed. */
const MARK = "installed-by-scoutfs";

/** Returns the command of an installed package, or null in a checkout or in npx's cache. */
export function installedCommand(): string | null {
  if (Deno.build.standalone) return Deno.execPath();
  // SCOUTFS_EXECUTABLE is set by the self-extracting executable (packaging/compile.ts).
  const command = Deno.env.get("SCOUTFS_EXECUTABLE") ?? Deno.env.get("SCOUTFS_COMMAND");
  return command === undefined || command.includes("/_npx/") ? null : command;
}

/** Copies the running program to `dir`; returns its command. */
export function copyProgram(dir: string): string {
  const root = decodeURIComponent(new URL("../..", import.meta.url).pathname);
  refuseForeign(dir);
  const made = `${dir}.new`;
  removeTree(made);
  for (const part of ["bin", "dist", "node_modules", "packaging"]) {
    Deno.mkdirSync(`${made}/${part}`, { recursive: true });
  }
  Deno.writeTextFileSync(`${made}/${MARK}`, "");
  copy(PROGRAM.map((name) => `${root}${name}`), `${made}/dist/`);
  copy(shipped.packaging.map((name) => `${root}packaging/${name}`), `${made}/packaging/`);
  copy([`${root}LICENSE`], made);
  copy([Deno.execPath()], `${made}/bin/deno`);
  copyPackages(root, `${made}/node_modules`);
  removeTree(dir);
  Deno.renameSync(made, dir);
  return `${dir}/${LAUNCHER}`;
}

/** Removes a copy; false if there was none. */
export function removeProgram(dir: string): boolean {
  if (!exists(dir)) return false;
  refuseForeign(dir);
  removeTree(dir);
  return true;
}

function refuseForeign(dir: string): void {
  if (exists(dir) && !exists(`${dir}/${MARK}`)) {
    throw new FsError(EIO, `${dir}: was not installed by scoutfs, left alone`);
  }
}

/** Copies the program's npm packages from the runtime's cache into a `node_modules` folder. */
function copyPackages(root: string, to: string): void {
  const { dependencies } = JSON.parse(Deno.readTextFileSync(`${root}package.json`)) as {
    dependencies: Record<string, string>;
  };
  const lock = JSON.parse(Deno.readTextFileSync(`${root}deno.lock`)) as Lock;
  // Fetch the packages that no command has loaded yet. A failure is ignored here, because the loop
  // below reports any package that is missing.
  new Deno.Command(Deno.execPath(), { args: ["install", "--frozen"], cwd: root }).outputSync();
  const { stdout } = new Deno.Command(Deno.execPath(), { args: ["info", "--json"] }).outputSync();
  const { npmCache } = JSON.parse(new TextDecoder().decode(stdout)) as { npmCache: string };
  const caches = [...Deno.readDirSync(npmCache)].map((e) => `${npmCache}/${e.name}`);
  for (const { name, version, folder, isOptional } of layOutPackages(dependencies, lock)) {
    const from = caches.map((cache) => `${cache}/${name}/${version}`).find(exists);
    // Optional packages for other platforms were never fetched.
    if (from === undefined && isOptional) continue;
    if (from === undefined) throw new FsError(EIO, `${name}@${version}: not in ${npmCache}`);
    Deno.mkdirSync(`${to}/${folder}`.replace(/\/[^/]*$/, ""), { recursive: true });
    copy([from], `${to}/${folder}`);
  }
}

function copy(from: readonly string[], to: string): void {
  const { success, stderr } = new Deno.Command("cp", { args: ["-RL", ...from, to] }).outputSync();
  if (!success) throw new FsError(EIO, new TextDecoder().decode(stderr).trim());
}

function removeTree(path: string): void {
  if (exists(path)) Deno.removeSync(path, { recursive: true });
}

function exists(path: string): boolean {
  try {
    Deno.lstatSync(path);
    return true;
  } catch (e) {
    if (e instanceof Deno.errors.NotFound) return false;
    throw e;
  }
}
