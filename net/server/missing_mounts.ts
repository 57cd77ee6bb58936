/**
 * Deals with the mounts that a running server (term.ts) has lost (cluster §12.3, §18). It waits for
 * them to reconnect, has them fenced, and reclaims them once they are fenced or known to be dead.
 *
 * Invariant: the mount that runs this server is never fenced by it.
 */

import { EIO } from "../../format/errno.ts";
import { ridText } from "../../format/mount_name.ts";
import type { Reactor, TimerId } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import { isLoopback } from "../../fs/io/networks.ts";
import type { FenceRequests } from "../fencing/requests.ts";
import type { Log } from "../log.ts";
import { presentSlots, type Slots } from "../quorum/blocks.ts";
import type { ServerStore } from "../store/interface.ts";
import type { ServerClient } from "./connected_client.ts";
import type { DeviceTimers } from "./device_timers.ts";
import type { FarewellWorker } from "./farewell.ts";
import type { HealthWatch } from "./health_watch.ts";
import type { OpenMaps } from "./open_maps.ts";
import { PENDING_GREETING, PENDING_LOCKS, type Recovery } from "./recovery.ts";

/** How long a client may be without a socket before it is fenced (cluster §12.3). */
export const RECONNECT_WAIT_MS = 20_000;
/** While a mount is missing, the server checks this often for proof that it is dead. */
const RECHECK_MS = 1_000;

export interface MissingEnv {
  readonly reactor: Reactor;
  /** Measures how long a mount has been missing. */
  readonly deviceTimers: DeviceTimers;
  readonly log: Log;
  readonly store: ServerStore;
  readonly fences: FenceRequests;
  readonly slots: Slots;
  readonly knownDead: (rid: bigint) => boolean;
  /**
   * Reloads the list of ended mounts, so that `knownDead` includes what other hosts have recorded.
   */
  readonly lookForProofs: () => Promise<void>;
  readonly onReclaimed: (rid: bigint) => void;
  /** The rid of the mount that runs this server. */
  readonly rid: bigint;
  /** Stops the server after an error from which it cannot recover. */
  readonly fatal: (error: unknown) => void;
}

/** The other parts of the running server. */
interface TermParts {
  readonly clients: ReadonlyMap<bigint, ServerClient>;
  readonly farewells: FarewellWorker;
  readonly recovery: Recovery;
  readonly openMaps: OpenMaps;
  readonly health: HealthWatch;
  readonly destroy: (client: ServerClient) => void;
  readonly reclaim: (fenced: bigint) => Promise<void>;
  readonly guard: (run: () => void) => void;
}

export class MissingMounts {
  #stopping = false;
  #reclaimBusy = false;
  #reclaiming: Promise<void> = Promise.resolve();
  #recheckTimer: TimerId | null = null;

  constructor(private readonly env: MissingEnv, private readonly term: TermParts) {}

  /** Starts the recovery of the mounted clients, and reclaims those that are fenced or dead. */
  begin(graceMs: number): void {
    const { store, fences, knownDead, log } = this.env;
    const rids = store.mountedClients().map(({ rid }) => rid);
    if (rids.length > 0) log(`waiting for ${rids.length} clients to recover`);
    fences.onChange = () => this.#reclaimSettled();
    this.term.recovery.begin(rids, graceMs);
    this.fenceUnrecovered(rids.filter((rid) => knownDead(rid)));
    this.#reclaimSettled();
    this.#armRecheck();
  }

