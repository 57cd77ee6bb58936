/** What a member's quorum service (service.ts) receives from the mount that runs it. */

import type { Device } from "../../fs/io/device.ts";
import type { DeviceQueue } from "../../fs/io/device_queue.ts";
import type { Random, Reactor } from "../../fs/io/env.ts";
import type { FsError } from "../../fs/io/errors.ts";
import type { Gate } from "../../fs/io/gate.ts";
import type { Access } from "../access.ts";
import type { Log } from "../log.ts";
import type { Lapse } from "./disk_heartbeat.ts";
import type { Report } from "./report.ts";
import type { ServerControl } from "./server_control.ts";

/**
 * How long a new leader delays fencing its predecessor, in cases where the predecessor's host is
 * likely to prove soon that the mount is dead.
 */
export interface Grace {
  /** The delay if the predecessor's host refuses connections, which shows that the host is up. */
  readonly processMs: number;
  /**
   * The delay if a member has just mounted again, perhaps after a reboot, and has not heard from a
   * leader since. The old leader's host may then still be booting.
   */
  readonly bootMs: number;
}

/**
 * Returns the delays for a given `bootMs`. `processMs` is short, because a service manager restarts
 * a dead mount within a few seconds.
 */
export const graceOf = (bootMs: number): Grace => ({ processMs: 10_000, bootMs });

export interface QuorumEnv extends Access {
  readonly reactor: Reactor;
  readonly random: Random;
  /** Metadata device. */
  readonly device: Device;
  /** The queue of `device`. Without a queue, every read and write blocks the thread. */
  readonly queue?: DeviceQueue;
  readonly fsid: bigint;
  /** Mount option `quorum_slot_nr`. */
  readonly slot: number;
  readonly rid: bigint;
  readonly gate: Gate;
  /** Mount option `quorum_heartbeat_timeout_ms`, read anew whenever it matters. */
  readonly heartbeatTimeoutMs: () => number;
  /**
   * Mount option `quorum_device_timeout_ms`, read anew whenever it matters. Without this function,
   * the member neither writes nor reads disk heartbeats, like a member of the reference.
   */
  readonly deviceTimeoutMs?: (() => number) | undefined;
  /** Whether this host still has the slot's address. By default it has. */
  readonly hasAddress?: (() => boolean) | undefined;
  /** Receives the other members' lapses after each successful round of disk heartbeats. */
  readonly onLapses?: (lapses: readonly Lapse[]) => void;
  readonly server: ServerControl;
  /**
   * Returns true only if mount `rid` can certainly never write again. The proof comes from
   * fs/sys/host_record.ts or from the mount option `assume_fenced`.
   */
  readonly knownDead: (rid: bigint) => boolean;
  readonly log: Log;
  /**
   * Called when an error has ended the service. This member can neither vote nor lead
   * (cluster §6.6).
   */
  readonly onFailure: (error: unknown) => void;
  /**
   * Called when the service has stopped because the other members use another copy of the volume.
   */
  readonly onRejected?: (why: FsError) => void;
  /** Called when the service has closed the gate, because a later server has fenced this mount. */
  readonly onFenced?: () => void;
  /**
   * Delays before an earlier leader is fenced. By default there are none, apart from the delay
   * between two members (`fenceDelayMs`).
   */
  readonly grace?: Grace;
  /** Returns the state of this mount's server, for `scoutfs status`. */
  readonly report?: () => Promise<Report>;
}
