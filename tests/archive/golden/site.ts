/** An installation whose volume and targets are packed into, and taken from, tests/golden/archives. */

import { FaultyS3 } from "../../helpers/faulty_s3.ts";
import { Installation, system } from "../../helpers/installation.ts";
import type { Listing } from "../../helpers/tree_listing.ts";

const FOLDER = new URL("../../golden/archives", import.meta.url).pathname;

export interface RestorePoint {
  /** The time of the point. */
  readonly at: string;
  readonly fate: "kept" | "expired" | "given up";
  readonly tree: Listing;
}

/** `NAME.json`. */
export interface Facts {
  /** With `$DIR` for the installation's directory and `$S3` for the bucket's server. */
  readonly config: string;
  /** The last one is what the volume has. */
  readonly points: readonly RestorePoint[];
  /** The ids of stage requests and the bearer tokens, by the names that make.ts gives them. */
  readonly named?: Readonly<Record<string, string>>;
}

/** A call of the WLCG Tape REST API; with a body it is a POST. */
export async function wlcg(url: string, token: string, path: string, body?: object) {
  const response = await fetch(`${url}/api/v1/${path}`, {
    headers: { authorization: `Bearer ${token}` },
    ...body && { method: "POST", body: JSON.stringify(body) },
  });
  return { status: response.status, body: JSON.parse(await response.text() || "null") };
}

/** `bucket.json`: key, headers and bytes in base64. */
type StoredObject = [string, Record<string, string>, string];

export const factsOf = (name: string): Facts =>
  JSON.parse(Deno.readTextFileSync(`${FOLDER}/${name}.json`));

export class GoldenSite extends Installation {
  readonly bucket = new FaultyS3();

  constructor(checkout?: string) {
    super(checkout);
    Deno.writeTextFileSync(`${this.dir}/key`, "id:secret\n", { mode: 0o600 });
    // Thawing takes no time.
    this.bucket.fault = () => this.bucket.thaw();
  }

  useTapes(): void {
    this.preload = new URL("stored_tapes.ts", import.meta.url).pathname;
    this.env.SCOUTFS_TAPES = `${this.dir}/targets/tapes`;
  }

  /** `keep` is `catalog.keep`, and `grace` is `reclaim.grace`. */
  configure(config: string, keep: string, grace: string): void {
    const text = `catalog.keep = "${keep}"\nreclaim.grace = "${grace}"\n${config}`;
    Deno.writeTextFileSync(
      this.config,
      text.replaceAll("$DIR", this.dir).replaceAll("$S3", this.bucket.endpoint),
    );
  }

  /** The volume must be unmounted. */
  async store(name: string, facts: Facts): Promise<void> {
    const objects = [...this.bucket.objects].map(([key, { headers, bytes }]): StoredObject => {
      const { "x-amz-restore": _, ...frozen } = headers;
      return [key, frozen, bytes.toBase64()];
    });
    Deno.writeTextFileSync(`${this.dir}/targets/bucket.json`, JSON.stringify(objects));
    const tar = ["--sparse", "-I", "zstd -19 --long", "-cf", `${FOLDER}/${name}.tar.zst`];
    await system("tar", ...tar, "-C", this.dir, "meta.img", "data.img", "targets", "spool");
    Deno.writeTextFileSync(`${FOLDER}/${name}.json`, JSON.stringify(facts, null, 2) + "\n");
  }

  async load(name: string): Promise<void> {
    await system("tar", "--zstd", "-xf", `${FOLDER}/${name}.tar.zst`, "-C", this.dir);
    const text = Deno.readTextFileSync(`${this.dir}/targets/bucket.json`);
    for (const [key, headers, base64] of JSON.parse(text) as StoredObject[]) {
      this.bucket.objects.set(key, { headers, bytes: Uint8Array.fromBase64(base64) });
    }
  }

  /** Of the objects of a directory target, sorted. */
  async keysOn(target: string): Promise<string[]> {
    const found = await system(
      "find",
      `${this.dir}/targets/${target}`,
      "-type",
      "f",
      "-printf",
      "%P\n",
    );
    return found.trimEnd().split("\n").sort();
  }

  override async [Symbol.asyncDispose](): Promise<void> {
    await super[Symbol.asyncDispose]();
    await this.bucket[Symbol.asyncDispose]();
  }
}
