/**
 * Where the program is, for scripts that start it later: at boot, without a network, with another
 * home directory. Packages install it for good and say so by SCOUTFS_COMMAND
 * (packaging/launcher.sh). A checkout, and what npx fetched into its cache, may be gone by then: of
 * those a copy is made, with the runtime and the npm packages that it needs.
 *
 *     DIR/bin/deno   DIR/dist/   DIR/node_modules/   DIR/packaging/launcher.sh
 */

import { EIO } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import shipped from "./shipped.json" with { type: "json" };

const PROGRAM = [...shipped.folders, ...shipped.files, "deno.json"];
const LAUNCHER = "packaging/launcher.sh";
/** So that only what was made here is replaced or removed. */
const MARK = "installed-by-scoutfs";

/** The command of an installed package; null for a checkout, or what lies in npx's cache. */
export function installedCommand(): string | null {
  if (Deno.build.standalone) return Deno.execPath();
  // The first is that of an executable which unpacks itself (packaging/compile.ts).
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

interface Lock {
  readonly npm: Readonly<Record<string, LockedPackage>>;
}
interface LockedPackage {
  readonly dependencies?: readonly string[];
  readonly optionalDependencies?: readonly string[];
}

/** The npm packages that the program imports, from this runtime's cache, as npm would lay them. */
function copyPackages(root: string, to: string): void {
  const { dependencies } = JSON.parse(Deno.readTextFileSync(`${root}package.json`)) as {
    dependencies: Record<string, string>;
  };
  const lock = JSON.parse(Deno.readTextFileSync(`${root}deno.lock`)) as Lock;
  // A package that no command has loaded yet may not have been fetched. If this fails, it is named.
  new Deno.Command(Deno.execPath(), { args: ["install", "--frozen"], cwd: root }).outputSync();
  const { stdout } = new Deno.Command(Deno.execPath(), { args: ["info", "--json"] }).outputSync();
  const { npmCache } = JSON.parse(new TextDecoder().decode(stdout)) as { npmCache: string };
  const caches = [...Deno.readDirSync(npmCache)].map((e) => `${npmCache}/${e.name}`);
  const done = new Set<string>();
  const add = (wanted: string, optional: boolean): void => {
    const key = Object.keys(lock.npm).find((k) =>
      k === wanted || k.startsWith(`${wanted}@`) || k.startsWith(`${wanted}_`)
    );
    const [, name, version] = /^(@?[^@]+)@([^_]+)/.exec(key ?? "") ?? [];
    if (key === undefined || name === undefined || done.has(name)) return;
    done.add(name);
    const from = caches.map((cache) => `${cache}/${name}/${version}`).find(exists);
    // Those of other machines were never fetched.
    if (from === undefined && optional) return;
    if (from === undefined) throw new FsError(EIO, `${name}@${version}: not in ${npmCache}`);
    Deno.mkdirSync(`${to}/${name}`.replace(/\/[^/]*$/, ""), { recursive: true });
    copy([from], `${to}/${name}`);
    for (const next of lock.npm[key]?.dependencies ?? []) add(next, false);
    for (const next of lock.npm[key]?.optionalDependencies ?? []) add(next, true);
  };
  for (const [name, version] of Object.entries(dependencies)) add(`${name}@${version}`, false);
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
