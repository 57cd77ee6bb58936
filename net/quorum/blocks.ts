/**
 * Reads and writes the quorum blocks on the metadata device (cluster §4). Each quorum slot has one
 * block, in which its mount records events such as BEGIN, ELECT and STOP. Other mounts read the
 * blocks to find the leader, to decide whom to fence, and to watch the disk heartbeats. Reads
 * bypass every cache, and an event is durable when `record` returns.
 *
 * Invariants:
 * - Recording an event preserves the events of other kinds.
 * - Only the mount that holds a slot writes its block. After BEGIN, it does so only while the
 *   block's BEGIN event still has its rid (cluster §4.3).
 * - As the one exception among mounts, the leader records the end of a fenced mount. Otherwise,
 *   tools that check whether the volume is in use would wait for that mount for ever. This write
 *   can overwrite the BEGIN of the slot's next mount, which then restores its own block.
 */

import { isUnicast } from "../../format/block.ts";
import { FormatError } from "../../format/bytes.ts";
import {
  MAGIC_QUORUM,
  MAGIC_SUPER,
  QUORUM_EVENT_BEGIN,
  QUORUM_EVENT_ELECT,
  QUORUM_EVENT_END,
  QUORUM_EVENT_FENCE,
  QUORUM_EVENT_NR,
  QUORUM_EVENT_STOP,
  QUORUM_EVENT_TERM,
  QUORUM_MAX_SLOTS,
  SM_SIZE,
  SUPER_BLKNO,
} from "../../format/constants.ts";
import { blockCrcOk, sealBlock } from "../../format/crc32c.ts";
import { EINVAL } from "../../format/errno.ts";
import { quorumBlkno, QuorumBlock } from "../../format/quorum.ts";
import { type QuorumConfig, SuperBlock } from "../../format/super.ts";
import type { Device } from "../../fs/io/device.ts";
import type { Clock, Ipv4Addr } from "../../fs/io/env.ts";
import { CorruptError, FsError, UnreadableError } from "../../fs/io/errors.ts";

/** Addresses of the 15 slots; null where none is configured. */
export type Slots = readonly (Ipv4Addr | null)[];

/**
 * A quorum slot that this host has obtained (claims.ts). It is passed around separately because the
 * super block does not yet list the slot of a volume's first member.
 */
export interface OwnSlot {
  readonly slot: number;
  readonly addr: Ipv4Addr;
}

export function slotsOf(config: QuorumConfig, own: OwnSlot | null = null): (Ipv4Addr | null)[] {
  const slots: (Ipv4Addr | null)[] = [];
  for (let i = 0; i < QUORUM_MAX_SLOTS; i++) {
    const { addr } = config.slots(i);
    slots.push(addr.isPresent ? { addr: addr.addr, port: addr.port } : null);
  }
  if (own !== null && own.slot >= 0) slots[own.slot] ??= own.addr;
  return slots;
}

export function presentSlots(slots: Slots): number[] {
  const nrs: number[] = [];
  slots.forEach((s, nr) => {
    if (s !== null) nrs.push(nr);
  });
  return nrs;
}

export const otherSlotsOf = ({ slots, slot }: { slots: Slots; slot: number }): number[] =>
  presentSlots(slots).filter((nr) => nr !== slot);

/**
 * Validates the configured slots by the rules of cluster §3, and checks that our own `slot` is
 * among them. Throws FsError(EINVAL).
 */
export function checkSlots(slots: Slots, slot: number): void {
  const bad = (why: string): FsError => new FsError(EINVAL, `quorum configuration: ${why}`);
  const seen = new Set<string>();
  slots.forEach((s, nr) => {
    if (s === null) return;
    if (!isUnicast(s.addr)) {
      throw bad(`the address of slot ${nr} is not a unicast IPv4 address`);
    }
    if (s.port === 0 || s.port === 65535) throw bad(`slot ${nr} has port ${s.port}`);
    const both = `${s.addr}:${s.port}`;
    if (seen.has(both)) throw bad(`slot ${nr} has the address and port of another slot`);
    seen.add(both);
  });
  if (seen.size === 0) throw bad("no slot is configured");
  if (slots[slot] === undefined || slots[slot] === null) {
    throw bad(`slot ${slot}, given as quorum_slot_nr, is not configured`);
  }
}

