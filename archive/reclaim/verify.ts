/**
 * Checks the copies of packs, and makes those that are bad or missing from a good one. Where no copy
 * is whole, the pack's files go into new packs: from the volume, or from what is still good of it.
 * A bad copy stays where it is, and its replacement gets another key.
 */

import { FsError } from "../../fs/io/errors.ts";
import { newestPointTime } from "../points/point.ts";
import type { SpoolFile } from "../base/env.ts";
import {
  ColdError,
  DamageError,
  isTargetFailure,
  obstacleAmong,
  SpoolError,
  survivable,
  TargetError,
} from "../base/errors.ts";
import { checkPack } from "../pack/check.ts";
import { packPrefix } from "../pack/manifest.ts";
import { inspectCatalog, mendCatalog } from "./mend_catalog.ts";
import { GIVE_UP } from "./points.ts";
import type { Archive } from "../state/home.ts";
import { changeAll } from "../state/inodes.ts";
import { lossOn } from "../state/losses.ts";
import { requireOwned } from "../state/ownership.ts";
import { type PackRecord, recordOf } from "../state/pack_records.ts";
import { FOREVER, INCOMPLETE, TO_COPY } from "../state/queues.ts";
import { packTag, stampForStaging } from "../state/stamp.ts";
import { tapesOf } from "../base/media.ts";
import { Copies } from "../data/copies.ts";
import { copyQueued } from "../copy/copy_pass.ts";
import { type Agent, agentOf, recheckCopy } from "../data/destinations.ts";
import { markBad, proofOfDamage } from "../data/fetch.ts";
import { orderThaw } from "../data/thaw.ts";
import { byReadCost } from "../base/target.ts";
import { nameOf, type Subject, survey } from "../data/survey.ts";

/** Of one pack, or of the catalog (`pack` is "catalog"), on one target. */
export interface Finding {
  readonly pack: string;
  readonly target: string;
  /**
   * `replaced`: no copy is whole, and all that it held is in other packs now. `bad`: damaged or
   * missing, and not repaired. `unchecked`: the target cannot be read.
   */
  result: "good" | "repaired" | "replaced" | "bad" | "unchecked";
  reason: string | null;
}

export const SIZE_ONLY = "it has become cold, so only its size was checked";

class Mending {
  readonly findings: Finding[] = [];

  constructor(
    private readonly agent: Agent,
    private readonly copies: Copies,
    private readonly record: PackRecord,
  ) {}

  /** `reads`: also the copies that are thought good. */
  async check({ reads, dryRun }: { reads: boolean; dryRun: boolean }): Promise<void> {
    const { agent, copies, record } = this;
    // A restore knows some packs from their manifests alone.
    const isUnknown = record.copies.size === 0;
    for (const target of agent.targets.keys().filter((name) => copies.belongs(name, record))) {
      agent.signal.throwIfAborted();
      const finding: Finding = { pack: record.id, target, result: "good", reason: null };
      const copy = copies.on(target, record);
      this.findings.push(finding);
      const isUnread = copies.isUnread(target, record);
      if (copy === undefined) await this.#find(finding, reads || isUnknown || isUnread, dryRun);
      else if (copy.state === "bad" && (!reads || agent.targets.get(target)!.isCold)) {
        Object.assign(finding, { result: "bad", reason: "it was found damaged" });
      } else if (reads) await this.#read(finding, copy.key, dryRun);
      if (isUnread && !dryRun && finding.result !== "unchecked") {
        await copies.records.setUnread(record, target, false);
      }
    }
  }

