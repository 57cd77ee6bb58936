/**
 * Keeps a leader from fencing once another member has been elected. After a split, the old leader
 * and the new one each want to fence the other, and could both be switched off. They hear nothing
 * of each other, so the old leader looks for a later election on the device (cluster §32.12).
 *
 * Invariant: the agents get a request only after a read of the device has shown no later leader.
 * That read is repeated for as long as the request is pending.
 */

import { QUORUM_EVENT_ELECT } from "../../format/constants.ts";
import { FormatError } from "../../format/bytes.ts";
import { sleep, type Timers } from "../../fs/io/env.ts";
import { DeviceError, FsError } from "../../fs/io/errors.ts";
import { mayLead, type SlotRecord } from "../quorum/blocks.ts";
import type { FenceAgent, FenceRequest } from "./requests.ts";

const CHECK_MS = 500;
/**
 * In a cluster of two members, how long the new leader waits between its election and fencing the
 * old leader. In this time the old leader notices the election, and any fencing that it has already
 * begun takes effect.
 */
const OLD_LEADER_STOPS_MS = 3_000;
/**
 * The member with the higher address waits this much longer. Two hosts may each lead one volume,
 * and would otherwise fence each other at the same moment.
 */
const HIGHER_ADDRESS_MS = 5_000;

/** Returns how long a new leader waits before it fences the only other member. */
export const fenceDelayMs = (ownAddr: number, otherAddr: number): number =>
  OLD_LEADER_STOPS_MS + (ownAddr > otherAddr ? HIGHER_ADDRESS_MS : 0);

export interface LeaderCheckEnv {
  readonly timers: Timers;
  readonly agents: readonly FenceAgent[];
  /** The term of this server. */
  readonly term: () => number;
  readonly otherSlots: () => readonly number[];
  readonly readSlot: (slot: number) => Promise<SlotRecord>;
  /** Stops the server, which withdraws its requests. */
  readonly onReplaced: () => void;
}

export class LeaderCheck implements FenceAgent {
  readonly #requests = new Map<bigint, FenceRequest>();

  constructor(private readonly env: LeaderCheckEnv) {}

  publish(request: FenceRequest, answer: (ok: boolean) => void): void {
    this.#requests.set(request.rid, request);
    void this.#follow(request, answer);
  }

  withdraw(rid: bigint): void {
    this.#requests.delete(rid);
    for (const agent of this.env.agents) agent.withdraw(rid);
  }

  async #follow(request: FenceRequest, answer: (ok: boolean) => void): Promise<void> {
    const isOpen = () => this.#requests.get(request.rid) === request && request.state === "pending";
    request.why = "the leader cannot read the metadata device";
    for (let isPassedOn = false; isOpen(); await sleep(this.env.timers, CHECK_MS)) {
      const isReplaced = await this.#isReplaced();
      if (!isOpen()) return;
      if (isReplaced) return this.env.onReplaced();
      if (isReplaced === null || isPassedOn) continue;
      isPassedOn = true;
      delete request.why;
      this.#passOn(request, answer);
    }
  }

  #passOn(request: FenceRequest, answer: (ok: boolean) => void): void {
    try {
      for (const agent of this.env.agents) agent.publish(request, answer);
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      request.why = e.message;
      answer(false);
    }
  }

  /** Whether another member leads a later term. Null if the device has failed. */
  async #isReplaced(): Promise<boolean | null> {
    const { term, otherSlots, readSlot } = this.env;
    for (const slot of otherSlots()) {
      try {
        const record = await readSlot(slot);
        if (mayLead(record) && record.events[QUORUM_EVENT_ELECT].term > term()) return true;
      } catch (e) {
        if (e instanceof DeviceError) return null;
        // Skip a damaged block, which the very member that is to be fenced may have left.
        if (!(e instanceof FsError || e instanceof FormatError)) throw e;
      }
    }
    return false;
  }
}
