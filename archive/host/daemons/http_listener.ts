/**
 * The listening socket of `archive serve`. It switches to a renewed certificate without a restart.
 *
 * Invariant: the old certificate stays in use until the new certificate and key are complete and
 * match each other. Calls in progress are not interrupted.
 */

import { setTimeout as sleep } from "node:timers/promises";
import { rethrowIfFatal } from "../../base/errors.ts";
import { Monitor } from "../../base/monitor.ts";
import { errnoOfCall, reasonOfCall } from "../../stored/targets/disk_file.ts";
import { EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { readSmallFile } from "../../../fs/sys/small_file.ts";

const LOOK_MS = 2000;
/**
 * The most attempts to bind the address again. Several can be needed, because the runtime closes
 * the old socket with a short delay.
 */
const BIND_TRIES = 100,
  /** The pause before each attempt to bind. */
  BIND_PAUSE_MS = 10;
const ALERT = "certificate";

/** A certificate and its key, either as the paths of their files or as the files' contents. */
export interface KeyPair {
  readonly cert: string;
  readonly key: string;
}

function pemOf(option: string, path: string): string {
  try {
    return new TextDecoder().decode(readSmallFile(path));
  } catch (e) {
    throw new FsError(errnoOfCall(e), `${option}: ${path}: ${reasonOfCall(e)}`);
  }
}

const readPair = (files: KeyPair): KeyPair => (
  { cert: pemOf("--cert", files.cert), key: pemOf("--key", files.key) }
);

const areEqual = (a: KeyPair, b: KeyPair | null): boolean => a.cert === b?.cert && a.key === b.key;

/** Throws if the runtime rejects the pair. The only way to find that out is to listen with it. */
function requireUsable(files: KeyPair, pair: KeyPair): void {
  try {
    Deno.listenTls({ hostname: "127.0.0.1", port: 0, ...pair }).close();
  } catch (e) {
    throw new FsError(EINVAL, `cannot use ${files.cert} and ${files.key}: ${(e as Error).message}`);
  }
}

export class Listener {
  #pair: KeyPair | null;
  #server: Deno.HttpServer<Deno.NetAddr>;
  /** Resolves when the servers with earlier certificates have shut down. */
  #earlier: Promise<void> | undefined;

  /** `files` is null to serve without TLS. */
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

  /** Watches the certificate's files for ever. Throws if it cannot listen again after a change. */
  async followCertificate(monitor: Monitor): Promise<never> {
    const { files } = this;
    for (let before = this.#pair;; await sleep(LOOK_MS)) {
      if (files === null) continue;
      try {
        const pair = readPair(files), hasSettled = areEqual(pair, before);
        before = pair;
        // Require two equal readings: a half-written chain looks valid if it ends between two
        // certificates.
        if (!hasSettled) continue;
        if (!areEqual(pair, this.#pair)) requireUsable(files, pair);
      } catch (e) {
        monitor.raise(ALERT, `the earlier certificate stays in use: ${rethrowIfFatal(e).message}`);
        continue;
      }
      monitor.clear(ALERT);
      if (areEqual(before!, this.#pair)) continue;
      this.#pair = before;
      await this.#listenAgain();
      monitor.log(`reloaded ${files.cert}`);
    }
  }

  async #listenAgain(): Promise<void> {
    const { port } = this;
    this.#earlier = this.shutdown();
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
  async shutdown(): Promise<void> {
    await Promise.all([this.#earlier, this.#server.shutdown()]);
  }
}
