/**
 * Reads the file that the mount option `cluster_key` names, and rereads it while the mount runs.
 * Each line holds one secret or the word `none`. A line that begins with `#` is a comment.
 *
 * Invariant: no error or log message contains any part of a line, because the line may be a secret.
 */

import { constants } from "node:fs";
import { open } from "node:fs/promises";
import { isAbsolute, resolve } from "node:path";
import { EACCES, EINVAL, EIO, ENOENT, strerror } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { exists } from "../../fs/sys/paths.ts";
import { type ClusterKey, deriveKey, NO_KEYS } from "../../net/keys/keyring.ts";
import { editedText } from "../terminal/edited.ts";
import { errnoOfFailure } from "../terminal/output.ts";
import { liesBelow } from "./paths.ts";

const MIN_CHARACTERS = 32;
const MAX_KEYS = 8;
const MAX_BYTES = 64 << 10;
const REREAD_MS = 1_000;
const HOW = "make one with: openssl rand -base64 32";

const refusal = (path: string, errno: number, why: string): FsError =>
  new FsError(errno, `cluster_key ${path}: ${why}`);

/** Checks the option's value, and returns it as an absolute path. Throws FsError. */
export function keyFilePath(given: string, mountpoint: string): string {
  if (!isAbsolute(given) && given.length >= MIN_CHARACTERS && !exists(given)) {
    throw new FsError(ENOENT, "cluster_key: no such file; give the path of a file, not a key");
  }
  const path = resolve(given);
  if (liesBelow(path, mountpoint)) throw refusal(path, EINVAL, "the mount would cover it");
  return path;
}

/** Derives the keys for the volume `fsid`. An empty `path` means no key file. Throws FsError. */
export async function readKeys(path: string, fsid: bigint): Promise<readonly ClusterKey[]> {
  if (path === "") return NO_KEYS;
  const lines = editedText(await readPrivate(path)).split("\n").map((line) => line.trim());
  const keys = lines.flatMap((line, i) => {
    const wrong = (why: string) => refusal(path, EINVAL, `line ${i + 1} ${why}; ${HOW}`);
    if (line === "" || line.startsWith("#")) return [];
    if (line === "none") return [null];
    if (/[^ -~]/.test(line)) throw wrong("is not ASCII text");
    if (line.length < MIN_CHARACTERS) throw wrong(`is shorter than ${MIN_CHARACTERS} characters`);
    return [deriveKey(line, fsid)];
  });
  if (keys.every((key) => key === null)) throw refusal(path, EINVAL, `holds no key; ${HOW}`);
  if (keys.length > MAX_KEYS) throw refusal(path, EINVAL, `holds more than ${MAX_KEYS} keys`);
  return keys;
}

async function readPrivate(path: string): Promise<Uint8Array> {
  try {
    await using file = await open(path, constants.O_RDONLY | constants.O_NONBLOCK);
    const info = await file.stat();
    if (!info.isFile() || info.size > MAX_BYTES) {
      throw refusal(path, EINVAL, `is no file of keys, which has at most ${MAX_BYTES >> 10} KiB`);
    }
    if (info.uid !== 0 && info.uid !== Deno.uid()) {
      throw refusal(path, EACCES, `belongs to user ${info.uid}`);
    }
    if ((info.mode & 0o066) !== 0) {
      throw refusal(path, EACCES, "other users can read or write it; chmod 600 it");
    }
    return await file.readFile();
  } catch (e) {
    if (e instanceof FsError) throw e;
    const errno = errnoOfFailure(e) ?? EIO;
    throw refusal(path, errno, strerror(errno));
  }
}

/** Returns a log line with the number of keys. It warns if peers without a key are accepted. */
export function describeKeys(keys: readonly ClusterKey[]): string {
  const count = `cluster keys: ${keys.filter((key) => key !== null).length}`;
  if (!keys.includes(null)) return count;
  const sends = keys[0] === null ? "; none is used for sending" : "";
  return `warning: ${count}; peers without a key are accepted too${sends}`;
}

export interface KeyWatch {
  readonly path: string;
  readonly fsid: bigint;
  readonly onChange: (keys: readonly ClusterKey[]) => void;
  readonly log: (line: string) => void;
}

/**
 * Rereads the key file every second, until the returned function is called. While the file is
 * invalid, the previous keys stay in use.
 */
export function watchKeys(keys: readonly ClusterKey[], watch: KeyWatch): () => void {
  const { path, fsid, onChange, log } = watch;
  let known = keys.join(), complaint = "", isOver = false;
  const look = async (): Promise<void> => {
    const read = await readKeys(path, fsid).catch((e: FsError) => e);
    if (isOver) return;
    const wrong = read instanceof Error ? read.message : "";
    if (wrong !== "" && wrong !== complaint) log(`warning: the keys stay as they are: ${wrong}`);
    complaint = wrong;
    if (!(read instanceof Error) && read.join() !== known) {
      known = read.join();
      onChange(read);
      log(`${describeKeys(read)} (changed)`);
    }
    timer = setTimeout(look, REREAD_MS);
  };
  let timer = setTimeout(look, REREAD_MS);
  return () => {
    isOver = true;
    clearTimeout(timer);
  };
}
