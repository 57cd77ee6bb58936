/**
 * `scoutfs setup --archive`: gives the volume an archive with one target. `scoutfs archive init`
 * does the work, so it can run only after the volume is mounted.
 */

import { resolve } from "node:path";
import { parse, TomlError } from "smol-toml";
import { KEY_BYTES } from "../../archive/base/policy/age_keys.ts";
import { AgeIdentity } from "../../archive/stored/targets/encoding/key_file.ts";
import { EIO } from "../../format/errno.ts";
import { textOfBytes } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { exists } from "../../fs/sys/paths.ts";
import { selfArgs } from "../../fs/sys/self.ts";
import { requirePrivateCredentials } from "../archive/credentials.ts";
import {
  isInMemory,
  liesIn,
  resolved,
  whyHiddenLater,
  whyLostWithHost,
} from "../archive/target_place.ts";
import { invalidValue } from "../terminal/command.ts";
import { devicePath } from "../terminal/device_tags.ts";
import { AGENT_UNIT, namesMount } from "./agent.ts";
import { CONFIG_DIR, textOf } from "./definitions.ts";

const CONFIG = `${CONFIG_DIR}/archive.toml`, CREDENTIALS = `${CONFIG_DIR}/s3.key`;
const KEY_NAME = "archive.key", KEY = `${CONFIG_DIR}/${KEY_NAME}`;

/** The agent cannot write to these folders, because its unit has `ProtectSystem=full`. */
const READ_ONLY = ["/usr", "/boot", "/efi", "/etc"];

/** Returns whether the archive agent's configuration file exists and names this mount point. */
export function isArchived(mountpoint: string): boolean {
  try {
    return namesMount(CONFIG, mountpoint);
  } catch (e) {
    if (!(e instanceof TomlError)) throw e;
    throw invalidValue(`${CONFIG}: line ${e.line} is not TOML; nothing was changed`);
  }
}

/** What `setup --archive` will do. */
export interface ArchivePlan {
  /** The arguments of `scoutfs archive init`. */
  readonly initArgs: readonly string[];
  /** Whether `init` is to write the configuration. */
  readonly isNew: boolean;
  /** The key to make, unless it exists or is not wanted. */
  readonly files: readonly { name: string; text: string; mode: number }[];
}

/**
 * The administrator's choices. A bucket has no default: plain packs show all files to its provider,
 * and a lost key loses them all.
 */
export interface ArchiveChoices {
  readonly encrypt?: boolean;
  readonly plain?: boolean;
  readonly systemDisk?: boolean;
}

/** Checks a target, which is a directory or the URL of a bucket. Throws FsError. */
export function planArchive(
  target: string,
  { mountpoint, data }: { mountpoint: string; data: string },
  { encrypt, plain, systemDisk }: ArchiveChoices,
): ArchivePlan {
  const isBucket = /^https?:\/\//.test(target), place = isBucket ? target : resolve(target);
  if (!isBucket && !/^\.{0,2}\//.test(target)) {
    throw invalidValue(
      `--archive ${target}: give a directory as /PATH, or a bucket as https://HOST/BUCKET`,
    );
  }
  const unfit = isBucket ? null : whyUnfit(place, mountpoint);
  if (unfit !== null) throw invalidValue(`--archive ${target}: ${unfit}`);
  const choices = [...isBucket && plain ? ["--plain"] : [], ...systemDisk ? ["--system-disk"] : []];
  // If the configuration already names this target, `init` needs only the choices. It must still
  // run, because the volume may have been created anew since the configuration was written.
  const known = isArchived(mountpoint) ? targetAt(place) : undefined;
  if (known !== undefined) {
    if (known.encrypt === undefined ? !encrypt : !plain) {
      return { initArgs: choices, isNew: false, files: [] };
    }
    const state = encrypt ? "plain" : "encrypted";
    throw invalidValue(
      `${CONFIG} has this target as ${state}, which cannot change: choose a new one`,
    );
  }
  if (exists(CONFIG)) {
    throw invalidValue(`${CONFIG} is for another volume or target: edit it, and omit --archive`);
  }
  const risk = isBucket || systemDisk ? null : whyLostWithHost([resolved(place)], devicePath(data));
  if (risk !== null) throw invalidValue(`--archive ${target}: ${risk}`);
  if (isBucket && !exists(CREDENTIALS)) {
    throw invalidValue(
      `${CREDENTIALS} is missing: write the bucket's ID:SECRET into it, with mode 600`,
    );
  }
  if (isBucket) requirePrivateCredentials(CREDENTIALS);
  if (isBucket && !encrypt && !plain) {
    throw invalidValue(
      `--archive ${target}: add --encrypt, and keep a copy of ${KEY} elsewhere, or add --plain ` +
        "to let the bucket's provider read all files",
    );
  }
  const initArgs = ["--mount", mountpoint, isBucket ? "--s3" : "--directory", place, ...choices];
  if (!encrypt) return { initArgs, isNew: true, files: [] };
  return {
    initArgs: [...initArgs, "--encrypt", KEY],
    isNew: true,
    files: exists(KEY) ? [] : [newKey()],
  };
}

/** Makes a key file as `age-keygen` does. */
function newKey(): ArchivePlan["files"][number] {
  const { text, publicKey } = new AgeIdentity(crypto.getRandomValues(new Uint8Array(KEY_BYTES)));
  return { name: KEY_NAME, text: `# public key: ${publicKey}\n${text}\n`, mode: 0o600 };
}

function whyUnfit(directory: string, mountpoint: string): string | null {
  const path = resolved(directory), closed = READ_ONLY.find((folder) => liesIn(path, folder));
  if (liesIn(path, resolved(mountpoint))) return "lies on the volume itself";
  if (closed !== undefined) return `${AGENT_UNIT} may not write below ${closed}`;
  if (isInMemory(directory)) return "lies in memory, and would be lost at the next reboot";
  return whyHiddenLater(directory);
}

function targetAt(place: string): { encrypt?: string } | undefined {
  const { target = {} } = parse(textOf(CONFIG) ?? "");
  return Object.values(target).find(({ directory, s3 }) => directory === place || s3 === place);
}

/** Runs `scoutfs archive init`, which prints its own results. Throws FsError. */
export async function initArchive(args: readonly string[]): Promise<void> {
  const { success } = await new Deno.Command(Deno.execPath(), {
    args: [...selfArgs(), "archive", "init", "--config", CONFIG, ...args],
    stdin: "null",
  }).spawn().status;
  if (success) return;
  throw new FsError(EIO, "the volume is mounted, but its files are not being archived");
}

interface ArchiveHealth {
  readonly health: string;
  readonly problems: readonly string[];
  /** `problem` says why this host cannot use the target. */
  readonly targets?: readonly { readonly name: string; readonly problem?: string | null }[];
}

/**
 * Asks `scoutfs archive status`. A failure of that command, as on a volume without an archive,
 * gives the health `unknown`.
 */
export function archiveHealth(): ArchiveHealth {
  const args = [...selfArgs(), "archive", "status", "--config", CONFIG, "--json"];
  const { stdout, stderr } = new Deno.Command(Deno.execPath(), { args, stdin: "null" })
    .outputSync();
  const answer = textOfBytes(stdout).split("\n").filter((line) => line.startsWith("{"))
    .map((line) => JSON.parse(line)).find((result) => "health" in result);
  const complaint = textOfBytes(stderr).split("\n")[0].replace(/^error: /, "");
  return answer ?? { health: "unknown", problems: [complaint] };
}
