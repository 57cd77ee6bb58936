/** `scoutfs archive verify`: reads every copy of the packs and the catalog, and repairs what it can. */

import { newestPointTime } from "../points/point.ts";
import { survivable } from "../base/errors.ts";
import { type Finding, Mending } from "./mend.ts";
import { inspectCatalog, mendCatalog } from "./mend_catalog.ts";
import { GIVE_UP } from "./points.ts";
import type { Archive } from "../state/home.ts";
import { lossOn } from "../state/losses.ts";
import { type PackRecord } from "../state/pack_records.ts";
import { tapesOf } from "../base/media.ts";
import { Copies } from "../data/copies.ts";
import { copyQueued } from "../copy/copy_pass.ts";
import { type Agent, agentOf } from "../data/destinations.ts";
import { nameOf } from "../data/survey.ts";

/** All records. By their ids, each would load a cartridge. */
async function* inOrderOfTapes({ targets }: Agent, copies: Copies): AsyncIterable<PackRecord> {
  const onTape: { id: string; barcode: string; file: number }[] = [];
  for await (const record of copies.records.all()) {
    const [place] = targets.values().flatMap((target) => {
      const key = copies.on(target.name, record)?.key, place = key && tapesOf(target)?.placeOf(key);
      return place ? [place] : [];
    });
    if (place === undefined) yield record;
    else onTape.push({ id: record.id, barcode: place.barcode, file: place.file });
  }
  onTape.sort((a, b) => a.barcode.localeCompare(b.barcode) || a.file - b.file);
  for (const { id } of onTape) {
    const record = await copies.records.reread(id);
    if (record !== null) yield record;
  }
}

/** Reads every copy of every pack; of a cold one only the size. */
export async function verify(
  archive: Archive,
  { dryRun }: { dryRun: boolean },
  tell: (finding: Finding) => void,
): Promise<void> {
  const agent = agentOf(archive), copies = await Copies.of(agent);
  const expected = { files: 0, bytes: 0 };
  for await (const record of copies.records.all()) {
    expected.files += record.copies.size;
    expected.bytes += record.copies.size * record.size;
  }
  agent.monitor.expected = expected;
  for await (const record of inOrderOfTapes(agent, copies)) {
    const mending = new Mending(agent, copies, record);
    await mending.check({ reads: true, dryRun });
    // Reclaiming removes the record first, and may have done so meanwhile.
    const isSound = mending.findings.every(({ result }) => result === "good");
    if (!isSound && await copies.records.reread(record.id) === null) continue;
    if (!dryRun) await mending.repair({ mayThaw: true });
    if (mending.hasNoWholeCopy) await judgeLoss(agent, mending, dryRun);
    mending.findings.forEach((finding) => tell(finding));
  }
  for (const target of await newestPointTime(agent) === null ? [] : agent.targets.keys()) {
    // A former catalog target still has its points.
    if (!agent.policy.catalog.targets.includes(target) && !await lossOn(agent, target)) continue;
    tell({ pack: "catalog", target, ...await verifyPoints(agent, target, dryRun) });
  }
  await agent.volume.sync();
}

async function verifyPoints(
  agent: Agent,
  target: string,
  dryRun: boolean,
): Promise<Pick<Finding, "result" | "reason">> {
  const reason = "it was damaged or missing";
  try {
    const { wasWhole, loss } = await (dryRun ? inspectCatalog : mendCatalog)(agent, target);
    if (wasWhole) return { result: "good", reason: null };
    if (dryRun) return { result: "bad", reason: loss ?? reason };
    if (loss === null) return { result: "repaired", reason };
    const what = "the newest point is whole, but earlier ones there are not";
    return { result: "bad", reason: `${what}: ${loss}; ${GIVE_UP}` };
  } catch (e) {
    return { result: "unchecked", reason: survivable(e).message };
  }
}

async function judgeLoss(agent: Agent, mending: Mending, dryRun: boolean): Promise<void> {
  if (!dryRun) await copyQueued(agent, 0);
  const left = (await Array.fromAsync(mending.dependents())).flat();
  const loss = left.length > 0
    ? `files without another copy: ${left.length}, such as ${nameOf(left[0])}`
    : await mending.hasHistory() && "earlier or deleted versions in it may be lost";
  for (const finding of mending.findings) {
    if (loss) finding.reason += `; ${loss}`;
    else finding.result = "replaced";
  }
}
