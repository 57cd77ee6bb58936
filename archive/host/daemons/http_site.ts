/**
 * Gives the HTTP server of `archive serve` access to the volume and to this host's user accounts.
 * The server keeps running when the mount goes away.
 *
 * Invariant: the volume stays open only for a few seconds at a time, and for the calls in progress.
 * The server therefore never blocks unmounting for long. Reopening also picks up a new mount or a
 * changed configuration, so neither has to be watched.
 */

import { rethrowIfFatal } from "../../base/errors.ts";
import { Monitor } from "../../base/monitor.ts";
import type { Config } from "../../base/policy/config.ts";
import type { Viewer } from "../../service/query/access.ts";
import type { ServerEnv } from "../../service/serve/app.ts";
import type { Served } from "../../service/serve/call.ts";
import { openArchive } from "../../stored/state/home.ts";
import type { TokenUser } from "../../stored/state/tokens.ts";
import { outputOf, startLauncher } from "../../stored/targets/launcher.ts";
import { EIO } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { realPath } from "../../../fs/sys/paths.ts";
import { openEnv, readConfig } from "../env.ts";

const OPEN_MS = 5000, GROUPS_MS = 30_000;
/** The exit status of getent(1) for a key that does not exist. */
const NO_SUCH_KEY = 2;

/** One opening of the volume. The HTTP calls that begin within `OPEN_MS` share it. */
class SharedVolume {
  readonly #held = new AsyncDisposableStack();
  readonly #served: Promise<Served>;
  #users = 1;

  constructor(config: Config, private readonly monitor: Monitor, onOld: () => void) {
    startLauncher();
    this.#served = openEnv(config, monitor).then(async (env) => (
      { archive: await openArchive(this.#held.use(env)), mount: realPath(config.mount) }
    ));
    const age = () => void setTimeout(() => (onOld(), this.#leave()), OPEN_MS);
    this.#served.then(age, age);
  }

  async use(): Promise<Served & Disposable> {
    const served = await this.#served;
    this.#users++;
    return { ...served, [Symbol.dispose]: () => this.#leave() };
  }

  #leave(): void {
    if (--this.#users > 0) return;
    this.#held.disposeAsync().catch((e: Error) => this.monitor.log(`warning: ${e.message}`));
  }
}

async function answerOf(program: string, ...args: string[]): Promise<string | null> {
  const { code, stdout } = await outputOf([program, ...args]);
  if (code === 0) return stdout.trim();
  if (code === NO_SUCH_KEY) return null;
  throw new FsError(EIO, `${program} ${args.join(" ")} has failed`);
}

/**
 * Looks up the user's current groups, as a login would. Returns null if the uid no longer belongs
 * to the account for which the token was made.
 */
async function lookUp({ uid, user }: TokenUser): Promise<Viewer | null> {
  const name = (await answerOf("getent", "passwd", `${uid}`))?.split(":")[0] ?? null;
  if (name !== user) return null;
  const groups = name === null ? null : await answerOf("id", "-G", "--", name);
  return { uid, gids: groups?.split(" ").map(Number) ?? [] };
}

export class HostSite implements ServerEnv {
  readonly name = Deno.hostname();
  readonly #monitor: Monitor;
  readonly #viewers = new Map<string, Promise<Viewer | null>>();
  #config: Config;
  #shared: SharedVolume | null = null;

  constructor(private readonly configPath: string, readonly log: (line: string) => void) {
    this.#monitor = new Monitor(log);
    this.#config = readConfig(configPath);
  }

  now(): number {
    return performance.now();
  }

  open(): Promise<Served & Disposable> {
    this.#shared ??= new SharedVolume(this.#reread(), this.#monitor, () => this.#shared = null);
    return this.#shared.use();
  }

  #reread(): Config {
    try {
      this.#config = readConfig(this.configPath);
      this.#monitor.clear("config");
    } catch (e) {
      this.#monitor.raise(
        "config",
        `the last good configuration stays: ${rethrowIfFatal(e).message}`,
      );
    }
    return this.#config;
  }

  viewerOf(user: TokenUser): Promise<Viewer | null> {
    const key = `${user.uid} ${user.user}`;
    if (!this.#viewers.has(key)) {
      this.#viewers.set(key, lookUp(user));
      setTimeout(() => this.#viewers.delete(key), GROUPS_MS);
    }
    return this.#viewers.get(key)!;
  }
}
