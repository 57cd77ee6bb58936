/**
 * Counts the crashes of reclaiming and draining by the kind of step that they come before, and says
 * where one is still missing. A step that changes something is of another kind after each other change.
 */

import assert from "node:assert/strict";

export type Job = "reclaim" | "drain";
/** What ends: the process, or its mount and all that was not committed. */
export const FATES = ["process", "mount"] as const;
export type Fate = typeof FATES[number];

const CHANGES = /^(store|remove|set|rename|unlink|create|sync)\b/;
const POINTS = ["segments", "points", "bases"].flatMap((what) =>
  [`store catalog/${what}`, `read catalog/${what}`].concat(
    what === "bases" ? [] : `remove catalog/${what}`,
  )
);
const PACKS = ["list packs", "store packs", "read packs", "remove packs", "set copy", "sync"];
/** Without these a run has not done what it is there for. */
const EXPECTED: Record<Job, readonly string[]> = {
  reclaim: [
    ...[...POINTS, ...PACKS, "remove catalog/bases", "search", "create", "rename", "unlink"],
    ...["set pack", "set stamp", "set srch.totl", "remove srch.totl"],
  ],
  drain: [...POINTS, ...PACKS, "store catalog/moved", "remove copy"],
};

/** Without the target, ids and numbers. */
function verbOf(step: string): string {
  const [verb, object] = step.replace(/^\w+: /, "").split(" ");
  if (object === undefined) return verb;
  const name = object.replace(/^scoutfs\.hide\.(archive\.)?/, "").replace(/^\d.*/, "stamp");
  return `${verb} ${/^(catalog\/)?[a-z]+(\.[a-z]{3,}\b)?/.exec(name)![0]}`;
}

export class Crashes {
  /** By job and kind of step. */
  readonly #fates = new Map<string, Fate[]>();

  /** Gives the kinds of one process's steps. */
  follow(job: Job): (step: string) => string {
    let last = "nothing";
    return (step) => {
      const verb = verbOf(step);
      return CHANGES.test(verb) ? `${job}, after ${last}: ${last = verb}` : `${job}: ${verb}`;
    };
  }

  lacking(kind: string): Fate[] {
    return FATES.filter((fate) => !this.#fates.get(kind)?.includes(fate));
  }

  add(kind: string, fate: Fate): void {
    this.#fates.set(kind, [...this.#fates.get(kind) ?? [], fate]);
  }

  kindsOf(job: Job): string[] {
    return [...this.#fates.keys()].filter((kind) => kind.startsWith(job));
  }

  requireAll(): void {
    for (const job of ["reclaim", "drain"] as const) {
      const verbs = this.kindsOf(job).map((kind) => kind.split(": ")[1]);
      const missed = EXPECTED[job].filter((verb) => !verbs.includes(verb));
      assert.deepEqual(missed, [], `steps of ${job} without a crash`);
    }
  }
}
