/**
 * Claiming quorum slots when a host mounts first. `mkfs -Q COUNT` leaves that many slots open, which
 * members of the reference see as absent; a claimed slot is an ordinary one in the super block.
 *
 * The super block is written by a server only, so hosts ask for slots in small blocks that nothing else
 * uses, and the server gives them. Before there is a member there is no server: the first one is
 * found by writing, waiting and reading again. It is safe however late a write arrives:
 *
 * - Who finds the block free writes its claim, and counts it only if it was written within LATE_MS of
 *   that look; a claim that was late is given up by its writer.
 * - It then waits longer than LATE_MS and reads again. Every claim that counts has arrived by then, and
 *   the last one stands; all others see that it is not theirs.
 * - A claim is taken over when no member has come of it. Its owner may only be slow, so it looks at
 *   the claim again after it has recorded its election: either it sees the new claim and gives up, or
 *   the new owner sees the election and has it fenced.
 */

import { QUORUM_MAX_SLOTS, SM_SIZE } from "../../format/constants.ts";
import { blockCrcOk, sealBlock } from "../../format/crc32c.ts";
import type { Device } from "../../fs/io/device.ts";
import type { Ipv4Addr } from "../../fs/io/env.ts";
import {
  addrBytes,
  type ClusterKey,
  type Keyring,
  sumFor,
  TAG_BYTES,
  tagOf,
} from "../keys/keyring.ts";
import { type Slots, slotsOf, type SmallBlocks } from "./blocks.ts";

/** Where the first member is found, and where later ones ask: small blocks before the super block. */
export const FIRST_BLKNO = 15;
const ASK_BLKNO = 1, ASK_BLOCKS = 7;
/** All that `SlotQuestions` reads: older versions also ask in those of ../ended_mounts.ts. */
export const ASK_BLKNOS = Array.from({ length: 14 }, (_, i) => ASK_BLKNO + i);
const MAGIC = 0x4d4c4353; // "SCLM"
/** Of the server's answer in the place of a question; its count is the reason's place in REFUSALS. */
const REFUSAL_MAGIC = 0x524c4353; // "SCLR"
const TAG_AT = 40;

const REFUSALS = {
  key: "the server does not accept this host's cluster key",
  member: "a mounted member would not learn of it: one of the reference, or one that is down",
};

export const LATE_MS = 1_000;
export const WAIT_MS = 1_500;
/** A claim that has not led to a member after this was abandoned. */
export const ABANDONED_MS = 20_000;
/** How often a host repeats its question, and for how long. */
const ASK_MS = 200;
const ASK_LIMIT_MS = 15_000;
/** A server gives no slot for an older question. Its host waits so long, then mounts as a client. */
export const FRESH_MS = 3_000;

export interface ClaimEnv {
  /** Metadata device, writable. */
  readonly device: Device;
  readonly blocks: SmallBlocks;
  readonly fsid: bigint;
  /** Unique to this attempt. */
  readonly rid: bigint;
  readonly addr: Ipv4Addr;
  /** Milliseconds, suspension included. */
  readonly now: () => number;
  readonly sleep: (ms: number) => Promise<void>;
  /** Uniform integer in [0, n). */
  readonly below: (n: number) => number;
  /** The mount's first cluster key. */
  readonly key?: ClusterKey;
  /** Told why the server gives no slot although there is an open one. */
  readonly onRefused?: (why: string) => void;
}

/** A claim or a question, as it stands in its block. */
export interface Claim {
  readonly rid: bigint;
  /** Grows with every question: who asks lives. */
  readonly count: number;
  readonly addr: Ipv4Addr;
  /** Of a question, by the host's cluster key; zeros without one. */
  readonly tag?: Uint8Array | undefined;
}

export function writeClaim(
  device: Device,
  fsid: bigint,
  blkno: number,
  claim: Claim,
  magic = MAGIC,
): void {
  const block = device.allocBuffer(SM_SIZE);
  block.fill(0);
  const v = new DataView(block.buffer, block.byteOffset, SM_SIZE);
  v.setUint32(4, magic, true);
  v.setBigUint64(8, fsid, true);
  v.setBigUint64(16, claim.rid, true);
  v.setUint32(24, claim.count, true);
  v.setUint32(28, claim.addr.addr, true);
  v.setUint32(32, claim.addr.port, true);
  block.set(claim.tag ?? [], TAG_AT);
  sealBlock(block);
  device.write(block, blkno * SM_SIZE);
  device.flush();
}

/** Null where there is none of this volume. */
export function readClaim(
  device: Device,
  fsid: bigint,
  blkno: number,
  magic = MAGIC,
): Claim | null {
  const block = device.allocBuffer(SM_SIZE);
  device.read(block, blkno * SM_SIZE);
  const v = new DataView(block.buffer, block.byteOffset, SM_SIZE);
  if (v.getUint32(4, true) !== magic || !blockCrcOk(block)) return null;
  if (v.getBigUint64(8, true) !== fsid) return null;
  return {
    rid: v.getBigUint64(16, true),
    count: v.getUint32(24, true),
    addr: { addr: v.getUint32(28, true), port: v.getUint32(32, true) },
    tag: block.slice(TAG_AT, TAG_AT + TAG_BYTES),
  };
}

