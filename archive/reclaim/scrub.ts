/**
 * Verification that runs by itself: reads the copies that were not read for `verify.every`, and rests
 * so that it keeps to `verify.rate`. It only records what it finds: the agent's mending does the rest.
 */

import { FsError } from "../../fs/io/errors.ts";
import { Copies } from "../data/copies.ts";
import { verifyCopy } from "../data/copy_checks.ts";
import { type Agent } from "../data/destinations.ts";
import { newestPointTime } from "../points/point.ts";
import { survivable } from "../base/errors.ts";
import { DAY_MS } from "../policy/units.ts";
import { SKEW_MS } from "../state/clock.ts";
import type { Copy } from "../state/pack_records.ts";
import type { Term } from "../state/term.ts";
import { tapesOf } from "../base/media.ts";
import { mediaOf, type Medium } from "./media.ts";
import { mendCatalog } from "./mend_catalog.ts";
import { reconcileAll } from "./reconcile.ts";

/** A copy may have been marked bad for a fault of the way to it. */
const BAD_AGAIN_MS = 7 * DAY_MS;
/** So that a keeper that stops does not wait for the whole rest. */
const LONGEST_SLEEP_MS = 1000;
const LOOK_AROUND_MS = 3_600_000;
const CATALOG = "verifying the catalog";
const NO_GOOD_COPY = "packs without a good copy";

const isOlder = (at: number, ms: number, now: number) => at <= now - ms || at > now + SKEW_MS;

/** For the keeper, who may call it at any time. */
export async function verifyDue(agent: Agent, term?: Term): Promise<void> {
  const { clock, policy: { verify: { everyMs, bytesPerSecond } } } = agent, now = clock.now();
  if (bytesPerSecond === 0) return;
  const isDue = ({ state, at }: Copy) =>
    isOlder(at, Math.min(everyMs, state === "bad" ? BAD_AGAIN_MS : everyMs), now);
  const copies = await Copies.of(agent), records = await Array.fromAsync(copies.records.all());
  const isAnyDue = records.some(({ copies }) => copies.values().some(isDue));
  const media = isAnyDue ? await mediaOf(agent, copies, records) : [];
  const oldest = ({ copies }: Medium) =>
    copies.reduce((at, { copy }) => Math.min(at, copy.at), now);
  // The packs that are due can take years.
  let lookedAt = now;
  const betweenPacks = async () => {
    await term?.require();
    if (!isOlder(lookedAt, LOOK_AROUND_MS, clock.now())) return;
    lookedAt = clock.now();
    await lookAround(agent);
  };
  for (const medium of media.sort((a, b) => oldest(a) - oldest(b))) {
    const { barcode } = medium, target = agent.targets.get(medium.target)!;
    // The right size does not clear a cold copy.
    const readable = medium.copies.filter(({ copy }) =>
      !target.isCold || copy.state === "verified"
    );
    const due = readable.filter(({ copy }) => isDue(copy));
    if (barcode === null) due.sort((a, b) => a.copy.at - b.copy.at);
    // A cartridge is loaded for all of its packs, which are then due together again.
    const isWhole = barcode !== null && due.some(({ copy }) => copy.state === "verified");
    // Asking an operator would stop the copying. `status` shows how long it has not been read.
    if (
      due.length === 0 || barcode !== null && await tapesOf(target)?.isAtHand(barcode) === false
    ) continue;
    await verifyMedium(agent, { ...medium, copies: isWhole ? readable : due }, betweenPacks);
  }
  await lookAround(agent);
}

async function lookAround(agent: Agent): Promise<void> {
  const { home, clock, policy, monitor } = agent, now = clock.now();
  await watchLosses(agent, await Copies.of(agent));
  const at = await home.get("verify.catalog");
  if (
    at !== null && !isOlder(at, policy.verify.everyMs, now) || await newestPointTime(agent) === null
  ) return;
  try {
    for (const name of at === null ? [] : policy.catalog.targets) await mendCatalog(agent, name);
    if (at !== null) await reconcileAll(agent);
    await home.set("verify.catalog", now);
    monitor.clear(CATALOG);
  } catch (e) {
    monitor.raise(CATALOG, `cannot verify the catalog: ${survivable(e).message}`);
  }
}

async function verifyMedium(
  agent: Agent,
  { target, barcode, copies: due }: Medium,
  betweenPacks: () => Promise<void>,
) {
  const copies = await Copies.of(agent), { isCold } = agent.targets.get(target)!;
  const subject = `verifying ${barcode ?? target}`;
  let owed = 0, failures = 0, bySize = 0;
  for (const { record: { id, size } } of due) {
    await betweenPacks();
    let isRead = !isCold;
    try {
      if (await verifyRecorded(agent, copies, target, id) === "size") {
        isRead = false;
        bySize++;
      }
    } catch (e) {
      agent.monitor.raise(subject, `cannot verify ${barcode ?? target}: ${survivable(e).message}`);
      failures++;
      // One file that cannot be read must not hold up the others; a medium that is away does.
      if (barcode !== null || await agent.destinations.reach(target) instanceof FsError) break;
    }
    owed += isRead ? size : 0;
    // A drive must stream.
    if (barcode === null) owed = await rest(agent, owed);
  }
  if (bySize > 0 && !isCold) {
    agent.monitor.log(
      `target ${target}: copies that have become cold, checked by size only: ${bySize}`,
    );
  }
  if (failures === 0) agent.monitor.clear(subject);
  await rest(agent, owed);
}

/** Returns what was checked, or the damage; null if the copy is gone. */
async function verifyRecorded(agent: Agent, copies: Copies, name: string, id: string) {
  const record = await copies.records.reread(id), key = copies.on(name, record)?.key;
  if (record === null || key === undefined) return null;
  return await verifyCopy(agent, copies, record, { target: agent.targets.get(name)!, key });
}

async function rest({ clock, policy }: Agent, bytes: number): Promise<0> {
  for (let ms = 1000 * bytes / policy.verify.bytesPerSecond; ms > 0; ms -= LONGEST_SLEEP_MS) {
    await clock.sleep(Math.min(Math.ceil(ms), LONGEST_SLEEP_MS));
  }
  return 0;
}

async function watchLosses({ monitor }: Agent, { records }: Copies): Promise<void> {
  for await (const { id, copies, hadHistory } of records.all()) {
    // Without history all that it held has gone into other packs, or has an alert of its own.
    if (hadHistory === false || copies.size === 0) continue;
    if (copies.values().some(({ state }) => state === "verified")) continue;
    return monitor.raise(
      NO_GOOD_COPY,
      `pack ${id} has no good copy: run \`scoutfs archive verify\``,
    );
  }
  monitor.clear(NO_GOOD_COPY);
}
