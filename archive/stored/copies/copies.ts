/**
 * Answers which targets have copies of a pack, from the packs' records. The records identify
 * targets by id, and this file translates these ids to the names in the configuration.
 */

import type { InodeInfo } from "../../../fs/live/volume.ts";
import type { EffectiveRule } from "../../base/policy/policy.ts";
import type { Archive } from "../state/home.ts";
import { isUnlinked } from "../state/inodes.ts";
import { type Copy, type PackRecord, PackRecords } from "../state/pack_records.ts";
import type { Stamp } from "../state/stamp.ts";
import { Editions } from "./editions.ts";
import type { CopyLocation } from "./listing.ts";
import { FsError } from "../../../fs/io/errors.ts";

/** The facts that decide whether a file needs a copy. */
interface CopyCandidate {
  readonly info: InodeInfo;
  readonly rule: EffectiveRule | null;
  readonly stamp: Stamp | null;
}

/** Caches the records that it has read, so create a new instance for each batch of work. */
export class Copies {
  readonly records: PackRecords;
  /** The names of all configured targets. */
  readonly names: readonly string[];
  readonly editions: Editions;

  /**
   * `ids` maps names to ids, for the targets whose id the volume knows. If two names have the same
   * id, only the first name is included.
   */
  private constructor(readonly archive: Archive, readonly ids: ReadonlyMap<string, string>) {
    this.records = new PackRecords(archive);
    this.names = [...archive.targets.keys()];
    this.editions = new Editions(archive.id);
  }

  static async of(archive: Archive): Promise<Copies> {
    const ids = new Map<string, string>();
    for (const [name, id] of await archive.home.targetIds(archive.targets.keys())) {
      if (!ids.values().some((other) => other === id)) ids.set(name, id);
    }
    return new Copies(archive, ids);
  }

  on(name: string, record: PackRecord | null): Copy | undefined {
    return record?.copies.get(this.ids.get(name) ?? "");
  }

  isVerified(name: string, record: PackRecord | null): boolean {
    return this.on(name, record)?.state === "verified";
  }

  /**
   * Whether this target's listing has shown a copy of the pack that is not recorded, and has yet to
   * be read back.
   */
  isUnread(name: string, record: PackRecord | null): boolean {
    return this.on(name, record) === undefined && record?.unread?.includes(name) === true;
  }

  /** Whether the pack has a copy on this target, or is meant to get one. */
  belongs(name: string, record: PackRecord): boolean {
    return record.targets.includes(name) || this.on(name, record) !== undefined;
  }

  /** Returns the names of the targets on which the pack has a copy, or is meant to get one. */
  namesOf(record: PackRecord | null): string[] {
    return record === null ? [] : this.names.filter((name) => this.belongs(name, record));
  }

  verifiedOn(record: PackRecord | null): string[] {
    return this.names.filter((name) => this.isVerified(name, record));
  }

  /** Returns the locations of the pack's recorded copies on these targets. */
  locationsOn(names: readonly string[], record: PackRecord | null): CopyLocation[] {
    return names.flatMap((name) => {
      const key = this.on(name, record)?.key;
      return key === undefined ? [] : [{ target: this.archive.targets.get(name)!, key }];
    });
  }

  packsOf({ pieces }: Stamp): Promise<(PackRecord | null)[]> {
    return Promise.all(pieces.map((piece) => this.records.get(piece.pack)));
  }

  /** Records and logs that a copy is bad, if it is currently recorded as verified. */
  async markBad(record: PackRecord | null, { target: { name }, key }: CopyLocation, e: FsError) {
    const { clock, monitor } = this.archive, copy = this.on(name, record);
    if (record === null || copy?.key !== key || copy.state !== "verified") return;
    const id = this.ids.get(name)!, bad = { ...copy, state: "bad", at: clock.now() } as const;
    // Read the record again. If the copy has been drained or reclaimed meanwhile, update only the
    // caller's `record` in memory, and write nothing to the volume.
    const fresh = await new PackRecords(this.archive).get(record.id);
    if (this.on(name, fresh)?.key !== key) return void record.copies.set(id, bad);
    monitor.failures.badCopy++;
    const line = `error: target ${name}: bad copy ${key}: ${e.message}`;
    monitor.log(line, { pack: record.id, target: name });
    await this.records.setCopy(record, id, bad);
    this.archive.progress.badCopies++;
  }

  /**
   * Whether the file needs a new pack to satisfy its rule. The caller may still avoid packing it,
   * if the file's existing packs can be copied to the missing targets (copy/added_targets.ts).
   */
  async needsPacking({ info, rule, stamp }: CopyCandidate): Promise<boolean> {
    if (rule?.copies.length === 0 || isUnlinked(info)) return false;
    if (rule === null || stamp === null) return true;
    // If another rule may be the file's, a further copy could go where that rule allows none.
    const names = rule.doubt?.kind === "unknown user" ? [] : rule.copies;
    for (const { pack } of stamp.pieces) if (!await this.serves(pack, names)) return true;
    return false;
  }

  /**
   * Whether the pack satisfies a rule that asks for copies on `names`. The pack must have at least
   * one verified copy. On each of these targets, it must have a copy or be meant to get one.
   */
  async serves(pack: string, names: readonly string[]): Promise<boolean> {
    const record = await this.records.get(pack);
    return this.verifiedOn(record).length > 0 && names.every((name) => this.belongs(name, record!));
  }
}