/** The slot of this address, after claiming one if there are open ones; −1: it gets none. */
export async function claimSlot(env: ClaimEnv): Promise<number> {
  let waited = 0, before = env.now();
  for (let count = 1;; count++) {
    // While this host's path is silent the server sees no question: that time does not count.
    waited += Math.min(env.now() - before, LATE_MS);
    before = env.now();
    const { qconf } = env.blocks.readSuper();
    const slots = slotsOf(qconf), open = qconf.openSlots();
    const own = slots.findIndex((s) => s?.addr === env.addr.addr && s.port === env.addr.port);
    const [first] = open;
    if (own >= 0 || first === undefined) return own;
    if (slots.every((s) => s === null)) {
      if (await claimFirst(env)) return first;
      continue;
    }
    if (waited > ASK_LIMIT_MS + FRESH_MS) return -1;
    if (waited <= ASK_LIMIT_MS) ask(env, count);
    await env.sleep(ASK_MS);
    if (isRefused(env)) return -1;
  }
}

function ask({ device, fsid, rid, addr, below, key = null }: ClaimEnv, count: number): void {
  const tag = key === null ? undefined : tagOf(sumFor(key, "slot", addrBytes(addr)));
  writeClaim(device, fsid, ASK_BLKNO + below(ASK_BLOCKS), { rid, count, addr, tag });
}

function isRefused({ device, fsid, rid, onRefused }: ClaimEnv): boolean {
  for (const blkno of ASK_BLKNOS) {
    const refusal = readClaim(device, fsid, blkno, REFUSAL_MAGIC);
    if (refusal?.rid !== rid) continue;
    onRefused?.(Object.values(REFUSALS)[refusal.count] ?? "the server refuses");
    return true;
  }
  return false;
}

/** One attempt to become the first member. */
async function claimFirst(env: ClaimEnv): Promise<boolean> {
  const { device, fsid, rid, addr, now, sleep } = env;
  const hasMember = () => env.blocks.readSuper().qconf.presentSlots().length > 0;
  let looked = now();
  let seen = readClaim(device, fsid, FIRST_BLKNO);
  if (seen !== null) {
    // Somebody is at it. Its server shows soon, unless it has died.
    for (const { rid: other, count } = seen; now() - looked < ABANDONED_MS;) {
      await sleep(ASK_MS + env.below(ASK_MS));
      if (hasMember()) return false;
      seen = readClaim(device, fsid, FIRST_BLKNO);
      if (seen?.rid !== other || seen.count !== count) return false; // look at it from the start
    }
    looked = now();
    const again = readClaim(device, fsid, FIRST_BLKNO);
    if (again?.rid !== seen?.rid) return false;
  }
  writeClaim(device, fsid, FIRST_BLKNO, { rid, count: 0, addr });
  const inTime = now() - looked <= LATE_MS;
  await sleep(WAIT_MS);
  const stands = readClaim(device, fsid, FIRST_BLKNO)?.rid === rid;
  return inTime && stands && !hasMember();
}

/** For a server that was elected before the volume has a member. */
export function holdsFirstClaim(device: Device, fsid: bigint, own: Ipv4Addr): boolean {
  const { addr, port } = readClaim(device, fsid, FIRST_BLKNO)?.addr ?? own;
  return addr === own.addr && port === own.port;
}

/** The address of a host that asks. */
export interface Question extends Ipv4Addr {
  readonly claim: Claim;
  readonly blkno: number;
}

/** The server's side: finds hosts that ask for a slot. */
export class SlotQuestions {
  readonly #counts = new Map<bigint, number>();
  /** Who was refused may be a client by now: it never gets another answer. */
  readonly #refused = new Map<bigint, keyof typeof REFUSALS>();

  constructor(private readonly device: Device, private readonly fsid: bigint) {}

  /** Hosts that have asked again since the last look: a question alone may be one of long ago. */
  look(): Question[] {
    const asking = new Map<bigint, Question>(), counted = new Map(this.#counts);
    for (const blkno of ASK_BLKNOS) {
      const claim = readClaim(this.device, this.fsid, blkno);
      if (claim === null) continue;
      const before = counted.get(claim.rid);
      this.#counts.set(claim.rid, Math.max(claim.count, this.#counts.get(claim.rid) ?? 0));
      if (before === undefined || claim.count <= before) continue;
      const question = { ...claim.addr, claim, blkno }, refused = this.#refused.get(claim.rid);
      if (refused === undefined) asking.set(claim.rid, question);
      else this.refuse(question, refused);
    }
    return [...asking.values()];
  }

  /** The last look is too old to tell who asks now. */
  forget(): void {
    this.#counts.clear();
  }

  /** What is wrong with the key of who asks; undefined: nothing. */
  distrust({ claim: { addr, tag } }: Question, keyring: Keyring): string | undefined {
    if (tag === undefined || tag.every((byte) => byte === 0)) return keyring.withoutKey;
    return keyring.find(tag, "slot", addrBytes(addr)) === undefined ? keyring.wrongKey : undefined;
  }

  refuse({ claim: { rid, addr }, blkno }: Question, why: keyof typeof REFUSALS): void {
    this.#refused.set(rid, why);
    const count = Object.keys(REFUSALS).indexOf(why);
    writeClaim(this.device, this.fsid, blkno, { rid, count, addr }, REFUSAL_MAGIC);
  }
}

/**
 * `target` gets the addresses of `source`, except in slot `own`: a host whose claim was taken over
 * still has its own address, and must not take itself for the new owner.
 */
export function takeSlots(target: Slots, source: Slots, own: number): void {
  const slots = target as (Ipv4Addr | null)[];
  for (let nr = 0; nr < QUORUM_MAX_SLOTS; nr++) {
    if (nr !== own) slots[nr] = source[nr] ?? slots[nr] ?? null;
  }
}
