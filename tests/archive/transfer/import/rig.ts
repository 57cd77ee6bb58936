/** A model site that imports from real sources. */

import assert from "node:assert/strict";
import { archiveStatus } from "../../../../archive/service/status/status.ts";
import { verdictOf } from "../../../../archive/service/status/verdict.ts";
import type { SourceListing } from "../../../../archive/base/import_source.ts";
import { importTree } from "../../../../archive/transfer/import/import.ts";
import type { ImportCounts } from "../../../../archive/transfer/import/context.ts";
import type { Policy } from "../../../../archive/base/policy/policy.ts";
import { listLocal, listPipe } from "../../../../archive/stored/sources/open.ts";
import { sourceOpener } from "../../../../archive/stored/sources/readers.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import type { Surroundings } from "../../../../archive/stored/state/exposure.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import { listAt } from "../../../../cli/archive/path_list.ts";
import { Rig } from "../../agent/rig.ts";
import { type Listing, listingOf, Place } from "../export/place.ts";
import type { ModelMount } from "../../model/volume.ts";

interface Options {
  readonly to?: string;
  readonly lists?: readonly string[];
  readonly dryRun?: boolean;
  readonly deletes?: boolean;
  readonly dropsChecksums?: boolean;
  readonly excludes?: readonly string[];
  readonly maxUnpacked?: number;
  readonly mount?: ModelMount;
  readonly above?: Surroundings;
}

export class ImportRig extends Rig implements Disposable {
  readonly #held = new DisposableStack();
  readonly place = this.#held.use(new Place());
  /** Of the last import. Lines have neither the place's path nor that of the volume. */
  counts!: ImportCounts;
  notes: string[] = [];

  static async begin(names = ["a"], policy: Partial<Policy> = {}): Promise<ImportRig> {
    const rig = new ImportRig(names);
    rig.set({ chunkBytes: 64 << 10, ...policy });
    rig.openSource = sourceOpener(rig.env(), rig.#held);
    await initArchive(rig.env());
    return rig;
  }

  sh = (script: string, ...args: string[]): string => this.place.sh(script, ...args);
  short = (text: string): string => text.replaceAll(`${this.place.dir}/`, "");

  /** Names are those within the place, with blanks between them. Returns the problems. */
  async import(source: string | SourceListing = "src", options: Options = {}): Promise<string[]> {
    const { to = "in", dryRun = false, mount = this.disk } = options, { dir } = this.place;
    const archive = await openArchive(this.env({ step: (what) => this.step(what), mount }));
    const idOf = (_: string, name: string) => ({ root: 0, daemon: 1 })[name] ?? null;
    const paths = typeof source === "string" ? source.split(" ").map((s) => `${dir}/${s}`) : [];
    await using listing = typeof source === "string"
      ? await listLocal(archive, paths, {
        volumeDevice: -1,
        idOf,
        maxUnpacked: options.maxUnpacked,
      })
      : source;
    const lists = (options.lists ?? []).map((name) => listAt("--checksums", `${dir}/${name}`));
    const problems: string[] = [],
      request = { ...options, listing, to, lists, umask: 0o022, dryRun };
    this.notes = [];
    this.counts = await importTree(archive, request, ({ kind, path, message }) => {
      const line = this.short(path === null ? message : `${path}: ${message}`);
      (kind === "problem" ? problems : this.notes).push(line);
    });
    this.now += 1000;
    return problems.sort();
  }

  /** A file of the place as standard input. */
  pipe(name: string, to = "in"): Promise<SourceListing> {
    const chunks = () => ReadableStream.from([Deno.readFileSync(`${this.place.dir}/${name}`)]);
    return listPipe(this.env(), chunks, to, { idOf: () => null });
  }

  text(path: string): string {
    return new TextDecoder().decode(this.disk.read(this.ino(path)));
  }

  ino(path: string): number {
    return this.disk.tree().get(path)!.ino;
  }

  /** A file of the volume, and what its source has now. */
  known(path: string) {
    return {
      ino: this.ino(`in/${path}`),
      data: Deno.readFileSync(`${this.place.dir}/src/${path}`),
    };
  }

  /** As `Place.listing` gives it, of files that are online. */
  listing(root = "in"): Listing {
    const all = Object.entries(listingOf(this.disk));
    return Object.fromEntries(
      all.filter(([path]) => `${path}/`.startsWith(`${root}/`))
        .map(([path, fields]) => [path.slice(root.length + 1), fields]),
    );
  }

  /** The needs after the pass that finds nothing new, without which no tree can go. */
  async needsAfterRepeat(source = "src", options: Options = {}): Promise<string> {
    assert.deepEqual(await this.import(source, options), []);
    return (await this.status()).needs;
  }

  async status() {
    const status = await archiveStatus(await this.archive());
    const needs = status.imports.map(({ proof, neededFor }) => proof ? "can go" : neededFor).join(
      ", ",
    );
    return { ...status, needs, reasons: verdictOf(status).reasons.map(({ id }) => id) };
  }

  [Symbol.dispose](): void {
    this.#held.dispose();
  }
}
