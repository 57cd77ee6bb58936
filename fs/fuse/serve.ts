/**
 * Serves a volume through FUSE: connects the session (session.ts) to the request handlers
 * (front.ts), and handles INIT, DESTROY and NOTIFY_REPLY.
 */

import { nameText } from "../../format/text.ts";
import type { Fs } from "../engine/fs.ts";
import { FsError } from "../io/errors.ts";
import type { BlockingCalls } from "../sys/blocking_calls.ts";
import { processMemory } from "../sys/caller_memory.ts";
import { ganeshaThreads, ProcThreads } from "../sys/caller_threads.ts";
import type { SystemReactor } from "../sys/reactor.ts";
import { leaseHost } from "../sys/reply_watch.ts";
import * as abi from "./abi.ts";
import { backgroundLimit } from "./connection_limits.ts";
import { assembleFront, type Front } from "./front.ts";
import { type HiddenDirectory, isHiddenNode } from "./hidden_tree.ts";
import { answerInit, type KernelFeatures, newestKernel } from "./init.ts";
import type { KernelOffer } from "./kernels.ts";
import { NameLeases } from "./name_leases.ts";
import { Notifier } from "./notify.ts";
import { systemRefresher } from "./refresher.ts";
import type { Remounts } from "./remounts.ts";
import { RequestLog } from "./request_log.ts";
import type { FuseRequest } from "./request.ts";
import { FuseSession, type Handler, NO_ANSWER } from "./session.ts";
import { commitForSyncCommand } from "./sync_command.ts";
import { SyncRelay } from "./sync_relay.ts";

/** An unmount that waits this long for the kernel's last write-outs says so in the log. */
const DRAIN_WARNING_MS = 2000;

export interface ServeOptions {
  fs: Fs;
  reactor: SystemReactor;
  calls: BlockingCalls;
  /** The mount's descriptor, nonblocking. */
  fd: number;
  /** The mount's MAJOR:MINOR. */
  device: string;
  remounts: Remounts;
  /** True if the mount is on a block device, so that the kernel can send SYNCFS and DESTROY. */
  blockDevice: boolean;
  /**
   * True if the volume is in an image file. A walk of the changed inodes then begins by committing
   * this mount's changes, because scripts for such volumes expect to see them without a sync.
   */
  imageFile?: boolean;
  log: (line: string) => void;
  /**
   * Makes everything durable. It is called for DESTROY, which umount waits for on block devices.
   */
  onDestroy: () => Promise<void>;
  /** Called when the session has ended, and no more requests will come. */
  onEnd: (why: string) => void;
  /** Called after the answer to INIT has been sent, and the relay of sync(2) is ready. */
  onInit: () => void;
  /**
   * The offer of an older kernel to imitate. If set, INIT accepts only the features that both that
   * kernel and the running one offer.
   */
  like?: KernelOffer | null;
  /** Called if this kernel cannot serve a mount. */
  onRefused?: (why: FsError) => void;
  /** The contents of `.scoutfs`, apart from the directories that hidden_tree.ts adds itself. */
  hiddenFiles?: HiddenDirectory;
}

export interface Served extends Pick<Front, "hasStores"> {
  readonly session: FuseSession;
}

/** Begins to serve. */
export function serve(options: ServeOptions): Served {
  const { fs, reactor, calls, fd, device, log, onEnd } = options;
  const kernel = newestKernel();
  const receive = () => session.receive();
  const watch = leaseHost(reactor);
  if (watch === null) log("names are not cached: /proc hides threads or their stacks");
  const notifier: Notifier = new Notifier({
    reactor,
    fd,
    calls,
    receive,
    answersInFlight: () => session.answersInFlight(),
    isPending: (ino) => isPending(ino),
    log,
    onFailed: (e) => fs.fail(e),
  });
  const { handlers, onInterrupt, isPending, drained, hasStores, commitAll } = assembleFront({
    fs,
    kernel,
    notifier,
    refresher: systemRefresher(notifier, options),
    leases: new NameLeases(reactor, fs.refs, watch),
    remounts: options.remounts,
    getsSync: options.blockDevice && options.imageFile !== true,
    hiddenFiles: options.hiddenFiles ?? new Map(),
    threads: new ProcThreads(calls, device),
    isGanesha: ganeshaThreads(),
    copyMemory: processMemory(calls),
    parked: (unique) => session.parked(unique),
    allParked: () => session.allParked(),
    receive,
    takeData: (req, bytes) => session.takeData(req, bytes),
    onWaiters: backgroundLimit(device, log),
  });
  const relay = new SyncRelay({ reactor, calls, commit: commitAll, log });
  handlers[abi.INIT] = initHandler(options, kernel, async () => {
    if (options.blockDevice && kernel.syncfs) return;
    commitForSyncCommand(handlers, commitAll);
    // Kernels that have SYNCFS no longer wait for the relay (cli/mount/without_device.ts).
    if (!kernel.syncfs) await relay.start();
  });
  handlers[abi.DESTROY] = async () => {
    const line =
      "warning: the unmount waits for changes to mapped files, which cannot be written yet";
    const timer = reactor.setTimer(DRAIN_WARNING_MS, () => log(line));
    await drained();
    reactor.clearTimer(timer);
    await options.onDestroy();
    return 0;
  };
  handlers[abi.NOTIFY_REPLY] = (req) => {
    notifier.markerArrived(req.unique);
    return NO_ANSWER;
  };
  const requestLog = new RequestLog(fs.options, reactor, log);
  const session: FuseSession = new FuseSession(reactor, fd, {
    handlers,
    log,
    requestLog,
    calls,
    onEnd: (why) => {
      // An unmount without a block device does not wait for the last commit, but a sync(2) does.
      const close = () => relay.close();
      onEnd(why);
      commitAll().then(close, close);
    },
    onInterrupt,
    onIoError: (req, e) => noteFailedFile(fs, req, e),
  });
  return { session, hasStores };
}

function noteFailedFile({ damage }: Fs, { opcode, ino, lastName }: FuseRequest, e: FsError): void {
  // Do not blame the open file for a failed ioctl, since most ioctls act on other files.
  if (opcode === abi.IOCTL || isHiddenNode(ino)) return;
  const isEntry = opcode === abi.LOOKUP && lastName !== null;
  damage.noteFile(e, isEntry ? { ino, name: nameText(lastName) } : { ino });
}

/** `catchSyncs` runs once the kernel's features are known. The mount is refused if it fails. */
function initHandler(
  options: ServeOptions,
  kernel: KernelFeatures,
  catchSyncs: () => Promise<void>,
): Handler {
  const { fs, reactor } = options;
  const refuse = (e: unknown): void => {
    if (!(e instanceof FsError)) throw e;
    options.onRefused?.(new FsError(e.errno, `sync would not commit this mount: ${e.message}`));
  };
  return (req) => {
    let length: number;
    try {
      const { acl, localLocks } = fs.options;
      length = answerInit(req, acl, kernel, options.like, localLocks, Deno.osRelease());
    } catch (e) {
      if (e instanceof FsError) options.onRefused?.(e);
      throw e;
    }
    reactor.defer(() => void catchSyncs().then(options.onInit, refuse));
    return length;
  };
}
