/**
 * The interface of the _store_, which holds the server's persistent state
 * (transactions-and-logs §13–16, §23). net/store/store.ts implements it. The code in net/server/
 * uses the store through this interface.
 */

import type { InetAddr } from "../../format/block.ts";

/**
 * An item of the mounted_clients tree (disk-format §13.2), which stands for a mount that may hold
 * locks or blocks.
 */
export interface MountedClient {
  rid: bigint;
  /** A copy of the address from which the mount sent its first greeting. */
  addr: InetAddr;
  quorum: boolean;
}

/**
 * The server's persistent state. A promise for a change resolves only after a commit that contains
 * the change has been written and flushed. Errors are `FsError`s. After a device error nothing is
 * lost, and the caller may retry.
 */
export interface ServerStore {
  /** `super.hdr.fsid`. */
  readonly fsid: bigint;
  /** The volume's format version, 1 or 2. */
  readonly fmtVers: number;
  /**
   * The number of reserved metadata blocks (`MetaPolicy.reserved`). When the server has no more
   * than these to hand out, operations that allocate fail with ENOSPC
   * (transactions-and-logs §13.4).
   */
  readonly reservedMetaBlocks: number;
  /** Whether the latest commit has failed with a device error. */
  readonly hasCommitFailed: boolean;

  /**
   * Reclaims the resources of mounts that have no mounted-client item
   * (transactions-and-logs §16.4), and starts the background work. Call it once, before `request`.
   */
  start(): Promise<void>;
  /**
   * Fails the pending requests with ENOLINK. Resolves when the store has finished writing for good.
   */
  stop(): Promise<void>;

  /**
   * Returns the next value of the counter that numbers transactions and lock grants
   * (transactions-and-logs §7).
   */
  counterNext(): number;
  /**
   * Raises the counter to at least `n`. A new server passes the write_seq of each lock that a
   * client reports, so that later grants get greater numbers.
   */
  counterRaise(n: number): void;

  /** The mounted clients as of the last commit, in rid order. */
  mountedClients(): MountedClient[];
  /** Whether `rid` was a mounted client at the last commit. */
  isMountedClient(rid: bigint): boolean;
  /** Adds the item of a new mount, whose greeting has server term 0 (cluster §15.4). Idempotent. */
  insertMountedClient(rid: bigint, addr: InetAddr, quorum: boolean): Promise<void>;
  /** Quorum slots that are still to be claimed. */
  readonly openSlots: readonly number[];
  /** Gives an open slot to a host. */
  fillSlot(nr: number, addr: number, port: number): Promise<void>;
  /**
   * Reclaims the stored resources of a client that can never write again (transactions-and-logs §23
   * steps 2–4 and 6). The mounted-client item is deleted in the final commit. Idempotent. The
   * caller must release the client's locks and open maps (steps 1 and 5).
   */
  reclaim(rid: bigint): Promise<void>;

  /**
   * Serves a request of client `rid`. `cmd` is one of the commands that net/requests.ts assigns to
   * the store (cluster §19.1). The payload is copied before the call returns, and the response is a
   * new buffer. Rejects with FsError.
   */
  request(cmd: number, rid: bigint, payload: Uint8Array): Promise<Uint8Array>;
}