/** An event from a quorum block, decoded into plain values. */
export interface EventRecord {
  readonly writeNr: number;
  readonly rid: bigint;
  readonly term: number;
}

/** A slot's quorum block, decoded into plain values. `events` is indexed by QUORUM_EVENT_…. */
export interface SlotRecord {
  readonly slot: number;
  readonly events: readonly EventRecord[];
  /** Whether the slot's latest mount has promised disk heartbeats (disk_heartbeat.ts). */
  readonly hasDiskHeartbeat: boolean;
}

/**
 * A mount promises disk heartbeats by storing this value as the nanoseconds of its BEGIN event's
 * time. Other implementations only print that time (cluster §32.12).
 */
const DISK_HEARTBEAT_MARK = 0x5c51fe;

/** Whether the slot's mount has recorded BEGIN but no END (cluster §4.4). */
export const mayRun = (r: SlotRecord): boolean =>
  r.events[QUORUM_EVENT_BEGIN].writeNr > r.events[QUORUM_EVENT_END].writeNr;

/** Whether the slot has recorded ELECT but no STOP for that term (cluster §4.4). */
export const mayLead = (r: SlotRecord): boolean =>
  r.events[QUORUM_EVENT_ELECT].term > r.events[QUORUM_EVENT_STOP].term;

/**
 * Whether an earlier leader of this slot never recorded STOP. A newer ELECT has overwritten that
 * leader's ELECT, so only its FENCE event still names it (cluster §4.4).
 */
export const olderMayLead = (r: SlotRecord): boolean =>
  r.events[QUORUM_EVENT_FENCE].term > r.events[QUORUM_EVENT_STOP].term &&
  r.events[QUORUM_EVENT_FENCE].term < r.events[QUORUM_EVENT_ELECT].term;

/** A leader of an earlier term that did not record its stop. */
export interface PreviousLeader {
  readonly slot: number;
  readonly rid: bigint;
  readonly term: number;
}

/**
 * Returns the earlier leaders that mount `rid`, elected for `term`, must fence before it touches
 * the volume (cluster §8).
 */
export function previousLeaders(
  records: readonly SlotRecord[],
  term: number,
  rid: bigint,
): PreviousLeader[] {
  let fenced = 0;
  const candidates: PreviousLeader[] = [];
  for (const r of records) {
    const elect = r.events[QUORUM_EVENT_ELECT];
    const fence = r.events[QUORUM_EVENT_FENCE];
    if (mayLead(r)) candidates.push({ slot: r.slot, rid: elect.rid, term: elect.term });
    if (olderMayLead(r)) candidates.push({ slot: r.slot, rid: fence.rid, term: fence.term });
    fenced = Math.max(fenced, fence.term);
  }
  // Keep a leader whose term equals that of the newest FENCE event. That event proves only that the
  // leaders of earlier terms were fenced.
  return candidates.filter((c) =>
    c.term > 0 && c.term >= fenced && c.term <= term && c.rid !== rid
  );
}

/**
 * Whether `leader` has recorded a TERM event for `term` or a later term. Such an event shows that
 * the old leader is alive and knows of the new election.
 */
export function followsTerm(
  records: readonly SlotRecord[],
  leader: PreviousLeader,
  term: number,
): boolean {
  const block = records.find((r) => r.slot === leader.slot);
  const heard = block?.events[QUORUM_EVENT_TERM];
  return heard !== undefined && heard.rid === leader.rid && heard.term >= term;
}

/**
 * Whether mount `rid`, the leader in `slot`, has been replaced: another slot has recorded a later
 * election, or another mount holds the slot.
 */
export function isReplaced(records: readonly SlotRecord[], slot: number, rid: bigint): boolean {
  const own = records.find((r) => r.slot === slot);
  if (own === undefined || own.events[QUORUM_EVENT_BEGIN].rid !== rid) return true;
  const { term } = own.events[QUORUM_EVENT_ELECT];
  return records.some((r) => r.slot !== slot && r.events[QUORUM_EVENT_ELECT].term > term);
}

