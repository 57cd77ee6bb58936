/**
 * The worker that runs the filesystem: the cluster client, the engine and the FUSE session, all in
 * one event loop. running.ts ("main") starts it, and it goes through three steps:
 * - It connects to the server, reads the root inode, and sends "ready" to main.
 * - It serves the FUSE descriptor that main has mounted.
 * - When the kernel ends the session, or sends DESTROY on a block device, it commits, answers
 *   DESTROY, says farewell to the server, and sends "stopped" to main. After a forced unmount, it
 *   closes the gate and sends "aborted" instead.
 */

import "./any_cwd.ts";
import { EINTR, EIO } from "../../format/errno.ts";
import { procCredentials } from "../../fs/engine/caller.ts";
import { type KernelOffer, offerOf } from "../../fs/fuse/kernels.ts";
import { failWhilePaused } from "../../fs/fuse/paused_calls.ts";
import { Remounts } from "../../fs/fuse/remounts.ts";
import { serve } from "../../fs/fuse/serve.ts";
import type { FuseSession } from "../../fs/fuse/session.ts";
import { sleep } from "../../fs/io/env.ts";
import { MountedFs } from "../../fs/mounted.ts";
import { BlockingCalls } from "../../fs/sys/blocking_calls.ts";
import { processFiles } from "../../fs/sys/caller_files.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import type { FsError } from "../../fs/io/errors.ts";
import { openDevice } from "../../fs/sys/device.ts";
import { post } from "../../fs/sys/mailbox.ts";
import { MountWatch } from "../../fs/sys/mount_table.ts";
import { PROCESSES } from "../../fs/sys/processes.ts";
import { openVolume } from "../../fs/volume/open.ts";
import { ClientConnection } from "../../net/client.ts";
import { Departure } from "../../net/departure.ts";
import { mountName } from "../../format/mount_name.ts";
import { metaPolicy } from "../../net/store/reserve.ts";
import { controlDir } from "./control_tree.ts";
import { recordFatalDamage } from "./fatal_damage.ts";
import { memberAddress, ownSlot } from "./own_slot.ts";
import { counterValues, liveFiles } from "./live_files.ts";
import type { Serve, SetOptions, ToFs, ToQuorum, ToServer } from "./messages.ts";
import { guardedNetwork } from "./network.ts";
import { Question } from "./question.ts";
import { untilHostLetsPause } from "./host_shutdown.ts";
import { scrape } from "./state.ts";
import { isForced } from "./umount_helper.ts";
import { failure, runWorker, type WorkerContext } from "./worker.ts";
import { openQueue } from "./queues.ts";
import { healthAnswers } from "./health.ts";
import { leaderGuard } from "./volume_key.ts";

/**
 * The longest that the answer to DESTROY is delayed after the last commit, so that the mount is
 * usually gone entirely when umount(8) returns. The kernel blocks every sync(2) on the host during
 * the delay.
 */
const RELEASE_MS = 300;
/**
 * If the cluster is silent for this long during the last commit, DESTROY is answered, provided that
 * the commit holds no changes.
 */
const SILENCE_MS = 2_000;

/** The interval at which the connection's state is checked, and reported for `scoutfs status`. */
const LINK_MS = 250;

/** Builds the filesystem and its connection. `device` returns MAJOR:MINOR once it is mounted. */
function assemble(context: WorkerContext, device: () => string): Parts {
  const { init, reactor, gate, counters, log, tell } = context;
  const meta = openDevice(init.metaPath, { write: true, gate });
  const data = openDevice(init.dataPath, { write: true, gate });
  const volume = openVolume(meta, data);
  const random = new SystemRandom();
  const metaQueue = openQueue(context, meta, "meta");
  reactor.tcpSource = memberAddress(volume.superBlock, init.options);
  // Give up only if no server has ever accepted this mount. Otherwise keep retrying, because the
  // administrator can correct the keys meanwhile.
  const onRefused = ({ errno, message }: FsError): void => {
    if (link.serverTerm === 0) tell({ is: "refused", errno, message });
  };
  const network = guardedNetwork(context, { onRefused });
  const link: ClientConnection = new ClientConnection({
    reactor: network,
    device: meta,
    queue: metaQueue,
    random,
    fsid: init.fsid,
    fmtVers: volume.fmtVers,
    rid: init.rid,
    slot: init.options.quorumSlotNr,
    ownSlot: ownSlot(init.options),
    keepaliveMs: init.options.tcpKeepaliveTimeoutMs,
    gate,
    log,
    counters,
    onHealth: healthAnswers(context, () => link.serverTerm, () => fs.trans.commitUnderWay, [
      meta,
      data,
    ]),
    onRejected: ({ errno, message }) => tell({ is: "refused", errno, message }),
    whyAvoid: leaderGuard(volume, init, onRefused),
    onFenced: context.onFenced,
    onRefused: (slot) => {
      if (init.options.quorumSlotNr < 0) return;
      const message: ToQuorum = { do: "leaderRefuses", slot };
      post(init.quorumBox, message);
    },
  });
  const fs: MountedFs = new MountedFs({
    meta,
    data,
    metaQueue,
    dataQueue: openQueue(context, data, "data"),
    superBlock: volume.superBlock,
    rid: init.rid,
    host: Deno.hostname(),
    link,
    clock: reactor,
    random,
    options: init.options,
    limits: init.caches,
    log,
    counters,
    credentials: procCredentials(PROCESSES),
    callerFiles: processFiles(reactor, device),
    reservedMetaBlocks: (total, mounts) => metaPolicy(total, mounts).reserved,
    onDefect: (e) => {
      recordFatalDamage(context, data, e);
      tell(failure(e));
    },
  });
  link.obeyPauses(fs.trans, () => reactor.outside(untilHostLetsPause(device())));
  return { fs, link, imageFile: !data.isBlockDevice };
}