  /** Of a copy that is not recorded. `looks`: the target may have it all the same. */
  async #find(finding: Finding, looks: boolean, dryRun: boolean): Promise<void> {
    const { agent, record } = this, target = agent.targets.get(finding.target)!;
    Object.assign(finding, { result: "bad", reason: "it was never made" });
    if (!looks) return;
    try {
      await requireOwned(agent, target.name);
      for await (const key of target.list(packPrefix(record.id))) {
        await this.#read(Object.assign(finding, { result: "good", reason: null }), key, dryRun);
        if (finding.result !== "bad") return;
      }
    } catch (e) {
      Object.assign(finding, { result: "unchecked", reason: survivable(e).message });
    }
  }

  async #read(finding: Finding, key: string, dryRun: boolean): Promise<void> {
    const { agent, copies, record } = this, name = finding.target;
    const target = agent.targets.get(name)!, known = copies.on(name, record);
    const checked = await recheckCopy(target, key, record)
      .catch((e: unknown) => this.#failed(finding, e, dryRun));
    if (checked === "size" && !target.isCold) {
      finding.reason = SIZE_ONLY;
      if (known?.state === "bad") {
        Object.assign(finding, { result: "bad", reason: "it was found damaged" });
      } else if (known === undefined) finding.result = "unchecked";
    }
    agent.monitor.done.verified.files++;
    agent.monitor.done.verified.bytes += record.size;
    if (dryRun || finding.result !== "good") return;
    const copy = { key, state: "verified", at: agent.clock.now() } as const;
    await copies.records.setCopy(record, copies.ids.get(name)!, copy);
  }

  async #failed(finding: Finding, e: unknown, dryRun = false): Promise<void> {
    if (e instanceof SpoolError) throw e;
    const { agent, copies, record } = this, name = finding.target;
    const error = await proofOfDamage(agent, name, e).catch(survivable);
    finding.result = error instanceof DamageError ? "bad" : "unchecked";
    finding.reason = isTargetFailure(e, "thawing")
      ? "it is being thawed for a repair"
      : error.message;
    if (finding.result === "bad" && !dryRun) await markBad(agent, copies, { name, record }, error);
  }

  #with(result: Finding["result"]): Finding[] {
    return this.findings.filter((finding) => finding.result === result);
  }

  get hasNoWholeCopy(): boolean {
    return this.#with("bad").length === this.findings.length;
  }

  async repair({ mayThaw }: { mayThaw: boolean }): Promise<void> {
    const { agent, copies, record } = this;
    const ids = await Promise.all(
      this.#with("bad").map((f) => agent.destinations.writable(f.target)),
    );
    if (ids.some((id) => !(id instanceof FsError))) await this.#copyAnew(mayThaw);
    if (this.hasNoWholeCopy) {
      await copies.records.setHadHistory(record, await this.hasHistory());
      for await (const files of this.dependents()) {
        const changes = files.map(({ info }) => ({ ino: info.ino, set: [TO_COPY.entry(0)] }));
        await changeAll(agent.volume, changes);
      }
    }
    const isWhole = this.findings.every(({ target }) => copies.isVerified(target, record));
    await copies.records.setComplete(record, isWhole || this.hasNoWholeCopy);
  }

  async #copyAnew(mayThaw: boolean): Promise<void> {
    const { agent, copies, record } = this;
    using file = agent.spool.create();
    if (!await this.#spoolGoodCopy(file, mayThaw)) return;
    const pack = { ...record, read: (into: Uint8Array, at: number) => file.read(into, at) };
    for (const finding of this.#with("bad")) {
      const stored = await agent.destinations.store(finding.target, pack);
      if (stored instanceof FsError) continue;
      await copies.records.setCopy(record, stored.id, stored.copy);
      finding.result = "repaired";
    }
  }

  async #spoolGoodCopy(file: SpoolFile, mayThaw: boolean): Promise<boolean> {
    const { agent: { targets }, copies, record } = this;
    const targetOf = ({ target }: Finding) => targets.get(target)!, obstacles: TargetError[] = [];
    for (const finding of this.#with("good").sort((a, b) => byReadCost(targetOf(a), targetOf(b)))) {
      const chunks = targetOf(finding).read(copies.on(finding.target, record)!.key);
      await checkPack(spooled(chunks, file), record).catch((e: unknown) => {
        if (e instanceof TargetError) obstacles.push(e);
        return this.#failed(finding, e);
      });
      if (finding.result === "good") return true;
    }
    const obstacle = obstacleAmong(obstacles);
    if (mayThaw && obstacle instanceof ColdError) {
      await orderThaw(this.agent, obstacle).catch((e: unknown) =>
        this.#failed(
          this.findings.find(({ target }) =>
            target === (e instanceof TargetError ? e : obstacle).target
          )!,
          e,
        )
      );
    }
    return false;
  }

  /** Whether it holds pieces that only the catalog's points refer to: no file takes them elsewhere. */
  async hasHistory(): Promise<boolean> {
    const { id, pieces, hadHistory } = this.record;
    if (hadHistory !== undefined) return hadHistory;
    const files = (await Array.fromAsync(this.dependents())).flat();
    const all = files.flatMap(({ info }) => stampForStaging(info)!.pieces);
    return all.filter(({ pack }) => pack === id).length !== pieces;
  }

  /** The files whose present contents are in the pack. */
  async *dependents(): AsyncIterable<Subject[]> {
    const { agent, record: { id } } = this;
    for await (const inos of agent.volume.search(packTag(id))) {
      const { files } = await survey(agent, inos.map((ino) => ({ ino })));
      yield files.filter(({ info }) => stampForStaging(info)?.pieces.some((p) => p.pack === id));
    }
  }
}

export async function* spooled(chunks: AsyncIterable<Uint8Array>, file: SpoolFile) {
  let at = 0;
  for await (const chunk of chunks) {
    await file.write(chunk, at);
    at += chunk.length;
    yield chunk;
  }
}

/** Makes the copies that are known to be missing or bad. */
export async function mendIncomplete(agent: Agent): Promise<void> {
  for await (const entries of INCOMPLETE.walk(agent.volume, FOREVER)) {
    const copies = await Copies.of(agent);
    for (const { info } of (await survey(agent, entries)).files) {
      const record = recordOf(info);
      if (record === null) continue;
      const mending = new Mending(agent, copies, record);
      await mending.check({ reads: false, dryRun: false });
      await mending.repair({ mayThaw: false });
      for (const { result, target, reason } of mending.findings) {
        if (result === "repaired") {
          agent.monitor.log(`copied pack ${record.id} to ${target}: ${reason}`);
        }
      }
    }
  }
}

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
