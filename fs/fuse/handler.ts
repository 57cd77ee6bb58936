/** The context and the helpers that all request handlers (*_handlers.ts) share. */

import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import type { AccessTimes } from "./access_times.ts";
import type { KernelFeatures } from "./init.ts";
import type { KernelCache } from "./kernel_cache.ts";
import type { KernelSizes } from "./kernel_sizes.ts";
import type { LeaseExpiries, NameLeases } from "./name_leases.ts";
import type { KernelNotifier, NameNotifier, QueueNotifier } from "./notify.ts";
import type { PageFills } from "./page_fills.ts";
import type { FuseRequest } from "./request.ts";
import type { Handler } from "./session.ts";
import type { Listers } from "./listers.ts";
import type { UnusedBlocks } from "./unused_blocks.ts";
import type { WriteOuts } from "./write_outs.ts";

/** What every handler may use. */
export interface ServeContext {
  readonly fs: Fs;
  readonly cache: KernelCache;
  readonly sizes: KernelSizes;
  readonly leases: NameLeases;
  readonly freshOffline: LeaseExpiries;
  readonly listers: Listers;
  readonly times: AccessTimes;
  readonly notifier: KernelNotifier & NameNotifier & QueueNotifier;
  readonly writeOuts: WriteOuts;
  readonly fills: PageFills;
  readonly unused: UnusedBlocks;
  readonly readOnly: boolean;
  readonly kernel: KernelFeatures;
  /** Whether sync(2) reaches us, which needs a mount on a block device and a new enough kernel. */
  readonly syncArrives: boolean;
  /**
   * Returns true if a thread belongs to NFS-Ganesha. If this function is absent, no thread does.
   */
  readonly isGanesha?: ((thread: number) => boolean) | undefined;
  /** Returns a page-aligned buffer for the answer's data. See `FuseSession.takeData`. */
  takeData(req: FuseRequest, bytes: number): Uint8Array;
}

export type HandlerTable = (Handler | undefined)[];

/**
 * Copies the data of an answer that is ready but will be sent later. Without this copy, `req.parts`
 * points into the caches, whose contents can change as soon as anything else runs.
 */
export function keepData(context: Pick<ServeContext, "takeData">, req: FuseRequest): void {
  const { parts } = req;
  if (parts.length > 0) parts.moveTo(req.dataBuffer ?? context.takeData(req, parts.length));
}

/** Runs an operation with the identity of the request's caller. `req.cancel` ends its waits. */
export function run<T>(fs: Fs, req: FuseRequest, act: (op: Op) => T): T | Promise<T> {
  return fs.runner.run(act, req, req.cancel);
}
