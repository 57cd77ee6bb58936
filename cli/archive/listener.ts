/**
 * The socket of `archive serve`. It takes up a renewed certificate by itself.
 *
 * Invariant: the earlier certificate stays until both files are whole and belong together, and calls that
 * are under way go on.
 */

import { createPrivateKey, X509Certificate } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { survivable } from "../../archive/base/errors.ts";
import { Monitor } from "../../archive/base/monitor.ts";
import { errnoOfCall } from "../../archive/targets/disk_file.ts";
import { EINVAL, strerror } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { runtimePath } from "../../fs/sys/paths.ts";

const LOOK_MS = 2000;
/** The runtime closes the earlier socket a moment after it was asked to. */
const BIND_TRIES = 100, BIND_PAUSE_MS = 10;
const ALERT = "certificate";

/** The paths of the files, or their contents. */
export interface KeyPair {
  readonly cert: string;
  readonly key: string;
}

function pemOf(option: string, path: string): string {
  try {
    return Deno.readTextFileSync(runtimePath(path));
  } catch (e) {
    throw new FsError(errnoOfCall(e), `${option}: ${path}: ${strerror(errnoOfCall(e))}`);
  }
}

function readPair(files: KeyPair): KeyPair {
  const cert = pemOf("--cert", files.cert), key = pemOf("--key", files.key);
  let why = "they do not belong together";
  try {
    if (new X509Certificate(cert).checkPrivateKey(createPrivateKey(key))) return { cert, key };
  } catch (e) {
    why = (e as Error).message;
  }
  throw new FsError(EINVAL, `cannot use ${files.cert} and ${files.key}: ${why}`);
}

export class Listener {
  #pair: KeyPair | null;
  #server: Deno.HttpServer<Deno.NetAddr>;

  /** `files`: null without TLS. */
  constructor(
    private readonly address: { hostname: string; port: number },
    private readonly files: KeyPair | null,
    private readonly handler: Deno.ServeHandler<Deno.NetAddr>,
  ) {
    this.#pair = files && readPair(files);
    this.#server = this.#listen(address.port);
  }

  get port(): number {
    return this.#server.addr.port;
  }

  #listen(port: number): Deno.HttpServer<Deno.NetAddr> {
    const { hostname } = this.address;
    try {
      return Deno.serve({ hostname, port, ...this.#pair, onListen() {} }, this.handler);
    } catch (e) {
      throw new FsError(EINVAL, `cannot listen at ${hostname}:${port}: ${(e as Error).message}`);
    }
  }

  /** Ends only by throwing, if it cannot listen again. */
  async followCertificate(monitor: Monitor): Promise<never> {
    for (;; await sleep(LOOK_MS)) {
      const pair = this.files && await Promise.try(readPair, this.files).catch(survivable);
      if (pair instanceof FsError) {
        monitor.raise(ALERT, `the earlier certificate stays in use: ${pair.message}`);
        continue;
      }
      monitor.clear(ALERT);
      if (pair?.cert === this.#pair?.cert) continue;
      this.#pair = pair;
      await this.#listenAgain();
      monitor.log(`reloaded ${this.files!.cert}`);
    }
  }

  async #listenAgain(): Promise<void> {
    const { port } = this;
    void this.#server.shutdown();
    for (let tries = 1;; tries++) {
      await sleep(BIND_PAUSE_MS);
      try {
        return void (this.#server = this.#listen(port));
      } catch (e) {
        if (tries === BIND_TRIES) throw e;
      }
    }
  }

  /** Resolves when the calls that are under way have ended. */
  shutdown(): Promise<void> {
    return this.#server.shutdown();
  }
}
