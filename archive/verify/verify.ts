/**
 * `scoutfs archive verify`: reads every copy of the packs and the catalog, and repairs what it can.
 * The lists of packs are in the spool, so that its memory does not follow the size of the archive.
 */

import { FsError } from "../../fs/io/errors.ts";
import { newestPointTime } from "../points/point.ts";
import { survivable } from "../base/errors.ts";
import type { Amount } from "../base/monitor.ts";
import { Tables } from "../base/tables.ts";
import { FOREVER, START } from "../state/queues.ts";
import { newestStamp, packTag } from "../state/stamp.ts";
import { lacksStamp } from "../state/origin.ts";
import { restoreLostStamps } from "./lost_stamps.ts";
import { dependentsOf, type Finding, Mending } from "./mend.ts";
import { inspectCatalog, mendCatalog } from "./mend_catalog.ts";
import type { Archive } from "../state/home.ts";
import { lossOn } from "../state/losses.ts";
import type { PackRecord } from "../state/pack_records.ts";
import { tapesOf } from "../base/media.ts";
import { Copies } from "../copies/copies.ts";
import { copyQueued } from "../copy/copy_pass.ts";
import { requeue } from "../copy/requeue.ts";
import { type Agent, agentOf } from "../copies/destinations.ts";
import { nameOf, survey, surveyTrees } from "../copies/survey.ts";
import { listableTargets, NewestCopies, reconcile } from "./reconcile.ts";
import { SpooledStock, type StockPart } from "../copies/spooled_stock.ts";
import type { FileFinding } from "./verify_online.ts";
import { GIVE_UP } from "../catalog/advice.ts";
import { Surplus } from "./surplus.ts";
import { retag } from "../copies/stamped_files.ts";

export interface VerifyOptions {
  readonly dryRun: boolean;
  /** Inodes: only the packs of these files, and of those below these directories, are read. */
  readonly roots?: readonly number[] | undefined;
  /** Gets the files that had lost their stamp, or whose pack is on no target. */
  readonly tellFile?: (finding: FileFinding) => void;
}

/** The packs to read, by their place on tape: in the order of their ids, each would load a cartridge. */
class ReadingList implements Disposable {
  /** Of their copies. */
  readonly amount: Amount = { files: 0, bytes: 0 };
  readonly #tables: Tables;
  /** The records that a dry run has made up and not stored. They have the inode 0. */
  readonly #madeUp = new Map<string, PackRecord>();

  constructor(private readonly agent: Agent) {
    this.#tables = new Tables(agent.spool);
    this.#tables.define("CREATE TABLE packs (pack TEXT, barcode TEXT, file INTEGER)");
  }

  add(copies: Copies, record: PackRecord): void {
    const [{ barcode, file } = { barcode: "", file: 0 }] = this.agent.targets.values().flatMap(
      (target) => {
        const key = copies.on(target.name, record)?.key,
          place = key && tapesOf(target)?.placeOf(key);
        return place ? [place] : [];
      },
    );
    this.#tables.run("INSERT INTO packs VALUES (?, ?, ?)", record.id, barcode, file);
    if (record.ino === 0) this.#madeUp.set(record.id, record);
    this.amount.files += record.copies.size;
    this.amount.bytes += record.copies.size * record.size;
  }

  /** The records as they are when their turn comes. */
  async *inTurn(): AsyncIterable<{ copies: Copies; record: PackRecord }> {
    const tables = this.#tables;
    tables.define("CREATE TABLE turns AS SELECT pack FROM packs ORDER BY barcode, file, rowid");
    const turns = tables.paged<{ pack: string }>(
      "SELECT rowid AS id, pack FROM turns WHERE 1",
      "rowid",
    );
    for (const { pack } of turns) {
      const copies = await Copies.of(this.agent);
      const record = this.#madeUp.get(pack) ?? await copies.records.get(pack);
      if (record !== null) yield { copies, record };
    }
  }

  [Symbol.dispose](): void {
    this.#tables[Symbol.dispose]();
  }
}

async function* allFiles(agent: Agent) {
  await agent.volume.sync();
  for await (const entries of agent.volume.walk("data_seq", START, FOREVER)) {
    yield await survey(agent, entries);
  }
}

/** Mentions the packs that files name, and gives files back the stamps and tags that they lost. */
async function scanFiles(
  agent: Agent,
  options: VerifyOptions,
  spooled: SpooledStock,
): Promise<void> {
  const { roots, dryRun, tellFile = () => {} } = options;
  const unstamped: number[] = [], untagged: number[] = [];
  using phase = agent.monitor.begin("finding the packs of the files", "file");
  for await (const found of roots ? surveyTrees(agent, roots) : allFiles(agent)) {
    const { files, above, unreadable } = found;
    phase.count += files.length;
    // An online file that has lost its stamp has not changed, so no pass would copy it again.
    const online = files.filter(({ info, stamp }) => stamp === null && info.offlineBlocks === 0);
    if (!dryRun && online.length > 0) await requeue(agent, { files: online, above });
    for (const { ino, error: { message: reason } } of unreadable) {
      tellFile({ ino, path: `inode ${ino}`, result: "unchecked", reason, isFailure: true });
    }
    for (const { info } of files) {
      const pieces = newestStamp(info.xattrs)?.pieces ?? [];
      for (const { pack } of pieces) spooled.mention(pack);
      if (pieces.some(({ pack }) => !info.xattrs.has(packTag(pack)))) untagged.push(info.ino);
      if (lacksStamp(info)) unstamped.push(info.ino);
    }
  }
  if (!dryRun) await retag(agent.volume, untagged);
  for (const { file, stamp, unread } of await restoreLostStamps(agent, unstamped, { dryRun })) {
    const { info } = file, isCurrent = stamp?.dataSeq === info.dataSeq;
    for (const { pack } of stamp?.pieces ?? []) spooled.mention(pack);
    const reason = isCurrent
      ? "it had lost its stamp"
      : unread !== null
      ? `it is offline without a stamp, and ${unread} that may hold it is cold or away`
      : stamp !== null || newestStamp(info.xattrs) !== null
      ? "it is offline, and only other contents have a copy: move it aside and restore it"
      : "it is offline, and has no copy";
    const result = isCurrent && !dryRun ? "repaired" : "damaged";
    tellFile({ ino: info.ino, path: nameOf(file), result, reason });
  }
}

