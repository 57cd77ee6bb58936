/** The archive's configuration, as the administrator keeps it. Only its times are shortened. */

import type { Site } from "../site.ts";
import { BUCKET_SERVER } from "./targets.ts";

/** A point must outlast a round on a busy machine, or no restore of it is checked. */
export const KEEP_SECONDS = 900, GRACE_SECONDS = 5;

/** A rule names this account, which `deleteAccount` removes for a while. */
export const LEAVER = { name: "m.garcia-lopez", uid: 1100 } as const;

/** Every rule has both copies, so that the loss of one target loses nothing. */
export const RULES: readonly (readonly string[])[] = [
  [],
  ['path = "*.db"\nrelease = false', 'size = ">= 4M"\nstage = "whole"'],
  ['path = "home/*/rsync*/**"\nkeep_online = "64K"', 'user = "bob"\nstage = "whole"'],
];

export class Configuration {
  /** The directory targets, each named as its directory in /site/nas. */
  directories = ["nas1"];
  /** The one of them that gets copies. */
  directory = "nas1";
  bucket = "vault1";
  readsBucketFirst = false;
  rules = RULES[0];
  /** Makes files of several pieces. */
  hasSmallPacks = false;

  constructor(private readonly site: Site) {}

  /** On all hosts, also on those that are off. */
  write(): void {
    for (const { root } of this.site.hosts) {
      Deno.writeTextFileSync(`${root}/etc/scoutfs/archive.new`, this.#text());
      Deno.renameSync(`${root}/etc/scoutfs/archive.new`, `${root}/etc/scoutfs/archive.toml`);
    }
  }

  #text(): string {
    const order = this.readsBucketFirst ? ["cloud", this.directory] : [this.directory, "cloud"];
    const copies = JSON.stringify(order);
    const rules = [`user = "${LEAVER.name}"`, ...this.rules, ""];
    return `mount = "/mnt/vol"
settle = "20s"
${this.hasSmallPacks ? 'pack_size = "4 MiB"' : ""}
catalog = { every = "10s", keep = "${KEEP_SECONDS}s", targets = ${copies} }
reclaim = { every = "1m", grace = "${GRACE_SECONDS}s" }
verify.every = "20m"
audit = { every = "10m", share = "50%" }
${this.directories.map((name) => `target.${name}.directory = "/site/nas/${name}"`).join("\n")}
[target.cloud]
s3 = "${BUCKET_SERVER}/${this.bucket}"
credentials = "/etc/scoutfs/s3.key"
compress = "zstd"
encrypt = "/etc/scoutfs/archive.key"
${rules.map((rule) => `[[rule]]\n${rule}\ncopies = ${copies}`).join("\n")}
`;
  }
}
