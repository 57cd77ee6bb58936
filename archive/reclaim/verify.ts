/** `scoutfs archive verify`: reads every copy of the packs and the catalog, and repairs what it can. */

import { FsError } from "../../fs/io/errors.ts";
import { newestPointTime } from "../points/point.ts";
import { survivable } from "../base/errors.ts";
import { FOREVER, START } from "../state/queues.ts";
import { newestStamp, packTag } from "../state/stamp.ts";
import { lacksStamp, restoreLostStamps } from "./lost_stamps.ts";
import { dependentsOf, type Finding, Mending } from "./mend.ts";
import { inspectCatalog, mendCatalog } from "./mend_catalog.ts";
import { GIVE_UP } from "./points.ts";
import type { Archive } from "../state/home.ts";
import { lossOn } from "../state/losses.ts";
import { type PackRecord } from "../state/pack_records.ts";
import { tapesOf } from "../base/media.ts";
import { Copies } from "../data/copies.ts";
import { copyQueued } from "../copy/copy_pass.ts";
import { type Agent, agentOf } from "../data/destinations.ts";
import { nameOf, survey, surveyTrees } from "../data/survey.ts";
import { listableTargets, reconcile, renewLastStored } from "./reconcile.ts";
import { retag } from "./repack.ts";
import { Stock } from "./stock.ts";
import type { FileFinding } from "./verify_online.ts";

export interface VerifyOptions {
  readonly dryRun: boolean;
  /** Inodes: only the packs of these files, and of those below these directories, are read. */
  readonly roots?: readonly number[] | undefined;
  /** Gets the files that had lost their stamp, or whose pack is on no target. */
  readonly tellFile?: (finding: FileFinding) => void;
}

/** Sorts records by their place on tape: in the order of their ids, each would load a cartridge. */
function inOrderOfTapes({ targets }: Agent, copies: Copies, records: readonly PackRecord[]) {
  return records.map((record) => {
    const [place = { barcode: "", file: 0 }] = targets.values().flatMap((target) => {
      const key = copies.on(target.name, record)?.key, place = key && tapesOf(target)?.placeOf(key);
      return place ? [place] : [];
    });
    return { record, ...place };
  }).sort((a, b) => a.barcode.localeCompare(b.barcode) || a.file - b.file).map(({ record }) =>
    record
  );
}

async function* allFiles(agent: Agent) {
  await agent.volume.sync();
  for await (const entries of agent.volume.walk("data_seq", START, FOREVER)) {
    yield await survey(agent, entries);
  }
}

/** Returns the packs that files name, after it has given them back the stamps and tags that they lost. */
async function scanFiles(agent: Agent, options: VerifyOptions): Promise<Set<string>> {
  const { roots, dryRun, tellFile = () => {} } = options;
  const packs = new Set<string>(), unstamped: number[] = [], untagged: number[] = [];
  for await (const { files, unreadable } of roots ? surveyTrees(agent, roots) : allFiles(agent)) {
    for (const { ino, error: { message: reason } } of unreadable) {
      tellFile({ ino, path: `inode ${ino}`, result: "unchecked", reason, isFailure: true });
    }
    for (const { info } of files) {
      const pieces = newestStamp(info.xattrs)?.pieces ?? [];
      for (const { pack } of pieces) packs.add(pack);
      if (pieces.some(({ pack }) => !info.xattrs.has(packTag(pack)))) untagged.push(info.ino);
      if (lacksStamp(info)) unstamped.push(info.ino);
    }
  }
  if (!dryRun) await retag(agent.volume, untagged);
  for (const { file, stamp, isUnknown } of await restoreLostStamps(agent, unstamped, { dryRun })) {
    const { info } = file, isCurrent = stamp?.dataSeq === info.dataSeq;
    for (const { pack } of stamp?.pieces ?? []) packs.add(pack);
    const reason = isCurrent
      ? "it had lost its stamp"
      : isUnknown
      ? "it is offline without a stamp, and a pack that may hold it is cold or away"
      : stamp !== null || newestStamp(info.xattrs) !== null
      ? "it is offline, and only other contents have a copy: move it aside and restore it"
      : "it is offline, and has no copy";
    const result = isCurrent && !dryRun ? "repaired" : "damaged";
    tellFile({ ino: info.ino, path: nameOf(file), result, reason });
  }
  return packs;
}

