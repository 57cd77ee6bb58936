/**
 * A real S3 server on loopback: Debian's radosgw over one monitor and one OSD in memory. The packages
 * are unpacked into a cache, so that no service lands on the machine.
 */

import { existsSync } from "node:fs";
import { freePort } from "./ports.ts";

const SCRIPT = new URL("./radosgw.sh", import.meta.url).pathname;

export interface S3Server extends AsyncDisposable {
  /** `http://127.0.0.1:PORT`. A target makes its bucket when it is prepared. */
  readonly endpoint: string;
  /** The path of a file with the keys. */
  readonly credentials: string;
}

export const whyNoRadosgw = (): string | null =>
  existsSync("/usr/bin/apt-get") ? null : "needs Debian's packages";

export const startRadosgw = (): Promise<S3Server> =>
  startServer("radosgw", (port) => [SCRIPT, `${port}`, `${freePort()}`]);

/** Runs a script that behaves as radosgw.sh does. The server also ends with this process. */
export async function startServer(
  name: string,
  argsFor: (port: number) => string[],
): Promise<S3Server> {
  const dir = await Deno.makeTempDir({ prefix: `scoutfs-${name}-` }), port = freePort();
  const args = argsFor(port);
  const child = new Deno.Command("bash", { args, cwd: dir, stdin: "piped", stdout: "piped" })
    .spawn();
  const stop = async (): Promise<void> => {
    await child.stdin.close();
    await child.status;
    await Deno.remove(dir, { recursive: true });
  };
  for await (const _ready of child.stdout) {
    return {
      endpoint: `http://127.0.0.1:${port}`,
      credentials: `${dir}/keys`,
      [Symbol.asyncDispose]: stop,
    };
  }
  const said = await Deno.readTextFile(`${dir}/said`);
  await stop();
  throw new Error(`${name} did not start:\n${said.slice(-2000)}`);
}