/**
 * A quorum block has a bad sector if this many reads of it fail, and the super block can be read
 * after each. One failure is no proof, because a lost path may have come back just after it.
 */
export const BAD_SECTOR_READS = 2;

/** A quorum block cannot be read, although the device works. */
export class BadSectorError extends CorruptError {
  constructor(slot: number, cause: UnreadableError) {
    super(
      `the quorum block of slot ${slot} has a bad sector (${cause.message}): unless its member ` +
        "rewrites it within seconds, unmount the volume on all hosts and run `scoutfs fsck -y --force`",
    );
  }
}

/** Reads the super block, and reads and writes quorum blocks. All calls share one buffer. */
export class SmallBlocks {
  readonly #buf: Uint8Array;
  /** A copy of our slot's block as we last wrote it, and the rid of the slot's previous mount. */
  #own: { block: Uint8Array; predecessor: bigint } | null = null;
  /** Whether we have had to restore our block, after the leader had overwritten it. */
  hasRestored = false;

  constructor(readonly device: Device, readonly fsid: bigint) {
    this.#buf = device.allocBuffer(SM_SIZE);
  }

  /** Reads and validates a slot's block (cluster §4.2); throws CorruptError or DeviceError. */
  readSlot(slot: number): SlotRecord {
    const block = this.#readQuorumBlock(slot);
    const events: EventRecord[] = [];
    for (let e = 0; e < QUORUM_EVENT_NR; e++) {
      const { writeNr, rid, term } = block.events(e);
      events.push({ writeNr, rid, term });
    }
    const hasDiskHeartbeat = block.events(QUORUM_EVENT_BEGIN).ts.nsec === DISK_HEARTBEAT_MARK;
    return { slot, events, hasDiskHeartbeat };
  }

  /** Reads the blocks of `slots`, and skips those that are damaged. Throws DeviceError. */
  readIntactSlots(slots: readonly number[]): SlotRecord[] {
    return slots.flatMap((slot) => {
      try {
        return [this.readSlot(slot)];
      } catch (e) {
        if (e instanceof CorruptError || e instanceof FormatError) return [];
        throw e;
      }
    });
  }

  /** Records an event in our own slot (cluster §4.3); throws CorruptError or DeviceError. */
  record(slot: number, event: number, term: number, rid: bigint, clock: Clock): void {
    if (event === QUORUM_EVENT_BEGIN) return this.begin(slot, term, rid, clock, false);
    this.#set(this.#readOwnBlock(slot, rid), event, term, rid, clock);
    this.#writeOwnSlot(slot);
  }

  /** Records BEGIN, which takes the slot for mount `rid`. Throws as `record` does. */
  begin(slot: number, term: number, rid: bigint, clock: Clock, hasDiskHeartbeat: boolean): void {
    const block = this.#readQuorumBlock(slot), event = block.events(QUORUM_EVENT_BEGIN);
    this.#own = { block: new Uint8Array(QuorumBlock.SIZE), predecessor: event.rid };
    this.#set(block, QUORUM_EVENT_BEGIN, term, rid, clock);
    if (hasDiskHeartbeat) event.ts.nsec = DISK_HEARTBEAT_MARK;
    this.#writeOwnSlot(slot);
  }

  /** Writes a disk heartbeat: records TERM again, for the latest term that we have recorded. */
  beat(slot: number, rid: bigint, clock: Clock): void {
    const block = this.#readOwnBlock(slot, rid);
    const terms = [QUORUM_EVENT_BEGIN, QUORUM_EVENT_TERM].map((e) => block.events(e).term);
    this.#set(block, QUORUM_EVENT_TERM, Math.max(...terms), rid, clock);
    this.#writeOwnSlot(slot);
  }

