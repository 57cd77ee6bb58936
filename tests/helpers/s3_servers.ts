/**
 * Further real S3 servers on loopback. Debian 12 has neither MinIO nor Garage, and its rclone has no
 * `serve s3`, so a server that is not on the PATH is installed from conda-forge into a cache.
 */

import { freePort } from "./ports.ts";
import { type S3Server, startServer } from "./radosgw.ts";

const SCRIPT = new URL("./s3_servers.sh", import.meta.url).pathname;

export type ServerName = "rclone" | "rclone-sftp" | "rclone-slow" | "minio" | "garage";

export function whyNoServer(name: ServerName): string | null {
  const { success } = new Deno.Command("bash", { args: [SCRIPT, name] }).outputSync();
  return success ? null : "needs that server on the PATH, or micromamba to install it";
}

export const startS3 = (name: ServerName): Promise<S3Server> =>
  startServer(name, (port) => [SCRIPT, name, `${port}`, `${freePort()}`]);

/** MinIO in a network namespace, from which it could not be installed. */
export async function startMinioIn(
  namespace: string,
  address: string,
  port: number,
): Promise<S3Server> {
  const { success } = await new Deno.Command("bash", { args: [SCRIPT, "minio", "install"] })
    .spawn().status;
  if (!success) throw new Error("needs minio on the PATH, or micromamba to install it");
  const start = `S3_ADDRESS=${address} exec ip netns exec ${namespace} bash "$0" minio ${port}`;
  const server = await startServer("minio", () => ["-c", start, SCRIPT]);
  return { ...server, endpoint: `http://${address}:${port}` };
}
