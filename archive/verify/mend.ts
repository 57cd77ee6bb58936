/**
 * Checks the copies of packs, and makes those that are bad or missing from a good one. Where no copy
 * is whole, the pack's files go into new packs: from the volume, or from what is still good of it.
 * A bad copy stays where it is, and its replacement gets another key.
 */

import { FsError } from "../../fs/io/errors.ts";
import type { SpoolFile } from "../base/env.ts";
import { isTargetFailure, survivable } from "../base/errors.ts";
import { unreadable } from "../base/first_readable.ts";
import { Copies } from "../copies/copies.ts";
import { verifyCopy } from "../copies/copy_checks.ts";
import type { Agent } from "../copies/destinations.ts";
import { PackReader } from "../copies/pack_reader.ts";
import { dependentsOf, queueFilesOf } from "../copies/stamped_files.ts";
import { type Subject, survey } from "../copies/survey.ts";
import { orderThaw } from "../read/thaw.ts";
import { packPrefix } from "../pack/manifest.ts";
import { requireOwned } from "../state/ownership.ts";
import { type Copy, type PackRecord, recordOf } from "../state/pack_records.ts";
import { FOREVER, INCOMPLETE } from "../state/queues.ts";
import { stampForStaging } from "../state/stamp.ts";
import { stateOn } from "../copies/safety.ts";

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
const LONGEST_PAUSE_MS = 3_600_000;
const FOUND_DAMAGED = { result: "bad", reason: "it was found damaged" } as const;

export class Mending {
  readonly findings: Finding[] = [];

  constructor(
    private readonly agent: Agent,
    private readonly copies: Copies,
    readonly record: PackRecord,
    private readonly failing = new Set<string>(),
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
        Object.assign(finding, FOUND_DAMAGED);
      } else if (reads) await this.#read(finding, copy.key, dryRun);
      else if (copy.failure) await this.#readAgain(finding, copy);
      if (isUnread && !dryRun && finding.result !== "unchecked") {
        await copies.records.setUnread(record, target, false);
      }
    }
  }

  /** Ever more rarely, and no further copy of a target where one has just failed: each try may be billed. */
  async #readAgain(finding: Finding, { key, failure }: Copy): Promise<void> {
    const { since, at } = failure!, pauseMs = Math.min(at - since, LONGEST_PAUSE_MS);
    if (this.failing.has(finding.target) || Math.abs(this.agent.clock.now() - at) < pauseMs) {
      return void Object.assign(finding, { result: "unchecked", reason: "it could not be read" });
    }
    await this.#read(finding, key, false);
    if (finding.result === "unchecked") this.failing.add(finding.target);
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
    const { agent, copies, record } = this, target = agent.targets.get(finding.target)!;
    try {
      const found = await verifyCopy(copies, record, { target, key }, dryRun);
      if (found instanceof FsError) {
        Object.assign(finding, { result: "bad", reason: found.message });
      }
      if (found !== "size" || target.isCold) return;
      const state = copies.on(target.name, record)?.state;
      if (state === "bad") Object.assign(finding, FOUND_DAMAGED);
      else Object.assign(finding, { result: state ? "good" : "unchecked", reason: SIZE_ONLY });
    } catch (e) {
      Object.assign(finding, { result: "unchecked", reason: survivable(e).message });
    }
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
      await queueFilesOf(agent, record.id);
    }
    const isWhole = this.findings.every(({ target }) =>
      stateOn(copies, target, record) === "verified"
    );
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
    const { agent, copies, record } = this;
    const good = this.#with("good").filter(({ target }) => copies.isVerified(target, record));
    const locations = good.map(({ target }) => (
      { target: agent.targets.get(target)!, key: copies.on(target, record)!.key }
    ));
    const failure = await new PackReader(copies)
      .spool({ id: record.id, record, locations }, record, file)
      .catch((e: unknown) => mayThaw ? orderThaw(agent, e) : Promise.reject(e))
      .then(() => null, unreadable);
    const reason = isTargetFailure(failure, "thawing")
      ? "it is being thawed for a repair"
      : failure?.message;
    for (const finding of good) {
      if (!copies.isVerified(finding.target, record)) Object.assign(finding, FOUND_DAMAGED);
      else if (failure !== null) Object.assign(finding, { result: "unchecked", reason });
    }
    return failure === null;
  }

  /** Call it after `check`. Reclaiming removes the record first, and may have done so meanwhile. */
  async wasReclaimed(): Promise<boolean> {
    const { id, ino } = this.record, isSound = this.#with("good").length === this.findings.length;
    return !isSound && ino !== 0 && await this.copies.records.reread(id) === null;
  }

  async files(): Promise<Subject[]> {
    return (await Array.fromAsync(dependentsOf(this.agent, this.record.id))).flat();
  }

  /** Whether it holds pieces that only the catalog's points refer to: no file takes them elsewhere. */
  async hasHistory(): Promise<boolean> {
    const { id, pieces, hadHistory } = this.record;
    if (hadHistory !== undefined) return hadHistory;
    const all = (await this.files()).flatMap(({ info }) => stampForStaging(info)!.pieces);
    // A file that shares a member may not need all of it.
    return all.filter(({ pack, within }) => pack === id && within === undefined).length !== pieces;
  }
}

/** Makes the copies that are known to be missing or bad. */
export async function mendIncomplete(agent: Agent): Promise<void> {
  const failing = new Set<string>();
  for await (const entries of INCOMPLETE.walk(agent.volume, FOREVER)) {
    const copies = await Copies.of(agent);
    for (const { info } of (await survey(agent, entries)).files) {
      const record = recordOf(info);
      if (record === null) continue;
      const mending = new Mending(agent, copies, record, failing);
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
