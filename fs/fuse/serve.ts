/** A volume served through FUSE: session and handlers put together, the handshake, the end. */

import type { Fs } from "../engine/fs.ts";
import { awaitsFuse, isBeingKilled, PROCESSES } from "../sys/processes.ts";
import type { SystemReactor } from "../sys/reactor.ts";
import { leaseHost } from "../sys/reply_watch.ts";
import * as abi from "./abi.ts";
import { NodeAliases } from "./aliases.ts";
import { AccessTimes } from "./access_times.ts";
import { FsError } from "../io/errors.ts";
import type { ServeContext } from "./handler.ts";
import { requestHandlers } from "./handlers.ts";
import { answerInit, newestKernel } from "./init.ts";
import { addHiddenTree, type HiddenDirectory } from "./hidden_tree.ts";
import { KernelCache } from "./kernel_cache.ts";
import type { KernelOffer } from "./kernels.ts";
import { NameLeases } from "./name_leases.ts";
import { Notifier } from "./notify.ts";
import { PageFills } from "./page_fills.ts";
import type { FuseRequest } from "./request.ts";
import { FuseSession } from "./session.ts";
import type { Remounts } from "./remounts.ts";

export interface ServeOptions {
  fs: Fs;
  reactor: SystemReactor;
  /** The mount's descriptor, nonblocking. */
  fd: number;
  remounts: Remounts;
  /** Mounted on a block device: the kernel sends SYNCFS and DESTROY. */
  blockDevice: boolean;
  /** Of image files the index of inodes is up to date without a sync, as scripts for them expect. */
  imageFile?: boolean;
  log: (line: string) => void;
  /** DESTROY, which umount waits for on block devices: makes everything durable. */
  onDestroy: () => Promise<void>;
  /** No request will come any more. */
  onEnd: (why: string) => void;
  /** The kernel has our answer to its handshake. */
  onInit: () => void;
  /** Take no more than this kernel offers. */
  like?: KernelOffer | null;
  /** No mount can be served on this kernel. */
  onRefused?: (why: FsError) => void;
  /** What `.scoutfs` has besides inodes by number. */
  hiddenFiles?: HiddenDirectory;
}

/** Begins to serve. */
export function serve(options: ServeOptions): FuseSession {
  const { fs, reactor, fd, remounts } = options;
  const notifier = new Notifier(reactor, fd, options.log, () => session.receive());
  const kernel = newestKernel();
  const { threadsOf } = PROCESSES;
  const aliases = new NodeAliases({ waiters: fs.waiters, notifier, threadsOf });
  const cache = new KernelCache({
    notifier: aliases,
    kernel,
    clock: reactor,
    refs: fs.refs,
    reopenLock: (ino) => fs.locks.reopen(ino),
  });
  const watch = leaseHost(reactor);
  if (watch === null) options.log("names are not cached: /proc hides threads or their stacks");
  const context: ServeContext = {
    fs,
    kernel,
    cache,
    leases: new NameLeases(reactor, fs.refs, watch),
    times: new AccessTimes(fs.clock, remounts.options(), () => remounts.options()),
    notifier,
    fills: new PageFills(fs.waiters, reactor, { awaitsFuse, isBeingKilled }),
    get readOnly() {
      return remounts.readOnly;
    },
    get syncArrives() {
      return options.blockDevice && options.imageFile !== true && kernel.syncfs;
    },
    takeData: (req, bytes) => session.takeData(req, bytes),
  };
  const handlers = requestHandlers(context);

  handlers[abi.INIT] = (req) => {
    let length: number;
    try {
      length = answerInit(req, fs.options.acl, kernel, options.like);
    } catch (e) {
      if (e instanceof FsError) options.onRefused?.(e);
      throw e;
    }
    if (options.blockDevice && !kernel.syncfs) {
      options.log(
        "warning: this kernel does not pass sync and syncfs on; fsync and unmounting work",
      );
    }
    // The kernel knows the root without having looked it up.
    fs.refs.addLookup(abi.ROOT_NODE);
    reactor.defer(options.onInit);
    return length;
  };
  handlers[abi.DESTROY] = () => options.onDestroy().then(() => 0);
  addHiddenTree(context, handlers, options.hiddenFiles ?? new Map());
  aliases.begin(handlers);

  const session: FuseSession = new FuseSession(reactor, fd, {
    handlers,
    log: options.log,
    onEnd: options.onEnd,
    onInterrupt: (req) => interrupt(context, req),
  });
  return session;
}

/**
 * A signal came for the caller of a parked request. Data waits end at any signal, but that of a page
 * fault, which would end the program; other operations only for a caller that is being killed, and
 * only while they gather.
 */
function interrupt({ fs, fills }: ServeContext, req: FuseRequest): void {
  if (fills.has(req.unique) && !isBeingKilled(req.pid)) return;
  if (fs.waiters.interrupt(req.unique)) return;
  if (isBeingKilled(req.pid)) req.cancel.cancel();
}
