/** The hardware of the archive's targets: a file server at /site/nas, and MinIO on the site's LAN. */

import { startMinioIn } from "../../helpers/s3_servers.ts";
import type { S3Server } from "../../helpers/radosgw.ts";
import type { Site } from "../site.ts";
import { bash } from "../systems.ts";

const ADDRESS = "10.77.0.254", PORT = 9000;
export const BUCKET_SERVER = `http://${ADDRESS}:${PORT}`;

/** Each of its faults returns what ends it. */
export class Targets implements AsyncDisposable {
  /** The file server's disk, as this machine sees it. */
  readonly nas: string;

  private constructor(private readonly site: Site, readonly server: S3Server) {
    this.nas = `${site.dir}/shared/nas`;
  }

  static async start(site: Site): Promise<Targets> {
    await bash(`ip -n ${site.network} link set lo up; ${address(site, "add")}`);
    return new Targets(site, await startMinioIn(site.network, ADDRESS, PORT));
  }

  async loseBucket(): Promise<() => Promise<unknown>> {
    await bash(address(this.site, "delete"));
    return () => bash(address(this.site, "add"));
  }

  async loseDirectory(name: string): Promise<() => Promise<unknown>> {
    const path = `${this.nas}/${name}`;
    await Deno.rename(path, `${path}.away`);
    return () => bash(`mv -T ${path}.away ${path}`);
  }

  async fillFileServer(): Promise<() => Promise<unknown>> {
    const disk = `${this.site.dir}/nas`;
    const size = (column: string) => `$(df -k --output=${column} ${disk} | tail -1 | xargs)k`;
    const whole = await bash(`echo ${size("size")}`);
    // It is refused if more has been written meanwhile.
    await bash(`until mount -o remount,size=${size("used")} ${disk}; do sleep 0.1; done`);
    return () => bash(`mount -o remount,size=${whole} ${disk}`);
  }

  /** Removes the directories that were drained or lost. */
  async discardAllBut(name: string): Promise<void> {
    await bash(`find ${this.nas} -mindepth 1 -maxdepth 1 ! -name ${name} -exec rm -rf {} +`);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.server[Symbol.asyncDispose]();
  }
}

const address = (site: Site, verb: "add" | "delete"): string =>
  `ip -n ${site.network} address ${verb} ${ADDRESS}/24 dev lan`;
