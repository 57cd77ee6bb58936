/**
 * Takes the place of fs/background/merging.ts, by an import map, in mounts that aging.ts measures
 * without log merging. The program has no option for that: its volumes would only grow.
 */

import { type WorkBench, Worker } from "../../fs/background/server_work.ts";

export class Merging extends Worker {
  constructor(bench: WorkBench) {
    super(bench, "log merging", () => 60_000, () => Promise.resolve(false));
  }
}
