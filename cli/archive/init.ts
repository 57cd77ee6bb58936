/** `scoutfs archive init`, and the configuration that it can write. */

import { lookup } from "node:dns/promises";
import { dirname, resolve } from "node:path";
import { isTargetFailure } from "../../archive/base/errors.ts";
import { NEWEST_FORMAT } from "../../archive/base/format.ts";
import { type Config, parseConfig } from "../../archive/base/policy/config.ts";
import { requireNoNewFlaw } from "../../archive/base/policy/flaws.ts";
import { DEFAULT_SPOOL } from "../../archive/base/policy/schema.ts";
import { extendLocksIfDue } from "../../archive/upkeep/reclaim/locks.ts";
import { Home } from "../../archive/stored/state/home.ts";
import { initArchive } from "../../archive/stored/state/ownership.ts";
import { errnoOfCall, reasonOfCall } from "../../archive/stored/targets/disk_file.ts";
import { bytesOfText, textOfBytes } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { isLoopback } from "../../fs/sys/listen_address.ts";
import { exists, removeFile } from "../../fs/sys/paths.ts";
import { invalidValue, UsageError } from "../terminal/command.ts";
import { type HostEnv, openEnv, readConfig } from "../../archive/host/env.ts";
import { placeOf } from "../../archive/host/places.ts";
import { readSmallFile } from "../../fs/sys/small_file.ts";
import { blockingUsers } from "../../archive/host/users.ts";
import { requirePrivateCredentials } from "./credentials.ts";
import type { DryRun, Report } from "./report.ts";
import {
  deviceAt,
  lostAtReboot,
  overlapAmong,
  whyHiddenLater,
  whyLostWithHost,
} from "./target_place.ts";

interface InitOptions extends DryRun {
  readonly mount?: string;
  readonly directory?: string;
  readonly s3?: string;
  readonly encrypt?: string;
  readonly plain?: boolean;
  readonly systemDisk?: boolean;
  readonly spool?: string;
  readonly replace?: readonly string[];
  readonly format?: string;
}

function quoted(path: string): string {
  if (!path.isWellFormed()) {
    throw invalidValue(`${path}: a path in the configuration must be UTF-8`);
  }
  return JSON.stringify(resolve(path));
}

/** Returns the settings of the one target that the options name, or null if they name none. */
function targetText({ directory, s3, encrypt }: InitOptions, configPath: string): string | null {
  if (directory && s3) throw new UsageError("--directory and --s3 exclude each other");
  const key = encrypt === undefined ? "" : `, encrypt = ${quoted(encrypt)}`;
  if (!s3) return directory ? `directory = ${quoted(directory)}${key}` : null;
  const credentials = quoted(`${dirname(configPath)}/s3.key`);
  return `s3 = ${JSON.stringify(s3)}, credentials = ${credentials}${key}`;
}

const configText = (
  mount: string,
  target: string,
  spool: string,
): string => `# The archive of one ScoutFS volume: see scoutfs-archive.toml(5).
# Keep a copy elsewhere: this file and one target restore a lost volume.
mount = ${quoted(mount)}

# Packs are assembled here. Losing it loses nothing.
spool = ${quoted(spool)}

# A file is copied when it has not changed for this long.
settle = "10m"

# When the data device fills, the files that were not read for longest are released.
release = { above = "85%", down_to = "70%" }

# How often a restore point is written, and how far back a restore can go.
catalog = { every = "15m", keep = "90d" }

# Prometheus metrics, at /metrics.
# metrics = "127.0.0.1:9470"

# After adding a target, run \`scoutfs archive init\`.
[target]
main = { ${target} }
# cloud = { s3 = "https://s3.example.org/bucket", credentials = "/etc/scoutfs/s3.key" }
# A new target can have: compress = "zstd", encrypt = "/etc/scoutfs/archive.key" (from age-keygen)

# Without rules, every file goes to all targets. With rules, the first that matches counts,
# and the last must match every file.
# [[rule]]
# path = "scratch/**"
# copies = []
#
# [[rule]]
# copies = ["main"]
`;

/**
 * Creates the configuration file and returns true. Returns false if the file already has exactly
 * this text, and throws if it has any other.
 */
function writeNew(path: string, text: string): boolean {
  if (!path.isWellFormed()) {
    throw invalidValue(`${path}: the name of a new configuration must be UTF-8`);
  }
  try {
    if (!exists(path)) {
      Deno.mkdirSync(dirname(path), { recursive: true });
      Deno.writeTextFileSync(path, text, { createNew: true, mode: 0o644 });
      return true;
    }
    if (textOfBytes(readSmallFile(path)) === text) return false;
  } catch (e) {
    throw new FsError(errnoOfCall(e), `cannot write ${path}: ${reasonOfCall(e)}`);
  }
  throw invalidValue(`${path} exists: edit it, and run init without --mount and --directory`);
}

async function initialize(
  env: HostEnv,
  replace: readonly string[],
  format?: number,
): Promise<string> {
  using trial = env.spool.create();
  await trial.write(new Uint8Array(1), 0);
  const archive = await initArchive(env, replace, format);
  // Lock the objects that a bucket already held before `lock_for` was configured.
  for (const target of env.targets.values()) {
    if (target.locks) await extendLocksIfDue(archive, target, { isUrgent: true });
  }
  return archive.id;
}

const directoriesOf = ({ targets }: Config): Map<string, string> =>
  new Map([...targets].flatMap(([name, t]) => "directory" in t ? [[name, t.directory]] : []));

