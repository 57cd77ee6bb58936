/**
 * Verification that runs by itself: reads the copies that were not read for `verify.every`, and rests
 * so that it keeps to `verify.rate`. It only records what it finds: the agent's mending does the rest.
 */

import { Copies } from "../agent/copies.ts";
import { type Agent, checkCopy } from "../agent/destinations.ts";
import { markBad, proofOfDamage } from "../agent/fetch.ts";
import { newestPointTime, verifyCatalog } from "../catalog/point.ts";
import { DamageError, survivable } from "../errors.ts";
import { DAY_MS } from "../policy/units.ts";
import { SKEW_MS } from "../state/clock.ts";
import type { Copy } from "../state/pack_records.ts";
import type { Term } from "../state/term.ts";
import { mediaOf, type Medium } from "./media.ts";

/** A copy may have been marked bad for a fault of the way to it. */
const BAD_AGAIN_MS = 7 * DAY_MS;
/** So that a keeper that stops does not wait for the whole rest. */
const LONGEST_SLEEP_MS = 1000;
const NO_GOOD_COPY = "packs without a good copy";

/** For the keeper, who may call it at any time. */
export async function verifyDue(agent: Agent, term?: Term): Promise<void> {
  const { everyMs, bytesPerSecond } = agent.policy.verify, now = agent.clock.now();
  if (bytesPerSecond === 0) return;
  const isOlder = (at: number, ms: number) => at <= now - ms || at > now + SKEW_MS;
  const isDue = ({ state, at }: Copy) =>
    isOlder(at, Math.min(everyMs, state === "bad" ? BAD_AGAIN_MS : everyMs));
  const copies = await Copies.of(agent), records = await Array.fromAsync(copies.records.all());
  const isAnyDue = records.some(({ copies }) => copies.values().some(isDue));
  const media = isAnyDue ? await mediaOf(agent, copies, records) : [];
  const oldest = ({ copies }: Medium) =>
    copies.reduce((at, { copy }) => Math.min(at, copy.at), now);
  for (
    const medium of media.sort((a, b) => oldest(a) - oldest(b))
  ) {
    const { target, barcode } = medium, { isCold } = agent.targets.get(target)!;
    // The right size does not clear a cold copy.
    const readable = medium.copies.filter(({ copy }) => !isCold || copy.state === "verified");
    const due = readable.filter(({ copy }) => isDue(copy));
    // A cartridge is loaded for all of its packs, which are then due together again.
    const isWhole = barcode !== null && due.some(({ copy }) => copy.state === "verified");
    if (due.length > 0) {
      await verifyMedium(agent, { ...medium, copies: isWhole ? readable : due }, term);
    }
  }
  await watchLosses(agent, await Copies.of(agent));
  const at = await agent.home.get<number>("verify.catalog");
  if (at !== null && !isOlder(at, everyMs) || await newestPointTime(agent) === null) return;
  // Where it is damaged, the next point is a base.
  for (const name of at === null ? [] : agent.policy.catalog.targets) {
    await verifyCatalog(agent, name);
  }
  await agent.home.set("verify.catalog", now);
}

async function verifyMedium(agent: Agent, { target, barcode, copies: due }: Medium, term?: Term) {
  const copies = await Copies.of(agent), { isCold } = agent.targets.get(target)!;
  let owed = 0;
  try {
    for (const { record: { id, size } } of due) {
      await term?.require();
      await verifyCopy(agent, copies, target, id);
      owed += isCold ? 0 : size;
      // A drive must stream.
      if (barcode === null) owed = await rest(agent, owed);
    }
    agent.monitor.clear(`verifying ${barcode ?? target}`);
  } catch (e) {
    const line = `cannot verify ${barcode ?? target}: ${survivable(e).message}`;
    agent.monitor.raise(`verifying ${barcode ?? target}`, line);
  }
  await rest(agent, owed);
}

async function verifyCopy(agent: Agent, copies: Copies, name: string, id: string): Promise<void> {
  const record = await copies.records.reread(id), copy = copies.on(name, record);
  if (record === null || copy === undefined) return;
  const damage = await checkCopy(agent.targets.get(name)!, copy.key, record)
    .then(() => null, (e) => proofOfDamage(agent, name, e));
  const { verified } = agent.monitor.done;
  verified.files++;
  verified.bytes += record.size;
  // It may have been replaced, drained or reclaimed while it was read.
  const fresh = await copies.records.reread(id);
  if (fresh === null || copies.on(name, fresh)?.key !== copy.key) return;
  if (damage instanceof DamageError && copy.state === "verified") {
    return await markBad(agent, copies, { name, record: fresh }, damage);
  }
  const state = damage === null ? "verified" : "bad";
  await copies.records.setCopy(fresh, copies.ids.get(name)!, {
    ...copy,
    state,
    at: agent.clock.now(),
  });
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
