/**
 * The rows of the table of silences: a model site for each kind of target and source that can fall
 * silent. Each has the same files, and a sound target `a`.
 *
 * | folder | its files need |
 * | --- | --- |
 * | `near/` | only `a` |
 * | `both/` | `a` and what falls silent; they are the oldest |
 * | `far/` | only what falls silent |
 */

import assert from "node:assert/strict";
import { resolve } from "node:path";
import { SILENCE_MS } from "../../../archive/base/liveness.ts";
import { SourceCalls } from "../../../archive/stored/sources/calls.ts";
import { DirectoryReader } from "../../../archive/stored/sources/directory.ts";
import { listLocal } from "../../../archive/stored/sources/open.ts";
import { type Archive, openArchive } from "../../../archive/stored/state/home.ts";
import { initArchive } from "../../../archive/stored/state/ownership.ts";
import { importTree } from "../../../archive/transfer/import/import.ts";
import { callHere, type SystemCalls } from "../../../fs/sys/system_calls.ts";
import { ModelServer } from "../model/server.ts";
import { rule, type Site } from "../model/site.ts";
import { MINUTE, TapeSite } from "../stored/targets/tape/site.ts";

export interface Kind {
  /** The targets that fall silent. */
  readonly targets: string[];
  /** The directory of the import's source that falls silent. */
  readonly mount?: "" | "/far";
  readonly timeoutMs: number;
  readonly prepare?: (site: Site) => unknown;
}

export const KINDS: Record<string, Kind> = {
  "a bucket": { targets: ["q"], timeoutMs: SILENCE_MS },
  "a cold bucket": {
    targets: ["q"],
    timeoutMs: SILENCE_MS,
    prepare: ({ places }) => places.q.isCold = true,
  },
  "a directory": {
    targets: ["q"],
    timeoutMs: SILENCE_MS,
    prepare: ({ places }) => places.q.server.isFilesystem = true,
  },
  // The second is probed once the first one's probe is late.
  "a pair of buckets": { targets: ["q", "r"], timeoutMs: SILENCE_MS + 2500 },
  "a drive": { targets: ["lto"], timeoutMs: 3 * MINUTE },
  "a source": { targets: [], mount: "", timeoutMs: SILENCE_MS },
  "a part of a source": { targets: [], mount: "/far", timeoutMs: SILENCE_MS },
};

export const FILM_BYTES = 40_000;

export class Scene extends TapeSite {
  /** The drive, or the source's file server. */
  readonly #server = new ModelServer();
  readonly #source = Deno.realPathSync(Deno.makeTempDirSync({ prefix: "scoutfs-silence-" }));
  /** What each process knows about the source. */
  readonly #calls = new WeakMap<AbortSignal, SourceCalls>();

  private constructor(readonly kind: Kind) {
    // The silent targets come first, so that every loop over the targets meets them first.
    super({ targets: [...kind.targets, "a"] });
    this.library.startTimer = this.startTimer;
    // The files behind the silent ones then come in later batches.
    this.batch = 2;
    kind.prepare?.(this);
    const far = kind.targets.length > 0 ? kind.targets : ["a"];
    this.set({
      rules: [rule("far/", far), rule("both/", [...kind.targets, "a"]), rule("", ["a"])],
    });
  }

  static async of(kind: Kind): Promise<Scene> {
    const scene = new Scene(kind);
    if (kind.targets.includes("lto")) await scene.admin((admin) => admin.label([], false));
    await initArchive(scene.env());
    for (const name of ["both/on", "both/off", "far/off", "near/off", "near/on"]) scene.file(name);
    for (const nr of [1, 2, 3]) scene.file(`near/film${nr}`, FILM_BYTES);
    assert.equal(await scene.once(), "");
    await scene.endAll();
    const offline = [...scene.disk.tree()].filter(([path]) => /off|film/.test(path));
    assert.doesNotMatch(await scene.release({}, offline.map(([, { ino }]) => ino)), /later/);
    // Two imports put the silent part first in the queue, however the source orders its names.
    for (const dir of ["far", "near"]) {
      Deno.mkdirSync(`${scene.#source}/${dir}`);
      for (const nr of [1, 2, 3, 4, 5]) {
        Deno.writeFileSync(`${scene.#source}/${dir}/${nr}`, scene.bytes(5000));
      }
      if (kind.mount === undefined) continue;
      assert.deepEqual(await scene.import(await openArchive(scene.env())), []);
    }
    for (const name of ["far/new", "both/new", "near/new"]) scene.file(name);
    await scene.endAll();
    return scene;
  }

  /** Imports the source into `in/`, and returns the problems. */
  async import(archive: Archive): Promise<string[]> {
    const options = { volumeDevice: -1, idOf: () => null, calls: this.#calls.get(archive.signal)! };
    await using listing = await listLocal(archive, [this.#source], options);
    const problems: string[] = [],
      request = { listing, to: "in", lists: [], umask: 0o022, dryRun: false };
    await importTree(
      archive,
      request,
      ({ kind, message }) => kind === "problem" && problems.push(message),
    );
    return problems;
  }

  override env(options: Parameters<Site["env"]>[0] = {}) {
    const step = async (what: string) => {
      await options.step?.(what);
      if (/^tape: (?!status|move)/.test(what)) await this.#server.answer("requests", env.signal);
    };
    const env: ReturnType<TapeSite["env"]> = super.env({ ...options, step });
    const mount = this.#source + (this.kind.mount ?? "");
    const hanging: SystemCalls = async (name, args) => {
      const [fd, second] = args, link = typeof fd === "string" ? fd : `/proc/self/fd/${fd}`;
      const at = +fd < 0 ? "/" : Deno.readLinkSync(link);
      const path = name === "openat" ? resolve(at, second as string) : at;
      // The kernel opens the root of a mount without asking its server.
      const isAsked = path.startsWith(`${mount}/`) || path === mount && name !== "openat";
      if (isAsked && name !== "close" && this.kind.mount !== undefined) {
        await this.#server.answer(name === "fstatfs" ? "probes" : "requests");
      }
      return await callHere(name, args);
    };
    const mounts = () => [{ target: "/", device: "1" }, { target: mount, device: "2" }];
    const calls = new SourceCalls({ calls: hanging, mounts, startTimer: this.startTimer });
    this.#calls.set(env.signal, calls);
    const openSource: typeof env.openSource = (address) => {
      assert.ok("directory" in address);
      return new DirectoryReader(address, calls);
    };
    return { ...env, openSource };
  }

  set isSilent(isSilent: boolean) {
    this.#server.isSilent = isSilent;
    for (const name of this.kind.targets) this.places[name].fault = isSilent ? "silent" : null;
  }

  /** The requests, other than probes, that have got no answer. */
  get requests(): number {
    return [this.#server, ...Object.values(this.places).map(({ server }) => server)]
      .reduce((sum, { unanswered }) => sum + unanswered.requests, 0);
  }

  ino(path: string): number {
    return this.disk.tree().get(path)!.ino;
  }

  override async [Symbol.asyncDispose](): Promise<void> {
    this.killAll();
    this.isSilent = false;
    await this.endAll();
    Deno.removeSync(this.#source, { recursive: true });
  }
}