/**
 * Gives each pack in use that lacks a record one from its manifest; a dry run does not store it.
 * Returns whether all packs could be compared with the targets.
 */
async function recoverRecords(
  { stock, mentioned: inUse }: StockPart,
  { dryRun, tellFile = () => {} }: VerifyOptions,
): Promise<boolean> {
  const { agent, copies } = stock;
  const failures = dryRun ? new Map<string, FsError>() : await reconcile(stock, inUse);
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
  return failures.size === 0;
}

async function listPacks(agent: Agent, options: VerifyOptions, list: ReadingList): Promise<void> {
  const { roots, dryRun } = options;
  using spooled = new SpooledStock(agent);
  await scanFiles(agent, options, spooled);
  const onlyMentioned = roots !== undefined;
  await spooled.take(await listableTargets(agent), { onlyMentioned, mayLeaveOut: true });
  const newest = new NewestCopies(spooled.stock);
  let areAllCompared = true;
  for await (const part of spooled.parts()) {
    const { stock } = part;
    if (!await recoverRecords(part, options)) areAllCompared = false;
    newest.add(stock);
    for (const { record } of stock.all()) if (record !== null) list.add(stock.copies, record);
  }
  if (!dryRun && !roots && areAllCompared && spooled.isWhole) await newest.renewLastStored();
}

/** Reads every copy of every pack; of a cold one only the size. */
export async function verify(
  archive: Archive,
  options: VerifyOptions,
  tell: (finding: Finding) => void,
): Promise<void> {
  const agent = agentOf(archive), { dryRun, roots } = options;
  using list = new ReadingList(agent), surplus = dryRun || roots ? null : new Surplus(agent);
  await listPacks(agent, options, list);
  agent.monitor.expected = list.amount;
  for await (const { copies, record } of list.inTurn()) {
    const mending = new Mending(agent, copies, record);
    await mending.check({ reads: true, dryRun });
    // Reclaiming removes the record first, and may have done so meanwhile.
    const isSound = mending.findings.every(({ result }) => result === "good");
    if (!isSound && record.ino !== 0 && await copies.records.reread(record.id) === null) continue;
    if (!dryRun) await mending.repair({ mayThaw: true });
    if (mending.hasNoWholeCopy) await judgeLoss(agent, mending, dryRun, surplus);
    if (mending.findings.length === 0) await tellStranded(agent, record, options);
    mending.findings.forEach((finding) => tell(finding));
  }
  for (const target of roots || await newestPointTime(agent) === null ? [] : agent.targets.keys()) {
    // A former catalog target still has its points.
    if (!agent.policy.catalog.targets.includes(target) && !await lossOn(agent, target)) continue;
    tell({ pack: "catalog", target, ...await verifyPoints(agent, target, dryRun) });
  }
  await agent.volume.sync();
}

/** Of a pack that is on none of the configured targets. */
async function tellStranded(
  agent: Agent,
  { id, targets }: PackRecord,
  { tellFile }: VerifyOptions,
) {
  const reason = `its pack ${id} was made for ${
    targets.join(" and ")
  }, and no configured target has it`;
  for await (const files of dependentsOf(agent, id)) {
    for (const file of files) {
      tellFile?.({ ino: file.info.ino, path: nameOf(file), result: "damaged", reason });
    }
  }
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
    const what = "the newest restore point is complete, but earlier ones there are not";
    return { result: "bad", reason: `${what}: ${loss}; ${GIVE_UP}` };
  } catch (e) {
    return { result: "unchecked", reason: survivable(e).message };
  }
}

/** Without `surplus`, the cost follows the files that were named. */
async function judgeLoss(
  agent: Agent,
  mending: Mending,
  dryRun: boolean,
  surplus: Surplus | null,
): Promise<void> {
  const { id } = mending.record;
  const filesLeft = async () => {
    if (!dryRun) await copyQueued(agent, 0);
    return (await Array.fromAsync(dependentsOf(agent, id))).flat();
  };
  let left = await filesLeft();
  if (await surplus?.rescue(id, left)) left = await filesLeft();
  const loss = left.length > 0
    ? `files without another copy: ${left.length}, such as ${nameOf(left[0])}`
    : await mending.hasHistory() && "earlier or deleted versions in it may be lost";
  for (const finding of mending.findings) {
    if (loss) finding.reason += `; ${loss}`;
    else finding.result = "replaced";
  }
}
