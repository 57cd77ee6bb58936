/**
 * A running agent keeps a copy of the configuration that it is using, in the runtime directory. The
 * processes that answer users' questions read that copy. The commands that only show the agent's
 * work fall back on it while the configuration file has a mistake.
 */

import { createHash } from "node:crypto";
import { existsSync, readdirSync, rmSync } from "node:fs";
import { resolve } from "node:path";
import { rethrowIfFatal } from "../base/errors.ts";
import type { Config } from "../base/policy/config.ts";
import { errnoOfCall, reasonOfCall } from "../stored/targets/disk_file.ts";
import { FsError } from "../../fs/io/errors.ts";
import { runtimeDir } from "../../fs/sys/host_dirs.ts";
import { warnIfOffline } from "./agent_files.ts";
import type { CommandContext } from "./context.ts";
import { type HostEnv, openEnv, readConfig } from "./env.ts";

const folder = (): string => `${runtimeDir()}/archive`;

/** Returns the start of the file name of a copy of `path`. The agent's pid completes the name. */
const prefixOf = (path: string): string =>
  `${createHash("sha256").update(resolve(path)).digest("hex").slice(0, 16)}.`;

export class CopyInForce implements Disposable {
  readonly path: string;

  constructor(original: string) {
    this.path = `${folder()}/${prefixOf(original)}${Deno.pid}`;
  }

  write(bytes: Uint8Array): void {
    try {
      Deno.mkdirSync(runtimeDir(), { recursive: true });
      Deno.mkdirSync(folder(), { recursive: true, mode: 0o700 });
      Deno.writeFileSync(`${this.path}.new`, bytes, { mode: 0o600 });
      Deno.renameSync(`${this.path}.new`, this.path);
    } catch (e) {
      throw new FsError(errnoOfCall(e), `cannot write ${this.path}: ${reasonOfCall(e)}`);
    }
  }

  [Symbol.dispose](): void {
    if (existsSync(this.path)) rmSync(this.path);
  }
}

function copyOfRunningAgent(path: string): string | undefined {
  const prefix = prefixOf(path), names = existsSync(folder()) ? readdirSync(folder()) : [];
  const name = names.find((n) =>
    n.startsWith(prefix) && existsSync(`/proc/${n.slice(prefix.length)}`)
  );
  return name && `${folder()}/${name}`;
}

function readConfigOrCopy(report: CommandContext): Config {
  const path = report.options.config;
  try {
    return readConfig(path);
  } catch (e) {
    const copy = copyOfRunningAgent(path);
    if (copy === undefined) throw e;
    report.note(
      `warning: ${rethrowIfFatal(e).message}; going by the agent's configuration instead`,
    );
    return readConfig(copy);
  }
}

/**
 * Like `envOf`, but falls back on the running agent's copy of the configuration. Use this for
 * commands that change nothing in the archive.
 */
export async function envForLooking(report: CommandContext): Promise<HostEnv> {
  await warnIfOffline(report.options.config, report.monitor);
  return await openEnv(readConfigOrCopy(report), report.monitor);
}
