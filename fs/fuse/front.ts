/**
 * Assembles the front: the request handlers, wrapped in the parts that manage the kernel's caches
 * and the waiting callers. The front makes no system call itself, so it serves both the real kernel
 * (serve.ts) and the simulator's.
 */

import { EAGAIN, ENOTTY } from "../../format/errno.ts";
import {
  IOC_MOVE_BLOCKS,
  IOC_PRIVATE_FIEMAP,
  IOC_RELEASE,
  IOC_SET_ATTR_X,
} from "../../format/ioctl.ts";
import type { RequestId } from "../engine/data_waiters.ts";
import type { Fs } from "../engine/fs.ts";
import type { CopyMemory } from "../io/caller_memory.ts";
import * as abi from "./abi.ts";
import { AccessTimes } from "./access_times.ts";
import { AliasRules } from "./alias_rules.ts";
import { NodeAliases } from "./aliases.ts";
import { answerAsynchronousIo } from "./async_answers.ts";
import { CallerCopies } from "./caller_copies.ts";
import { outlastKeptNames } from "./fresh_offline.ts";
import type { HandlerTable, ServeContext } from "./handler.ts";
import { requestHandlers } from "./handlers.ts";
import { addHiddenTree, type HiddenDirectory } from "./hidden_tree.ts";
import { InodesInUse, type Refresher } from "./in_use.ts";
import { KernelCache } from "./kernel_cache.ts";
import { KernelSizes } from "./kernel_sizes.ts";
import { Listers } from "./listers.ts";
import { LockHandlers, type LockParts } from "./lock_handlers.ts";
import { MappedReads } from "./mapped_reads.ts";
import { LeaseExpiries } from "./name_leases.ts";
import { NfsDelays } from "./nfs_delays.ts";
import { PageFills } from "./page_fills.ts";
import { PendingInodes } from "./pending_inodes.ts";
import type { Remounts } from "./remounts.ts";
import type { FuseRequest } from "./request.ts";
import type { Handler } from "./session.ts";
import { SizeProbes } from "./size_probes.ts";
import { UnusedBlocks } from "./unused_blocks.ts";
import { WaitBudget } from "./wait_budget.ts";
import { WaitingCallers } from "./waiting_callers.ts";
import { type WriteOutParts, WriteOuts } from "./write_outs.ts";

/** The type byte of the terminal ioctls, such as TCGETS. */
const TERMINAL_IOCTLS = 0x54;
/**
 * The ioctl that lists the open file's extents, and the one that can put the file under retention.
 */
const AFTER_STORES = [IOC_PRIVATE_FIEMAP, IOC_SET_ATTR_X];

export interface FrontParts
  extends
    LockParts,
    Pick<WriteOutParts, "allParked">,
    Pick<ServeContext, "kernel" | "notifier" | "leases" | "takeData" | "isGanesha"> {
  readonly fs: Fs;
  readonly remounts: Pick<Remounts, "readOnly" | "options">;
  /** True if sync(2) is expected to reach this mount, provided that the kernel is new enough. */
  readonly getsSync: boolean;
  /** The contents of `.scoutfs`, apart from the directories that hidden_tree.ts adds itself. */
  readonly hiddenFiles: HiddenDirectory;
  readonly copyMemory: CopyMemory;
  readonly refresher: Refresher;
  /** Called whenever the number of requests that wait for offline data or for space changes. */
  readonly onWaiters: (count: number) => void;
}

export interface Front {
  /** The request handlers, by opcode. serve.ts adds those of INIT, DESTROY and NOTIFY_REPLY. */
  readonly handlers: HandlerTable;
  /** Called when the caller of a parked request receives a signal. */
  readonly onInterrupt: (req: FuseRequest) => void;
  /** Whether the kernel, which does not have this inode, is about to create it. */
  readonly isPending: (ino: number) => boolean;
  /** Resolves when the kernel has no more dirty pages to send us. Await this at DESTROY. */
  readonly drained: () => Promise<void>;
  /** Whether the kernel may have dirty pages to send us. */
  readonly hasStores: () => boolean;
  /** Does what sync(2) asks for, on a mount to which the kernel sends no SYNCFS. */
  readonly commitAll: () => Promise<void>;
}

