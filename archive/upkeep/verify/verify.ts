/**
 * Implements `scoutfs archive verify`: reads every copy of the packs and the catalog, and repairs
 * what it can. The lists of packs are kept in the spool, so that memory use does not grow with the
 * size of the archive.
 */

import { FsError } from "../../../fs/io/errors.ts";
import { type Agent, agentOf } from "../../agent.ts";
import { newestPointTime } from "../../stored/points/point.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { resultsInFlight } from "../../base/in_flight.ts";
import { packsAtOnce } from "../../base/target.ts";
import { newestStamp, packTag } from "../../stored/state/stamp.ts";
import { lacksStamp } from "../../stored/state/origin.ts";
import { restoreLostStamps } from "./lost_stamps.ts";
import { type CopyFinding, type CopyResult, PackRepair } from "./repair.ts";
import { inspectCatalog, repairCatalog } from "./repair_catalog.ts";
import type { Archive } from "../../stored/state/home.ts";
import { lossOn } from "../../stored/state/losses.ts";
import { requireNoMixUp } from "../../stored/state/ownership.ts";
import type { PackRecord } from "../../stored/state/pack_records.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { copyQueued } from "../../transfer/copy/copy_pass.ts";
import { requeue } from "../../transfer/copy/requeue.ts";
import { nameOf, surveyAll, surveyTrees } from "../../stored/copies/survey.ts";
import { reconcile, takeListable } from "./reconcile.ts";
import { type InventoryPack, PackInventory } from "../../stored/copies/inventory.ts";
import { type FileFinding, unreadableFinding } from "./verify_online.ts";
import { GIVE_UP } from "../../stored/catalog/advice.ts";
import { rescueFilesOf } from "./duplicates.ts";
import { dependentsOf, retag } from "../../stored/copies/stamped_files.ts";

export interface VerifyOptions {
  readonly dryRun: boolean;
  /**
   * Limits the check to the packs of these inodes, and of the files below those that are
   * directories.
   */
  readonly roots?: readonly number[] | undefined;
  /**
   * Called for each file that had lost its stamp or whose pack is on no target, and for each inode
   * that cannot be read.
   */
  readonly tellFile?: (finding: FileFinding) => void;
  /** Called for each file whose current data has no copy, and so is not checked. */
  readonly onUncopied?: (isCopyWanted: boolean) => void;
}

/**
 * Registers the packs that files refer to with the inventory, and restores the files' lost stamps
 * and tags.
 */
async function scanFiles(inventory: PackInventory, options: VerifyOptions): Promise<void> {
  const { agent } = inventory, { roots, dryRun, tellFile = () => {} } = options;
  const unstamped: number[] = [], untagged: number[] = [];
  using phase = agent.monitor.begin("finding the packs of the files", "file");
  if (!roots) await agent.volume.sync();
  for await (
    const { files, above, unreadable } of roots ? surveyTrees(agent, roots) : surveyAll(agent)
  ) {
    phase.count += files.length;
    // Queue the online files that have no stamp. A file that has lost its stamp does not count as
    // changed, so it would otherwise never be copied again.
    const online = files.filter(({ info, stamp }) => stamp === null && info.offlineBlocks === 0);
    if (!dryRun && online.length > 0) await requeue(agent, { files: online, above });
    for (const inode of unreadable) tellFile(unreadableFinding(inode));
    for (const { info, stamp, rule } of files) {
      if (stamp === null && info.size > 0) options.onUncopied?.(rule?.copies.length !== 0);
      const pieces = newestStamp(info.xattrs)?.pieces ?? [];
      for (const { pack } of pieces) inventory.mention(pack);
      if (pieces.some(({ pack }) => !info.xattrs.has(packTag(pack)))) untagged.push(info.ino);
      if (lacksStamp(info)) unstamped.push(info.ino);
    }
  }
  if (!dryRun) await retag(agent.volume, untagged);
  for (const { file, stamp, unread } of await restoreLostStamps(agent, unstamped, dryRun)) {
    const { info } = file, isCurrent = stamp?.dataSeq === info.dataSeq;
    for (const { pack } of stamp?.pieces ?? []) inventory.mention(pack);
    const reason = isCurrent
      ? "it had lost its stamp"
      : unread !== null
      ? `it is ${unread}`
      : stamp !== null || newestStamp(info.xattrs) !== null
      ? "it is offline, and only other contents have a copy: move it aside and restore it"
      : "it is offline, and has no copy";
    const result = isCurrent && !dryRun ? "repaired" : "damaged";
    tellFile({ ino: info.ino, path: nameOf(file), result, reason });
  }
}

/** Reports the pack's files as damaged. `why` says what is wrong with the pack. */
async function tellStranded(agent: Agent, id: string, why: string, { tellFile }: VerifyOptions) {
  const reason = `its pack ${id} ${why}`;
  for await (const files of dependentsOf(agent, id)) {
    for (const file of files) {
      tellFile?.({ ino: file.info.ino, path: nameOf(file), result: "damaged", reason });
    }
  }
}

/**
 * Returns a temporary record for a pack that is in use but has no record. Only a dry run builds
 * such a record, from the pack's manifest and with the inode number 0. If no record is built,
 * reports the pack's files as damaged and returns null.
 */