async function requireUsableDirectories(config: Config): Promise<void> {
  const directories = directoriesOf(config);
  for (const [name, directory] of directories) {
    const why = whyHiddenLater(directory);
    if (why !== null) throw invalidValue(`target ${name}: ${why}`);
  }
  const fleeting = await lostAtReboot(directories, config.mount);
  if (fleeting !== null) {
    const why =
      "lies in memory, and would be lost at the next reboot: choose a directory on a disk";
    throw invalidValue(`target ${fleeting}: ${directories.get(fleeting)} ${why}`);
  }
  const overlap = await overlapAmong(directories);
  if (overlap === null) return;
  const { inner, outer } = overlap;
  throw invalidValue(`target ${inner}: ${directories.get(inner)} lies in target ${outer}`);
}

/** Throws if a rule would put all copies of its files on the system disk. */
async function requireCopyElsewhere(config: Config): Promise<void> {
  const directories = directoriesOf(config);
  for (const { copies } of config.policy.rules) {
    // A directory that does not answer is on some server, and must not be looked at again.
    const found = await Promise.all(
      copies.flatMap((name) => directories.get(name) ?? []).map(placeOf),
    );
    const places = found.flatMap((place) => place?.real ?? []);
    if (places.length < copies.length) continue;
    const why = whyLostWithHost(places, deviceAt(config.mount));
    if (why !== null) throw invalidValue(`target ${copies.join(" and ")}: ${why}`);
  }
}

/** Locked packs alone bring no file's name back after an intruder has deleted the restore points. */
function requireLockedPoints({ targets, policy }: Config): void {
  const locked = [...targets].filter(([, t]) => "s3" in t && t.lock_for !== undefined).map((
    [name],
  ) => name);
  if (locked.length === 0 || locked.some((name) => policy.catalog.targets.includes(name))) return;
  throw invalidValue(`no restore point would be locked: add ${locked[0]} to catalog.targets`);
}

/** Whether a URL's host has only loopback addresses. A name that cannot be resolved may have others. */
const isThisHost = (hostname: string): Promise<boolean> =>
  lookup(hostname.replace(/^\[|\]$/g, ""), { all: true })
    .then((found) => found.every(({ address }) => isLoopback(address)), () => false);

/** Throws if a new target's packs would cross the network with neither TLS nor encryption. */
async function requirePrivateTransport({ config, volume }: HostEnv): Promise<void> {
  const home = await Home.find(volume);
  for (const [name, target] of config.targets) {
    if (!("s3" in target) || target.encrypt !== undefined) continue;
    const { protocol, hostname } = new URL(target.s3.endpoint);
    if (protocol !== "http:" || await home?.get(`target.${name}`) || await isThisHost(hostname)) {
      continue;
    }
    // A volume without an archive may be the replacement of a lost one, which needs no `init`.
    const advice = "use https://, set `encrypt`, or accept that with --plain" +
      (await home?.get("id")
        ? ""
        : ". To recover a lost volume, run `scoutfs archive restore --all`");
    throw invalidValue(`target ${name}: all files would cross the network unencrypted: ${advice}`);
  }
}

export async function init(report: Report, options: InitOptions): Promise<void> {
  const { mount, directory, s3, spool, replace = [], format, dryRun } = options;
  if (format !== undefined && !(/^[1-9]$/.test(format) && +format <= NEWEST_FORMAT)) {
    throw invalidValue(`--format ${format}: the formats are 1 to ${NEWEST_FORMAT}`);
  }
  const path = report.options.config, wanted = format === undefined ? undefined : +format;
  const target = targetText(options, path);
  const text = mount && target ? configText(mount, target, spool || DEFAULT_SPOOL) : null;
  if (text === null && (mount ?? directory ?? s3 ?? spool ?? options.encrypt) !== undefined) {
    throw new UsageError(
      "writing a configuration needs both --mount and --directory, or --mount and --s3",
    );
  }
  if (options.encrypt !== undefined && options.plain) {
    throw new UsageError("--encrypt and --plain exclude each other");
  }
  if (s3 && options.encrypt === undefined && !options.plain) {
    throw new UsageError(
      "--s3 needs --encrypt with a key file, or --plain to let the bucket's provider read all files",
    );
  }
  const config = text === null
    ? readConfig(path)
    : parseConfig(path, bytesOfText(text), blockingUsers());
  requireNoNewFlaw(config.policy);
  requireLockedPoints(config);
  const unknown = replace.find((name) => !config.targets.has(name));
  if (unknown !== undefined) throw invalidValue(`${path} has no target ${unknown}`);
  await requireUsableDirectories(config);
  for (const one of config.targets.values()) {
    if ("s3" in one && one.credentials !== undefined) requirePrivateCredentials(one.credentials);
  }
  await using env = await openEnv(config, report.monitor);
  requireNoNewFlaw(env.policy);
  if (!options.plain) await requirePrivateTransport(env);
  if (!options.systemDisk) await requireCopyElsewhere(config);
  const facts = { config: path, mount: config.mount, targets: [...config.targets.keys()] };
  if (dryRun) return report.result(facts, ...(text ?? `${path} is valid`).trimEnd().split("\n"));
  const isNew = text !== null && writeNew(path, text);
  const archive = await initialize(env, replace, wanted).catch((e: unknown) => {
    // Keep the new file if the target belongs to another volume: restoring from that target needs
    // it.
    if (isNew && isTargetFailure(e, "foreign")) report.note(`wrote ${path}`);
    else if (isNew) removeFile(path);
    throw e;
  });
  const ready = `archive ${archive} of ${config.mount} is ready on: ${facts.targets.join(", ")}`;
  report.result({ archive, ...facts }, ...isNew ? [`wrote ${path}`] : [], ready);
}