export function assembleFront(parts: FrontParts): Front {
  const { fs, threads, refresher } = parts;
  const context = contextOf(parts), handlers = requestHandlers(context);
  new InodesInUse(context, refresher).begin(handlers);
  const memory = fs.callerMemory = new CallerCopies(context, parts.copyMemory);
  handlers[abi.IOCTL] = memory.around(afterStores(context, handlers[abi.IOCTL]!));
  const rules = new AliasRules(fs, threads);
  outlastKeptNames(context, rules, handlers);
  const agentDir = addHiddenTree(context, handlers, parts.hiddenFiles, context.sizes.probes);
  rules.begin(handlers);
  const locks = fs.options.localLocks ? null : new LockHandlers(context, parts);
  locks?.begin(handlers);
  const aliases = new NodeAliases(context, rules, agentDir);
  aliases.begin(handlers);
  handlers[abi.READ] = new MappedReads(context, threads, memory).around(handlers[abi.READ]!);
  answerAsynchronousIo(context, handlers);
  handlers[abi.IOCTL] = noTerminal(handlers[abi.IOCTL]!);
  const callers = watchWaiters(parts, context.fills);
  // Count one reference to the root, which the kernel uses without a LOOKUP.
  fs.refs.addLookup(abi.ROOT_NODE);
  // Any signal may end a wait for a file lock, since the kernel restarts that call on SA_RESTART.
  const onInterrupt = (req: FuseRequest) =>
    req.opcode === abi.SETLKW && !locks?.isGranted(req)
      ? req.cancel.cancel()
      : callers.watch(req, true);
  const pending = new PendingInodes(fs.refs, aliases, parts.allParked);
  return {
    handlers,
    onInterrupt,
    isPending: (ino) => pending.has(ino),
    drained: () => context.cache.allReleased(),
    hasStores: () => context.cache.mayHaveDirtyPages,
    commitAll: () => commitAll(context),
  };
}

async function commitAll({ fs, cache, times }: ServeContext): Promise<void> {
  await cache.queuedWriteOuts();
  await times.flush();
  // Do not join an empty commit, which may be waiting for a server.
  if (!fs.trans.nothingToCommit) await fs.trans.sync();
}

function contextOf(parts: FrontParts): ServeContext {
  const { fs, kernel, notifier, remounts, allParked } = parts, { clock, refs, waiters } = fs;
  const reopenLock = (ino: number) => fs.locks.reopen(ino);
  const writeOuts = new WriteOuts({
    notifier,
    clock,
    waiters,
    allParked,
    pageBytes: kernel.pageBytes,
  });
  const cache = new KernelCache({ notifier, kernel, clock, refs, writeOuts, reopenLock });
  const probes = new SizeProbes({ fs, cache }, parts.refresher);
  return {
    fs,
    kernel,
    notifier,
    cache,
    writeOuts,
    sizes: new KernelSizes(fs, cache, parts.refresher, probes, notifier, allParked),
    leases: parts.leases,
    freshOffline: new LeaseExpiries(parts.leases),
    listers: new Listers(),
    times: new AccessTimes(fs, remounts, notifier),
    fills: new PageFills(waiters, clock, parts.threads, kernel.pageBytes),
    unused: new UnusedBlocks(fs, cache),
    get readOnly() {
      return remounts.readOnly;
    },
    get syncArrives() {
      return parts.getsSync && kernel.syncfs;
    },
    takeData: parts.takeData,
    isGanesha: parts.isGanesha,
  };
}

/** Refuses terminal ioctls early. Python and Perl try one on every file that they open. */
function noTerminal(ioctl: Handler): Handler {
  return (req) => (req.u32(12) >>> 8 & 0xff) === TERMINAL_IOCTLS ? -ENOTTY : ioctl(req);
}

/** Wraps `ioctl` so that a file's dirty pages are written out before an ioctl that needs them. */
function afterStores({ cache }: ServeContext, ioctl: Handler): Handler {
  return (req) => {
    const cmd = req.u32(12);
    // Keep the file without pages during these two ioctls, so that no program can change it through
    // a mapping after they have checked it.
    if (cmd === IOC_RELEASE || cmd === IOC_MOVE_BLOCKS) {
      return cache.withoutPages(req.ino, req.postponed(() => ioctl(req)));
    }
    const written = AFTER_STORES.includes(cmd) ? cache.writeOut(req.ino) : null;
    return written?.then(req.postponed(() => ioctl(req))) ?? ioctl(req);
  };
}

function watchWaiters(parts: FrontParts, fills: PageFills): WaitingCallers {
  const { fs: { waiters, clock }, threads, parked } = parts;
  const callers = new WaitingCallers({ waiters, fills, clock, threads, parked });
  const budget = new WaitBudget(), nfs = new NfsDelays(parts.fs, threads);
  const began = (id: RequestId): void => {
    const req = parked(Number(id));
    if (req === undefined) return;
    const bytes = req.length + (req.dataBuffer?.length ?? 0);
    if (!fills.has(id) && !budget.admit(id, req.pid, bytes)) waiters.interrupt(id, EAGAIN);
    callers.watch(req, false);
    fills.waits(id);
    void nfs.waits(req);
  };
  const ended = (id: RequestId): void => {
    budget.release(id);
    nfs.ended(Number(id));
  };
  waiters.onChange = (id, waits) => {
    parts.onWaiters(waiters.size);
    // Deferred, because the request is parked only after its handler has returned.
    void Promise.resolve().then(() => waits ? began(id) : ended(id));
  };
  return callers;
}