async function madeUpRecord(
  agent: Agent,
  inventory: PackInventory,
  pack: InventoryPack,
  failure: FsError | undefined,
  options: VerifyOptions,
): Promise<PackRecord | null> {
  const facts = options.dryRun ? await inventory.learnFacts(pack).catch(rethrowIfFatal) : failure;
  if (facts && !(facts instanceof FsError)) return { ...facts, ino: 0, copies: new Map() };
  if (!options.dryRun) await copyQueued(agent, 0);
  const why = `has no record, and ${facts?.message ?? "no target has it"}`;
  await tellStranded(agent, pack.id, why, options);
  return null;
}

/** Yields a `PackRepair` for each pack. Each record is read only when its pack's turn comes. */
async function* packsInTurn(agent: Agent, options: VerifyOptions): AsyncIterable<PackRepair> {
  using inventory = new PackInventory(agent);
  await scanFiles(inventory, options);
  await takeListable(inventory, options.roots !== undefined);
  const failures = options.dryRun ? null : await reconcile(inventory);
  const amount = { files: 0, bytes: 0 };
  for await (const editions of inventory.editions()) {
    for (const { copies, size } of editions.flatMap(({ record }) => record ?? [])) {
      amount.files += copies.size;
      amount.bytes += copies.size * size;
    }
  }
  agent.monitor.expected = amount;
  for (const pack of inventory.inTapeOrder()) {
    const copies = await Copies.of(agent);
    const record = await copies.records.get(pack.id) ??
      (pack.isMentioned && !pack.record &&
        await madeUpRecord(agent, inventory, pack, failures?.get(pack.id), options));
    if (record) {
      yield new PackRepair(agent, copies, record, { reads: true, dryRun: options.dryRun });
    }
  }
}

/** Reads every copy of every pack. For a cold copy, checks only the size. */
export async function verify(
  archive: Archive,
  options: VerifyOptions,
  tell: (finding: CopyFinding) => void,
): Promise<void> {
  const agent = agentOf(archive), { dryRun, roots } = options, lost: PackRepair[] = [];
  await requireNoMixUp(archive);
  const report = async (packRepair: PackRepair) => {
    const { findings, record: { id, targets } } = packRepair;
    if (packRepair.hasNoWholeCopy) await assessLoss(packRepair);
    const why = `was made for ${targets.join(" and ")}, and no configured target has it`;
    if (findings.length === 0) await tellStranded(agent, id, why, options);
    findings.forEach((finding) => tell(finding));
  };
  // Check several packs at once, but repair one at a time, because two repairs could put the same
  // file into two new packs.
  const check = async (pack: PackRepair) => await pack.check() ? pack : null;
  const packs = packsInTurn(agent, options);
  for await (const packRepair of resultsInFlight(packsAtOnce(agent.targets), packs, check)) {
    if (packRepair === null) continue;
    if (!dryRun && !await packRepair.repair({ mayThaw: true })) continue;
    if (!dryRun && packRepair.hasNoWholeCopy) await copyQueued(agent, 0);
    // Search all packs for duplicates only when verifying everything. The cost of verifying named
    // files must not grow with the size of the archive.
    const maySearch = !dryRun && !roots && packRepair.hasNoWholeCopy;
    if (maySearch && (await packRepair.files()).length > 0) lost.push(packRepair);
    else await report(packRepair);
  }
  if (lost.length > 0) {
    await rescueFilesOf(agent, lost.map(({ record }) => record.id));
    await copyQueued(agent, 0);
  }
  for (const packRepair of lost) await report(packRepair);
  for (const target of roots || await newestPointTime(agent) === null ? [] : agent.targets.keys()) {
    // A former catalog target still holds its restore points, so check it too if it has a known
    // loss.
    if (!agent.policy.catalog.targets.includes(target) && !await lossOn(agent, target)) continue;
    tell({ pack: "catalog", target, ...await verifyPoints(agent, target, dryRun) });
  }
  await agent.volume.sync();
}

async function verifyPoints(agent: Agent, target: string, dryRun: boolean): Promise<CopyResult> {
  const reason = "it was damaged or missing";
  try {
    const { wasWhole, loss } = await (dryRun ? inspectCatalog : repairCatalog)(agent, target);
    if (wasWhole) return { result: "good", reason: null };
    if (dryRun) return { result: "bad", reason: loss ?? reason };
    if (loss === null) return { result: "repaired", reason };
    const what = "the newest restore point is complete, but earlier ones there are not";
    return { result: "bad", reason: `${what}: ${loss}; ${GIVE_UP}` };
  } catch (e) {
    return { result: "unchecked", reason: rethrowIfFatal(e).message };
  }
}

async function assessLoss(packRepair: PackRepair): Promise<void> {
  const left = await packRepair.files();
  const loss = left.length > 0
    ? `files without another copy: ${left.length}, such as ${nameOf(left[0])}`
    : await packRepair.hasHistory() && "earlier or deleted versions in it may be lost";
  for (const finding of packRepair.findings) {
    if (loss) finding.reason += `; ${loss}`;
    else finding.result = "replaced";
  }
}
