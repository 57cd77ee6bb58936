/**
 * Runs one script in a guest with one of Debian's kernels, for `main.ts` and `suite.ts`. The guest sees
 * this machine's programs and checkouts read-only at their usual paths, and has its own `/tmp`, `/var`,
 * `/run` and `/mnt`. `init.sh` is the guest's side.
 *
 * Invariants:
 * - A guest has no network but its own loopback, and no process of it outlives this process.
 * - Two guests never use one cache of Deno at once, because their file locks do not reach each other.
 */

import { existsSync } from "node:fs";
import { dirname } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { signal } from "../helpers/volume.ts";
import { root } from "../house/imports.ts";
import { CACHE, type KernelVersion } from "./debian.ts";
import type { Machine } from "./machines.ts";
import { sh } from "./system.ts";

/** The host provides disk space only as the guest uses it. */
const DISK = "64G";
/** A guest gets this long to report a job that hangs, before the guest itself counts as hung. */
const GRACE_SECONDS = 60;
const POLL_MS = 200;

export interface Job {
  readonly machine: Machine;
  readonly version: KernelVersion;
  /** Bash runs this script in the folder `cwd`. */
  readonly script: string;
  readonly cwd: string;
  readonly seconds?: number;
  readonly stop?: AbortSignal;
  /** Receives the script's output while the guest runs. */
  readonly onOutput: (bytes: Uint8Array) => void;
}

export interface JobResult {
  /** The script's exit status, or null if the script did not end. */
  readonly status: number | null;
  /** The kernel's warnings and errors. */
  readonly console: string;
}

