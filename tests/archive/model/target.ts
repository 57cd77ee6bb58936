/** A target in memory, with the faults of real ones. */

import assert from "node:assert/strict";
import { ColdError, rethrowIfFatal, TargetError } from "../../../archive/base/errors.ts";
import type { Draft, RemovableTarget, Target } from "../../../archive/base/target.ts";
import { SilenceError } from "../../../archive/base/liveness.ts";
import { type Links, ModelServer } from "./server.ts";
import { memoryFile } from "./site.ts";
import type { Step } from "./volume.ts";

export const FAULTS = [
  "away",
  "unmounted",
  "full",
  /** Requests get no answer. */
  "silent",
  /** Stores, and says that it failed. */
  "timeout",
  // These say that all went well.
  "drops",
  "cuts",
  "spoils",
  "misreads",
] as const;

type Fault = typeof FAULTS[number];

/** No multiple of a block. */
const CHUNK = 10_000;

export class ModelPlace {
  readonly objects = new Map<string, Uint8Array>();
  #fault: Fault | null = null;
  readonly server = new ModelServer();
  isCold = false;
  /** Reading takes a cartridge. */
  isTape = false;
  /** As an encrypted target without the key of its packs. */
  lacksKey = false;
  takesDrafts = false;
  /** Those that were neither committed nor discarded. */
  readonly drafts = new Set<Draft>();
  /** Packs that a lifecycle rule has made cold, whatever `isCold` says. */
  readonly aged = new Set<string>();
  /** Cold objects that were asked for; true once they can be read. */
  readonly thawed = new Map<string, boolean>();
  /** The objects of which it has given wrong bytes. */
  readonly misread = new Set<string>();

  /** What `ignore_writes` hides. */
  hidden: ModelPlace | null = null;

  /** Called with what a process stores, before any fault changes it. */
  onStore: (key: string, bytes: Uint8Array) => void = () => {};

  get fault(): Fault | null {
    return this.#fault;
  }

  set fault(fault: Fault | null) {
    this.#fault = fault;
    this.server.isSilent = fault === "silent";
  }

  packs(): string[] {
    return [...this.objects.keys()].filter((key) => key.startsWith("packs/"));
  }

  /** Changes one bit. */
  spoil(key: string, at?: number): void {
    this.objects.set(key, spoilt(this.objects.get(key)!, at));
  }
}

const spoilt = (bytes: Uint8Array, at = bytes.length >> 1) => bytes.with(at, bytes[at] ^ 4);
/** Another bit, or reading a spoilt object back wrongly would make it look whole. */
const misread = (bytes: Uint8Array, at = bytes.length >> 1) => bytes.with(at, bytes[at] ^ 2);

function modelDraft(target: Target, place: ModelPlace, answers: () => Promise<boolean>): Draft {
  const file = memoryFile();
  let hasFailed = false;
  const draft: Draft = {
    async write(data, offset) {
      hasFailed ||= place.fault === "away" || place.fault === "full" ||
        place.fault === "silent" && !await answers();
      if (!hasFailed) await file.write(data, offset);
    },
    async commit(key, size) {
      assert.ok(place.drafts.delete(draft), "the draft is gone");
      if (hasFailed) throw new TargetError(target.name, "unavailable", "a write has failed");
      await target.store(key, { size, read: file.read });
    },
    discard: () => Promise.resolve(void place.drafts.delete(draft)),
  };
  place.drafts.add(draft);
  return draft;
}

export function modelTarget(
  name: string,
  place: ModelPlace,
  step: Step,
  links: Links,
): RemovableTarget {
  const link = place.server.linkFrom(links);
  const ask = () =>
    link.ask()?.catch((e: unknown) => {
      throw e instanceof SilenceError ? new TargetError(name, "unavailable", e.message, true) : e;
    });
  const answers = async () => !(await ask()?.catch(rethrowIfFatal));
  const objects = async (what: string) => {
    await step(`${name}: ${what}`);
    const answer = ask();
    if (answer !== undefined) await answer;
    if (place.fault === "away") throw new TargetError(name, "unavailable", "it is away");
    return place.fault === "unmounted" ? new Map<string, Uint8Array>() : place.objects;
  };
  const get = async (what: string, key: string) => {
    const bytes = (await objects(`${what} ${key}`)).get(key);
    if (bytes === undefined) throw new TargetError(name, "missing", `${key} is missing`);
    return bytes;
  };
  return {
    name,
    isCold: place.isCold,
    readCost: place.isCold ? "thaw" : place.isTape ? "cartridge" : "request",
    ...place.hidden && { unfiltered: modelTarget(name, place.hidden, step, links) },
    prepare: async () => void await objects("prepare"),
    async store(key, source) {
      const bytes = new Uint8Array(source.size);
      await source.read(bytes, 0);
      const all = await objects(`store ${key}`), { fault } = place;
      if (all.has(key)) throw new TargetError(name, "exists", `${key} exists`);
      if (fault === "full") throw new TargetError(name, "unavailable", "it is full");
      place.onStore(key, bytes);
      if (fault === "cuts") all.set(key, bytes.subarray(0, -1));
      else if (fault !== "drops") all.set(key, fault === "spoils" ? spoilt(bytes) : bytes);
      if (fault === "timeout") throw new TargetError(name, "unavailable", "no answer");
    },
    async beginDraft() {
      const isPossible = place.takesDrafts && !place.isCold && place.fault !== "away" &&
        (place.fault !== "silent" || await answers());
      return isPossible ? modelDraft(this, place, answers) : null;
    },
    sizeOf: async (key) => (await get("size", key)).length,
    async *read(key, { range = { offset: 0, length: Infinity } } = {}) {
      let bytes = (await get("read", key)).subarray(range.offset, range.offset + range.length);
      if (
        (place.isCold && key.startsWith("packs/") || place.aged.has(key)) && !place.thawed.get(key)
      ) {
        if (!place.thawed.has(key)) throw new ColdError([{ target: name, key }]);
        throw new TargetError(name, "thawing", `${key} is being thawed`);
      }
      if (place.lacksKey && key.startsWith("packs/")) {
        throw new TargetError(name, "unavailable", "no key fits");
      }
      if (place.fault === "misreads" && bytes.length > 0) {
        bytes = misread(bytes);
        place.misread.add(key);
      }
      for (let at = 0; at < bytes.length; at += CHUNK) {
        // Not `slice`: that of a Buffer is no copy, and reading would spoil the object.
        const chunk = new Uint8Array(bytes.subarray(at, at + CHUNK));
        yield chunk;
        chunk.fill(0xee);
      }
    },
    async thaw(key) {
      await get("thaw", key);
      if (!place.thawed.has(key)) place.thawed.set(key, false);
    },
    async *list(prefix, after = "") {
      const keys = [...(await objects(`list ${prefix}`)).keys()];
      yield* keys.filter((key) => key.startsWith(prefix) && key > after).sort();
    },
    async remove(key) {
      (await objects(`remove ${key}`)).delete(key);
      if (place.fault === "timeout") throw new TargetError(name, "unavailable", "no answer");
    },
    [Symbol.dispose]() {},
  };
}