  /**
   * Reads our block. Restores it if the leader has overwritten it with our predecessor's end, or if
   * it has a bad sector, which a disk replaces when it is written.
   */
  #readOwnBlock(slot: number, rid: bigint): QuorumBlock {
    const block = QuorumBlock.at(this.#buf);
    try {
      this.#readQuorumBlock(slot);
    } catch (e) {
      if (!(e instanceof BadSectorError) || this.#own === null) throw e;
      this.#buf.set(this.#own.block);
    }
    const holder = block.events(QUORUM_EVENT_BEGIN).rid;
    if (holder === rid) return block;
    if (holder !== this.#own?.predecessor || block.mayRun) {
      throw new CorruptError(`quorum slot ${slot} is used by another mount`);
    }
    this.#buf.set(this.#own.block);
    this.hasRestored = true;
    return block;
  }

  #writeOwnSlot(slot: number): void {
    this.#writeSlot(slot);
    this.#own?.block.set(this.#buf.subarray(0, QuorumBlock.SIZE));
  }

  #set(block: QuorumBlock, event: number, term: number, rid: bigint, clock: Clock): void {
    block.writeNr++;
    const e = block.events(event);
    e.writeNr = block.writeNr;
    e.rid = rid;
    e.term = term;
    const { sec, nsec } = clock.monotonic();
    e.ts.sec = sec;
    e.ts.nsec = nsec;
  }

  #writeSlot(slot: number): void {
    this.#buf.fill(0, QuorumBlock.SIZE);
    sealBlock(this.#buf);
    this.device.write(this.#buf, quorumBlkno(slot) * SM_SIZE);
    this.device.flush();
  }

  /**
   * Records END on behalf of the fenced mount `rid`, and STOP if the slot's last election lacks
   * one. Returns false, without writing, if that mount has already recorded its END or another
   * mount holds the slot.
   */
  recordFenced(slot: number, rid: bigint, clock: Clock): boolean {
    const block = this.#readQuorumBlock(slot);
    const begin = block.events(QUORUM_EVENT_BEGIN), end = block.events(QUORUM_EVENT_END);
    if (begin.rid !== rid || begin.writeNr <= end.writeNr) return false;
    const elect = block.events(QUORUM_EVENT_ELECT), stop = block.events(QUORUM_EVENT_STOP);
    const term = Math.max(
      ...Array.from({ length: QUORUM_EVENT_NR }, (_, e) => block.events(e).term),
    );
    if (elect.term > stop.term) this.#set(block, QUORUM_EVENT_STOP, elect.term, elect.rid, clock);
    this.#set(block, QUORUM_EVENT_END, term, rid, clock);
    this.#writeSlot(slot);
    return true;
  }

  /**
   * Reads and validates the super block. The result is a view of the shared buffer, so the next
   * read overwrites it.
   */
  readSuper(): SuperBlock {
    this.device.read(this.#buf, SUPER_BLKNO * SM_SIZE);
    const s = SuperBlock.at(this.#buf);
    this.#validate(MAGIC_SUPER, SUPER_BLKNO, "super block");
    return s;
  }

  /** A copy of the bytes read last. */
  copy(): Uint8Array {
    const copy = this.device.allocBuffer(SM_SIZE);
    copy.set(this.#buf);
    return copy;
  }

  #readQuorumBlock(slot: number): QuorumBlock {
    for (let reads = 1;; reads++) {
      try {
        this.device.read(this.#buf, quorumBlkno(slot) * SM_SIZE);
        break;
      } catch (e) {
        if (!(e instanceof UnreadableError)) throw e;
        this.readSuper();
        if (reads === BAD_SECTOR_READS) throw new BadSectorError(slot, e);
      }
    }
    this.#validate(MAGIC_QUORUM, quorumBlkno(slot), `quorum block of slot ${slot}`);
    return QuorumBlock.at(this.#buf);
  }

  #validate(magic: number, blkno: number, what: string): void {
    const { hdr } = SuperBlock.at(this.#buf);
    const bad = (why: string): CorruptError =>
      new CorruptError(`${this.device.name}: ${what}: ${why}`);
    if (!blockCrcOk(this.#buf)) throw bad("wrong crc");
    if (hdr.magic !== magic) throw bad("wrong magic");
    if (hdr.fsid !== this.fsid) throw bad("belongs to another filesystem");
    if (hdr.blkno !== blkno) throw bad(`claims to be block ${hdr.blkno}`);
  }
}