export const quoted = (word: string): string => `'${word.replaceAll("'", `'\\''`)}'`;

const exportsOf = (env: Record<string, string>): string =>
  Object.entries(env).map(([name, value]) => `export ${name}=${quoted(value)}\n`).join("");

let npmCache: string | undefined;

/** Returns the host's folder of npm packages, after filling it, since a guest cannot download. */
function filledNpmCache(): string {
  if (npmCache !== undefined) return npmCache;
  const deno = `cd ${quoted(root)}; ${quoted(Deno.execPath())}`;
  const folder: string = JSON.parse(sh(`${deno} info --json`)).npmCache;
  // A dynamic import also asks for the registry's description of each package. `deno install`
  // skips that description if `deno task` has already fetched the package itself.
  const { imports } = JSON.parse(Deno.readTextFileSync(`${root}deno.json`));
  const described = Number(sh(`find ${quoted(folder)} -maxdepth 4 -name registry.json | wc -l`));
  const reload = described < Object.keys(imports).length ? "--reload=npm:" : "";
  sh(`${deno} install --quiet --frozen ${reload} >&2`);
  return npmCache = folder;
}

/** Locks the first cache of Deno that no other guest uses. Later guests find its compiled code. */
function claimDenoCache(): Disposable & { readonly nr: number; readonly path: string } {
  for (let nr = 0;; nr++) {
    const path = `${CACHE}/deno-${nr}`;
    Deno.mkdirSync(path, { recursive: true });
    const lock = Deno.openSync(`${path}.lock`, { create: true, write: true });
    if (lock.tryLockSync(true)) return { nr, path, [Symbol.dispose]: () => lock.close() };
    lock.close();
  }
}

function jobScript({ machine, script, cwd }: Job): string {
  const inherited = Object.entries(Deno.env.toObject())
    .filter(([name]) => /^(SCOUTFS_\w+|HOME|LANG|NO_COLOR)$/.test(name));
  const env = {
    SCOUTFS_IN_GUEST: "1",
    SCOUTFS_SLOWNESS: `${machine.slowness}`,
    ...Object.fromEntries(inherited),
    // The system's own programs come first, because wrappers such as pyenv's take seconds to start.
    PATH: `/guest/bin:/usr/sbin:/usr/bin:${Deno.env.get("PATH")}`,
    DENO_DIR: "/guest/deno",
    DENO_NO_UPDATE_CHECK: "1",
    // The host's home is read-only, and Chromium does not start without a place for its settings.
    XDG_CONFIG_HOME: "/var/tmp/config",
    ...machine.prefaults ? { LD_PRELOAD: "/guest/prefault.so" } : {},
  };
  return `${exportsOf(env)}cd ${quoted(cwd)} || exit\n${script}\n`;
}

/** Creates `disk` in `dir`, with all that the guest needs before it can see the host's files. */
function makeDisk(dir: string, job: Job, settings: Record<string, string>): void {
  const guest = `${dir}/root/guest`;
  Deno.mkdirSync(`${guest}/bin`, { recursive: true });
  Deno.writeTextFileSync(`${guest}/settings`, exportsOf(settings).replace(/^export /gm, ""));
  Deno.writeTextFileSync(`${guest}/job`, jobScript(job));
  Deno.symlinkSync(Deno.execPath(), `${guest}/bin/deno`);
  if (job.machine.prefaults) {
    const source = quoted(`${root}tests/kernels/prefault.c`);
    sh(`gcc -O2 -shared -fPIC -o ${quoted(`${guest}/prefault.so`)} ${source}`);
  }
  sh(`cd ${quoted(dir)}; mkdir root/dev
    cp "$(command -v busybox)" ${quoted(`${root}tests/kernels/init.sh`)} root/guest/
    mkfs.ext4 -q -O ^has_journal,^resize_inode,sparse_super2 -N 500000 -E nodiscard -d root disk ${DISK}`);
}

/**
 * The kernel and the guest's processes take turns, which is fastest when they share one processor.
 * Guests that run at the same time have different numbers, and so get different processors.
 */
function processorOf(guestNr: number): number {
  const mask = /^Cpus_allowed:\s*(\S+)/m.exec(Deno.readTextFileSync("/proc/self/status"))![1];
  const bits = [...BigInt(`0x${mask.replaceAll(",", "")}`).toString(2)].reverse();
  const allowed = bits.flatMap((bit, processor) => bit === "1" ? [processor] : []);
  return allowed[guestNr % allowed.length];
}

function boot(command: readonly string[], dir: string, guestNr: number): Deno.ChildProcess {
  return new Deno.Command("setpriv", {
    args: [
      // User-Mode Linux starts a process for each of the guest's. The namespace's end ends them all.
      ...["--pdeathsig", "KILL", "unshare", "--mount", "--net", "--pid", "--kill-child"],
      ...["taskset", "-c", `${processorOf(guestNr)}`],
      ...["setsid", "sh", "-c", '"$@" >console 2>&1; exit', "sh", ...command],
    ],
    cwd: dir,
    stdin: "null",
  }).spawn();
}

/** Passes on what is appended to a file, until the guest has ended. */
async function follow(path: string, guest: Deno.ChildProcess, job: Job): Promise<void> {
  using file = Deno.openSync(path);
  const ended = guest.status.then(() => true);
  for (let isLast = false; !isLast;) {
    isLast = await Promise.race([ended, pause(POLL_MS, false)]);
    const buffer = new Uint8Array(1 << 16);
    for (let n; (n = file.readSync(buffer)) !== null;) job.onOutput(buffer.slice(0, n));
  }
}

export async function runInGuest(job: Job): Promise<JobResult> {
  const { machine } = job, kernel = machine.kernel(job.version);
  using denoCache = claimDenoCache();
  using cleanup = new DisposableStack();
  const dir = Deno.makeTempDirSync({ prefix: "scoutfs-guest-" }), results = `${dir}/results`;
  cleanup.defer(() => Deno.removeSync(dir, { recursive: true }));
  Deno.mkdirSync(results);
  Deno.writeTextFileSync(`${results}/output`, "");
  makeDisk(dir, job, {
    MACHINE: machine.name,
    KERNEL: kernel,
    RESULTS: results,
    DENO_CACHE: denoCache.path,
    NPM_CACHE: filledNpmCache(),
    NEEDED_FOLDERS: [root, job.cwd, dirname(Deno.execPath())].join("\n"),
    SECONDS_ALLOWED: `${job.seconds ?? ""}`,
  });
  const command = machine.command(kernel, results);
  const guest = boot(command, dir, denoCache.nr), kill = () => signal(guest, "SIGKILL");
  job.stop?.addEventListener("abort", kill);
  cleanup.defer(() => job.stop?.removeEventListener("abort", kill));
  if (job.seconds !== undefined) {
    cleanup.adopt(setTimeout(kill, (job.seconds + GRACE_SECONDS) * 1000), clearTimeout);
  }
  await follow(`${results}/output`, guest, job);
  const status = `${results}/status`;
  return {
    status: existsSync(status) ? Number(Deno.readTextFileSync(status)) : null,
    console: Deno.readTextFileSync(`${dir}/console`),
  };
}