/**
 * Returns the records of the packs to read. One that a pack in use lacks is made from its manifest; a
 * dry run does not store it.
 */
async function recoverRecords(
  agent: Agent,
  copies: Copies,
  inUse: ReadonlySet<string>,
  { roots, dryRun, tellFile = () => {} }: VerifyOptions,
): Promise<PackRecord[]> {
  const names = await listableTargets(agent);
  const stock = roots
    ? await Stock.takeSome(agent, copies, names, inUse)
    : await Stock.take(agent, copies, names);
  const failures = dryRun ? new Map<string, FsError>() : await reconcile(stock, inUse);
  if (!dryRun && !roots && failures.size === 0) await renewLastStored(stock);
  for (const id of inUse) {
    const pack = stock.get(id);
    pack.record ??= await copies.records.reread(id);
    if (pack.record !== null) continue;
    const facts = dryRun ? await stock.learnFacts(pack).catch(survivable) : failures.get(id);
    if (facts !== undefined && !(facts instanceof FsError)) {
      pack.record = { ...facts, ino: 0, copies: new Map() };
      continue;
    }
    if (!dryRun) await copyQueued(agent, 0);
    const reason = `its pack ${id} has no record, and ${facts?.message ?? "no target has it"}`;
    for await (const files of dependentsOf(agent, id)) {
      for (const file of files) {
        tellFile({ ino: file.info.ino, path: nameOf(file), result: "damaged", reason });
      }
    }
  }
  return stock.all().flatMap(({ record }) => record ?? []);
}

/** As they are when their turn comes. A record that a dry run has made up has the inode 0. */
async function* afresh({ records }: Copies, all: readonly PackRecord[]) {
  for (const known of all) {
    const record = known.ino === 0 ? known : await records.reread(known.id);
    if (record !== null) yield record;
  }
}

/** Reads every copy of every pack; of a cold one only the size. */
export async function verify(
  archive: Archive,
  options: VerifyOptions,
  tell: (finding: Finding) => void,
): Promise<void> {
  const agent = agentOf(archive), copies = await Copies.of(agent), { dryRun, roots } = options;
  const records = await recoverRecords(agent, copies, await scanFiles(agent, options), options);
  agent.monitor.expected = {
    files: records.reduce((n, { copies }) => n + copies.size, 0),
    bytes: records.reduce((n, { copies, size }) => n + copies.size * size, 0),
  };
  for await (const record of afresh(copies, inOrderOfTapes(agent, copies, records))) {
    const mending = new Mending(agent, copies, record);
    await mending.check({ reads: true, dryRun });
    // Reclaiming removes the record first, and may have done so meanwhile.
    const isSound = mending.findings.every(({ result }) => result === "good");
    if (!isSound && record.ino !== 0 && await copies.records.reread(record.id) === null) continue;
    if (!dryRun) await mending.repair({ mayThaw: true });
    if (mending.hasNoWholeCopy) await judgeLoss(agent, mending, dryRun);
    mending.findings.forEach((finding) => tell(finding));
  }
  for (const target of roots || await newestPointTime(agent) === null ? [] : agent.targets.keys()) {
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
  const left = (await Array.fromAsync(dependentsOf(agent, mending.record.id))).flat();
  const loss = left.length > 0
    ? `files without another copy: ${left.length}, such as ${nameOf(left[0])}`
    : await mending.hasHistory() && "earlier or deleted versions in it may be lost";
  for (const finding of mending.findings) {
    if (loss) finding.reason += `; ${loss}`;
    else finding.result = "replaced";
  }
}
