/**
 * Stores the keeper's configuration on the catalog targets, so that a new host can recover the
 * rules, targets and intervals. Each change adds a document, and none is ever removed.
 */

import * as v from "valibot";
import { bytesOfText } from "../../../format/text.ts";
import { unreadable } from "../../base/first_readable.ts";
import { COUNT } from "../../base/json.ts";
import { Series } from "../catalog/objects.ts";
import { sha256Of } from "../pack/manifest.ts";
import type { Archive } from "./home.ts";
import { requireOwned } from "./ownership.ts";
import { noteShortLocks } from "./short_locks.ts";

export interface StoredConfiguration {
  readonly time: number;
  /** The configuration as TOML, without its comments and without the commands that it names. */
  readonly text: string;
}

export const CONFIGURATIONS = new Series<StoredConfiguration>(
  "catalog/configurations/",
  v.object({ time: COUNT, text: v.string() }),
);

async function storeOn(archive: Archive, name: string, text: string): Promise<void> {
  const { home, targets, clock } = archive, checksum = sha256Of(bytesOfText(text));
  if (await home.get(`configuration.${await home.get(`target.${name}`)}`) === checksum) return;
  const id = await requireOwned(archive, name), target = targets.get(name)!;
  const nr = ((await CONFIGURATIONS.numbers(target)).at(-1) ?? 0) + 1;
  await home.requireWritable();
  await CONFIGURATIONS.store(target, nr, { time: clock.now(), text });
  await noteShortLocks(archive, target, id);
  await home.set(`configuration.${id}`, checksum);
}

/**
 * Stores the configuration on each catalog target that lacks it, and contacts no other target. If a
 * target fails, the others are still tried, and then the error is thrown.
 */
export async function storeConfiguration(archive: Archive): Promise<void> {
  const { text, catalog } = archive.policy, failures = [];
  if (text === null) return;
  for (const name of catalog.targets) {
    failures.push(await storeOn(archive, name, text).catch(unreadable));
  }
  const failure = failures.find(Boolean);
  if (failure) throw failure;
}