interface Parts {
  readonly fs: MountedFs;
  readonly link: ClientConnection;
  readonly imageFile: boolean;
}

class FsWorker {
  readonly #context: WorkerContext;
  readonly #parts: Parts;
  /** The kernel to imitate, for testing without some FUSE features (fs/fuse/kernels.ts). */
  readonly #like: KernelOffer | null;
  readonly #committed = Promise.withResolvers<void>();
  /** Resolves when main has stopped the other parts of the mount and released the devices. */
  readonly #released = Promise.withResolvers<true>();
  readonly #departure: Departure;
  readonly #handOver: Question<void>;
  #session: FuseSession | null = null;
  #hasStores = (): boolean => false;
  #device = "";
  /** Whether an orderly unmount must begin with DESTROY, as it does on a block device. */
  #expectsDestroy = false;
  #started = false;
  #leaving = false;
  /** The server term that was last reported to main. */
  #linkedTerm = 0;

  constructor(context: WorkerContext) {
    const asKernel = Deno.env.get("SCOUTFS_AS_KERNEL");
    this.#like = asKernel === undefined ? null : offerOf(asKernel);
    this.#context = context;
    this.#parts = assemble(context, () => this.#device);
    const { init, reactor, log } = context, question: ToServer = { do: "handOver" };
    this.#handOver = new Question(() => post(init.serverBox, question));
    this.#departure = new Departure({
      clock: reactor,
      link: this.#parts.link,
      handOver: () => init.options.quorumSlotNr < 0 ? Promise.resolve() : this.#handOver.ask(),
      heartbeatTimeoutMs: () => init.options.quorumHeartbeatTimeoutMs,
      log,
    });
  }

  async start(): Promise<void> {
    try {
      this.#parts.link.start();
      this.#watchLink();
      await this.#parts.fs.start();
      this.#started = true;
      this.#tellLink();
      this.#context.tell({ is: "ready" });
    } catch (e) {
      recordFatalDamage(this.#context, this.#parts.fs.data, e);
      if (!this.#leaving) this.#context.tell(failure(e));
    }
  }

  #watchLink(): void {
    this.#tellLink();
    this.#context.reactor.setTimer(LINK_MS, () => this.#watchLink());
  }

  #tellLink(): void {
    const { state, serverTerm } = this.#parts.link, term = state === "active" ? serverTerm : 0;
    if (term !== this.#linkedTerm) this.#context.tell({ is: "linked", term });
    this.#linkedTerm = term;
  }

  receive(message: ToFs): void {
    switch (message.do) {
      case "serve":
        return this.#serve(message);
      case "commit":
        return void this.#commit();
      case "expectCutOff":
        this.#expectsDestroy = false;
        return this.#context.tell({ is: "cutOffExpected" });
      case "measure":
        return void this.#measure();
      case "findStores":
        return this.#context.tell({ is: "storesFound", mayExist: this.#hasStores() });
      case "endWaits":
        return this.#endWaits();
      case "released":
        return this.#released.resolve(true);
      case "hurry":
        return this.#departure.hurry(message.patience);
      case "handedOver":
        return this.#handOver.answered();
      case "leave":
        return void this.#leave();
    }
  }

  #serve({ fd, device, source, blockDevice }: Serve): void {
    const { init, reactor, log, tell } = this.#context, { fs, imageFile } = this.#parts;
    const tellOptions = (options: SetOptions["options"]): void => {
      if (init.options.quorumSlotNr < 0) return;
      const message: SetOptions = { do: "setOptions", options };
      for (const box of [init.quorumBox, init.serverBox]) post(box, message);
    };
    this.#device = device;
    this.#expectsDestroy = blockDevice;
    const served = serve({
      fs,
      reactor,
      calls: new BlockingCalls(reactor, (start) => tell({ is: "shortOfThreads", start })),
      fd,
      device,
      remounts: new Remounts(new MountWatch({ device, source }), init.options.vfs),
      blockDevice,
      imageFile,
      log,
      like: this.#like,
      hiddenFiles: liveFiles({ fs, session: () => this.#session, tellOptions, log }),
      onInit: () => tell({ is: "serving" }),
      onRefused: (e) => tell({ is: "refused", errno: e.errno, message: e.message }),
      onDestroy: () => this.#destroy(),
      onEnd: (why) => this.#sessionEnded(why),
    });
    this.#session = served.session;
    this.#hasStores = served.hasStores;
    failWhilePaused(fs, this.#session);
  }

  async #measure(): Promise<void> {
    if (this.#session === null) return;
    const { fs } = this.#parts;
    const counters = [...counterValues(fs)].map(([name, value]) => [name, value()] as const);
    const values = await scrape(fs, this.#session, Object.fromEntries(counters));
    this.#context.tell({ is: "measured", scrape: values });
  }

  async #commit(): Promise<void> {
    if (this.#leaving) return;
    const { log } = this.#context;
    await this.#parts.fs.trans.sync().then(
      () => log("asked to end: all changes so far are committed"),
      (e: Error) => log(`warning: asked to end, but cannot commit: ${e.message}`),
    );
  }

  /** Fails all waits for offline data or space. It uses EIO, because programs retry after EINTR. */
  #endWaits(): void {
    const { waiters, throttle } = this.#parts.fs;
    let count = 0;
    for (const { ino, iblock, op } of waiters.list(0, 0, Infinity)) {
      count += waiters.fail(ino, iblock, iblock, op, EIO);
    }
    if (count > 0) this.#context.log(`warning: waits for offline data ended to unmount: ${count}`);
    const writes = throttle.failAll(EIO);
    if (writes > 0) this.#context.log(`warning: waits for space ended to unmount: ${writes}`);
    this.#context.tell({ is: "waitsEnded" });
  }

  /**
   * Handles DESTROY. umount(8) blocks until this resolves, which is at most `RELEASE_MS` after the
   * last commit.
   */
  async #destroy(): Promise<void> {
    const { init, reactor, log, tell } = this.#context;
    tell({ is: "unmounting", why: "unmounted" });
    void this.#leave();
    if (!await this.#commitsNow()) {
      return log(
        "the cluster does not answer; everything is committed, it is left in the background",
      );
    }
    if (await Promise.race([this.#released.promise, sleep(reactor, RELEASE_MS)])) return;
    const when = init.options.quorumSlotNr < 0
      ? "its server answers"
      : "the other members of the quorum can do without this one";
    log(`everything is committed; leaves the cluster in the background, when ${when}`);
  }

  /**
   * Waits for the last commit. Returns false if it is empty, and depends on other hosts that are
   * silent. A commit with changes is awaited without a limit.
   */
  async #commitsNow(): Promise<boolean> {
    const { link, fs } = this.#parts, committed = this.#committed.promise.then(() => true);
    for (let hasWarned = false;;) {
      const heard = link.framesReceived, waited = link.waitsForOtherHosts;
      const look = sleep(this.#context.reactor, waited ? SILENCE_MS : RELEASE_MS);
      if (await Promise.race([committed, look])) return true;
      if (!waited || !link.waitsForOtherHosts || link.framesReceived !== heard) continue;
      if (fs.trans.nothingToCommit) return false;
      if (hasWarned) continue;
      hasWarned = true;
      this.#context.log(
        "warning: the cluster does not answer, so umount waits; " +
          "`scoutfs umount -f` would discard the last changes",
      );
    }
  }

  #sessionEnded(why: string): void {
    const { init, gate, tell } = this.#context;
    if (this.#leaving) return tell({ is: "ended" });
    if (
      this.#expectsDestroy || isForced(controlDir(init.runtimeDir, mountName(init.fsid, init.rid)))
    ) {
      // The unmount was forced. Stop writing, because the administrator who forced it may now let
      // other nodes reuse our blocks.
      gate.close();
      return tell({ is: "aborted" });
    }
    tell({ is: "unmounting", why });
    tell({ is: "ended" });
    void this.#leave();
  }

  /**
   * Commits and leaves the cluster. Main then stops the quorum service and releases the devices.
   */
  async #leave(): Promise<void> {
    if (this.#leaving) return;
    this.#leaving = true;
    const { tell } = this.#context, { fs } = this.#parts;
    try {
      if (this.#started) {
        // The kernel no longer takes answers, so end the calls that wait for offline data.
        fs.waiters.close(EINTR);
        // The kernel holds no more inodes, so files that were unlinked while open can be deleted.
        fs.refs.forgetAll();
        await this.#departure.commit(fs);
      }
      this.#committed.resolve();
      tell({ is: "committed", lostWrites: fs.deferred.lost });
      tell({ is: "stopped", parting: await this.#departure.leave() });
      await this.#departure.parted;
      tell({ is: "parted" });
    } catch (e) {
      tell(failure(e));
    }
  }
}

runWorker<ToFs>((context) => {
  const worker = new FsWorker(context);
  void worker.start();
  return (message) => worker.receive(message);
});