  /** Starts no further reclaim, and resolves when the current one has ended. */
  stop(): Promise<void> {
    this.#stopping = true;
    if (this.#recheckTimer !== null) this.env.reactor.clearTimer(this.#recheckTimer);
    return this.#reclaiming;
  }

  isMissing(rid: bigint): boolean {
    return (this.term.clients.get(rid)?.socket ?? null) === null ||
      this.env.fences.stateOf(rid) !== null;
  }

  /**
   * True if another mount at the address of the new mount `rid` is missing, and not known to be
   * dead. Fencing that mount may restart the host. If the new mount had joined, it would then have
   * to be fenced too, and so on for ever.
   */
  mayFenceHostOf(rid: bigint, addr: number): boolean {
    const { store, knownDead, fences } = this.env;
    if (isLoopback(addr) || rid === this.env.rid || store.isMountedClient(rid)) return false;
    return store.mountedClients().some((other) => {
      if (other.addr.addr !== addr || knownDead(other.rid)) return false;
      if (fences.stateOf(other.rid) === "fenced" || this.term.farewells.waits(other.rid)) {
        return false;
      }
      return this.isMissing(other.rid) ||
        this.term.health.isSilent(this.term.clients.get(other.rid)!);
    });
  }

  /** Gives up a client that has lost its socket, unless it reconnects in time. */
  awaitReconnect(client: ServerClient): void {
    if (client.reconnectTimer !== null) return;
    client.reconnectTimer = this.env.deviceTimers.setTimer(RECONNECT_WAIT_MS, () => {
      client.reconnectTimer = null;
      this.term.guard(() => this.giveUp(client));
    });
    this.#armRecheck();
  }

  /**
   * Drops the client's connection, and has its mount fenced unless it has sent its farewell. The
   * mount that runs this server is left to `#ownMountIsMissing` instead.
   */
  giveUp(client: ServerClient): void {
    // A mount sends its farewell only after its last write, so it then needs no fencing.
    const harmless = this.term.farewells.waits(client.rid);
    if (client.rid === this.env.rid && !harmless) return this.#ownMountIsMissing();
    this.env.fences.start(client.rid, client.peer.addr, "client_reconnect", harmless);
    this.term.destroy(client);
    this.#armRecheck();
  }

  /**
   * Handles the absence of the mount that runs this server, as when the host has lost its address.
   * That mount is alive, and is never fenced. Another member should lead, if there is one.
   * Otherwise the server keeps waiting.
   */
  #ownMountIsMissing(): void {
    const { slots, fatal } = this.env;
    if (presentSlots(slots).length > 1) fatal(new FsError(EIO, "its own mount does not reach it"));
  }

  fenceUnrecovered(rids: readonly bigint[]): void {
    const { store, fences } = this.env;
    if (rids.includes(this.env.rid)) this.#ownMountIsMissing();
    if (this.#stopping) return;
    const addrs = new Map(store.mountedClients().map((m) => [m.rid, m.addr.addr]));
    for (const rid of rids) {
      if (rid !== this.env.rid) fences.start(rid, addrs.get(rid) ?? 0, "client_recovery");
    }
  }

  /**
   * Reclaims the mounts that have been fenced. A failed fence request stops the server
   * (cluster §18.3).
   */
  #reclaimSettled(): void {
    if (this.#stopping || this.#reclaimBusy) return;
    this.#reclaimBusy = true;
    this.#reclaiming = this.#reclaimAll().catch((e) => this.env.fatal(e));
  }

  async #reclaimAll(): Promise<void> {
    const { fences, log } = this.env;
    try {
      while (!this.#stopping) {
        if (fences.anyErrored) throw new FsError(EIO, "a fence request failed");
        const request = fences.nextSettled();
        if (request === null) return;
        await this.term.reclaim(request.rid);
        log(`reclaimed resources of fenced mount ${ridText(request.rid)}`);
        fences.remove(request.rid);
        // `onReclaimed` records the mount's end in its quorum block. Skip that for a mount that
        // sent its farewell and was not fenced, because it may still take part in elections.
        if (request.harmless !== true) this.env.onReclaimed(request.rid);
        this.term.recovery.clear(request.rid, PENDING_GREETING | PENDING_LOCKS);
        this.term.farewells.kick();
        this.term.openMaps.serveQueued();
      }
    } finally {
      this.#reclaimBusy = false;
    }
  }

  /**
   * While a mount is missing, checks regularly for proof that it is dead, which ends the wait for
   * it.
   */
  #armRecheck(): void {
    if (this.#recheckTimer !== null || this.#stopping || !this.#anyoneMissed()) return;
    this.#recheckTimer = this.env.reactor.setTimer(RECHECK_MS, () => {
      this.#recheckTimer = null;
      void this.env.lookForProofs().then(() => {
        if (!this.#stopping) this.term.guard(() => this.#recheck());
      });
      this.#armRecheck();
    });
  }

  #anyoneMissed(): boolean {
    if (!this.term.recovery.finished || this.env.fences.anyPending) return true;
    for (const client of this.term.clients.values()) {
      if (client.reconnectTimer !== null) return true;
    }
    return false;
  }

  #recheck(): void {
    const { fences, knownDead } = this.env;
    fences.recheck();
    this.fenceUnrecovered(this.term.recovery.pendingRids().filter((rid) => knownDead(rid)));
    for (const client of [...this.term.clients.values()]) {
      if (client.reconnectTimer === null || !knownDead(client.rid)) continue;
      fences.start(client.rid, client.peer.addr, "client_reconnect");
      this.term.destroy(client);
    }
  }
}
