/** Keys from Debian's age-keygen, and targets of the model with a wrapper around them. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import type { ArchiveEnv } from "../../../../../archive/base/env.ts";
import type { ReadOptions, RemovableTarget, Target } from "../../../../../archive/base/target.ts";
import type { EncodingSettings } from "../../../../../archive/base/policy/schema.ts";
import { EncodedTarget } from "../../../../../archive/stored/targets/encoding/target.ts";
import { Site } from "../../../model/site.ts";

export const MIB = 1 << 20;
export const DIR = Deno.makeTempDirSync({ prefix: "scoutfs-keys-" });
addEventListener("unload", () => Deno.removeSync(DIR, { recursive: true }));

export function sh(script: string, input: Uint8Array = new Uint8Array(0)): Buffer {
  Deno.writeFileSync(`${DIR}/input`, input);
  const args = ["-eo", "pipefail", "-c", `exec <input; ${script}`];
  const { code, stdout, stderr } = new Deno.Command("bash", { args, cwd: DIR }).outputSync();
  assert.equal(code, 0, `${script}: ${Buffer.from(stderr)}`);
  return Buffer.from(stdout);
}

export interface Key {
  readonly file: string;
  readonly publicKey: string;
}

export function newKey(): Key {
  const file = `${DIR}/${crypto.randomUUID()}.key`;
  return { file, publicKey: `${sh(`age-keygen -o ${file}; age-keygen -y ${file}`)}`.trim() };
}

export function keyFile(text: string, mode = 0o600): string {
  const file = `${DIR}/${crypto.randomUUID()}.key`;
  Deno.writeTextFileSync(file, text);
  Deno.chmodSync(file, mode);
  return file;
}

/** The first one writes. */
export const joined = (...keys: Key[]): string =>
  keyFile(keys.map(({ file }) => Deno.readTextFileSync(file)).join(""));

export const KEY = newKey();
export const BOTH = { encrypt: KEY.file, compress: "zstd" } as const;
export const ENCODINGS: Record<string, EncodingSettings> = {
  encrypted: { encrypt: KEY.file },
  compressed: { compress: "zstd" },
  "compressed and encrypted": BOTH,
};

export const wrapped = (
  target: Target,
  settings: EncodingSettings,
  env: ArchiveEnv,
): RemovableTarget =>
  settings.encrypt === undefined && settings.compress === undefined
    ? target as RemovableTarget
    : new EncodedTarget(target as RemovableTarget, settings, { ...env, notesSizes: true });

/** The target `a` of a new process. `steps` gets its requests. */
export function targetOf(site: Site, settings: EncodingSettings, steps: string[] = []) {
  const env = site.env({ step: (what) => void steps.push(what) });
  return wrapped(env.targets.get("a")!, settings, env);
}

/** Makes the site's processes use these settings, by the name of the target. They may be changed. */
export function configure<S extends Site>(site: S, all: Record<string, EncodingSettings>): S {
  const plainEnv = site.env.bind(site);
  site.env = (options) => {
    const env = plainEnv(options);
    const targets = [...env.targets].map(([name, t]) =>
      [name, wrapped(t, all[name] ?? {}, env)] as const
    );
    return { ...env, targets: new Map(targets) };
  };
  return site;
}

export const readAll = async (target: Target, key: string, options?: ReadOptions) =>
  Buffer.concat(await Array.fromAsync(target.read(key, options), (chunk) => Buffer.from(chunk)));

/** Bytes of which zstd saves about half. */
export function halfRandom(length: number): Buffer {
  const bytes = Buffer.from(new Site().bytes(length));
  for (let at = 0; at < length; at += 2048) bytes.fill("text ", at, Math.min(length, at + 1024));
  return bytes;
}
