/**
 * `scoutfs archive serve`: the server's process. It outlives its mount.
 *
 * Invariant: it keeps the volume open only for seconds and for the calls under way. So it hinders no
 * unmounting for long, and follows a new mount and a changed configuration without watching them.
 */

import { survivable } from "../../archive/base/errors.ts";
import { Monitor } from "../../archive/base/monitor.ts";
import type { Config } from "../../archive/policy/config.ts";
import type { Viewer } from "../../archive/query/access.ts";
import { serverOf, type Site } from "../../archive/serve/app.ts";
import type { Served } from "../../archive/serve/call.ts";
import { openArchive } from "../../archive/state/home.ts";
import type { TokenUser } from "../../archive/state/tokens.ts";
import { EIO } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { isLoopback, parseAddress } from "../daemon/address.ts";
import { daemonLog } from "../daemon/log.ts";
import { onRequestToEnd } from "../daemon/signals.ts";
import { UsageError } from "../terminal/command.ts";
import { openEnv, readConfig } from "./env.ts";
import { Listener } from "./listener.ts";

const OPEN_MS = 5000, GROUPS_MS = 30_000, STOP_GRACE_MS = 5000;
/** The exit status of getent(1) for a key that does not exist. */
const NO_SUCH_KEY = 2;

export interface ServeOptions {
  readonly listen: string;
  readonly cert?: string;
  readonly key?: string;
}

/** The volume, shared by the calls that begin within `OPEN_MS`. */
class Opening {
  readonly #held = new AsyncDisposableStack();
  readonly #served: Promise<Served>;
  #users = 1;

  constructor(config: Config, private readonly monitor: Monitor, onOld: () => void) {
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

async function outputOf(program: string, ...args: string[]): Promise<string | null> {
  const { code, stdout } = await new Deno.Command(program, { args }).output();
  if (code === 0) return new TextDecoder().decode(stdout).trim();
  if (code === NO_SUCH_KEY) return null;
  throw new FsError(EIO, `${program} ${args.join(" ")} has failed`);
}

/** As a login would get them now. Null: the number has another account than the token was made for. */
async function lookUp({ uid, user }: TokenUser): Promise<Viewer | null> {
  const name = (await outputOf("getent", "passwd", `${uid}`))?.split(":")[0] ?? null;
  if (name !== user) return null;
  const groups = name === null ? null : await outputOf("id", "-G", "--", name);
  return { uid, gids: groups?.split(" ").map(Number) ?? [] };
}

class HostSite implements Site {
  readonly name = Deno.hostname();
  readonly log = daemonLog();
  readonly #monitor = new Monitor(this.log);
  readonly #viewers = new Map<string, Promise<Viewer | null>>();
  #config: Config;
  #opening: Opening | null = null;

  constructor(private readonly configPath: string) {
    this.#config = readConfig(configPath);
  }

  now(): number {
    return performance.now();
  }

  open(): Promise<Served & Disposable> {
    this.#opening ??= new Opening(this.#reread(), this.#monitor, () => this.#opening = null);
    return this.#opening.use();
  }

  #reread(): Config {
    try {
      this.#config = readConfig(this.configPath);
      this.#monitor.clear("config");
    } catch (e) {
      this.#monitor.raise("config", `the last good configuration stays: ${survivable(e).message}`);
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

export async function serveHosts(configPath: string, { listen, cert, key }: ServeOptions) {
  const { hostname, port } = parseAddress(listen);
  if (hostname === "" || port > 0xffff) {
    throw new UsageError(`--listen: '${listen}' is not ADDR:PORT`);
  }
  if ((cert === undefined) !== (key === undefined)) {
    throw new UsageError("give both --cert and --key");
  }
  if (cert === undefined && !isLoopback(hostname)) {
    throw new UsageError(
      `--listen: tokens would travel in the clear: ${hostname} needs --cert and --key`,
    );
  }
  const site = new HostSite(configPath), stop = Promise.withResolvers<void>();
  // Only now somebody is there to read why the volume cannot be used.
  (await site.open())[Symbol.dispose]();
  const files = cert === undefined ? null : { cert, key: key! };
  const listener = new Listener({ hostname, port }, files, serverOf(site));
  onRequestToEnd(() => Promise.resolve(stop.resolve()));
  const scheme = files === null ? "http" : "https";
  site.log(`serving at ${scheme}://${listen.replace(/\d+$/, `${listener.port}`)}`);
  await Promise.race([stop.promise, listener.followCertificate(new Monitor(site.log))]);
  await Promise.race([listener.shutdown(), new Promise((end) => setTimeout(end, STOP_GRACE_MS))]);
  site.log("stopped");
  Deno.exit(0);
}
