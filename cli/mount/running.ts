/**
 * Runs one mount on the main thread, and decides the order in which its parts start and stop.
 *
 * To start, it writes the host's record of the mount, starts the quorum service (which writes BEGIN
 * to its quorum block), connects the client and reads the root inode, and then mounts in the
 * kernel. To stop, the filesystem commits and says farewell, the server and the quorum service stop
 * and record that, and the records and device locks are released. After the commit, umount(8) waits
 * only briefly for the other steps.
 *
 * Invariants:
 * - Steps that wait for other hosts come after the commit. The kernel holds locks while umount(8)
 *   waits, and these locks block every sync(2) on the host.
 * - If a worker dies, the mount writes nothing more, is detached, and exits with a non-zero status.
 */

import { EINTR } from "../../format/errno.ts";
import { printable } from "../../format/text.ts";
import { runningMounts } from "../../fs/check/in_use.ts";
import { cacheSizes, defaultCacheBytes } from "../../fs/engine/cache_sizes.ts";
import { runtimeDir, stateDir } from "../../fs/sys/host_dirs.ts";
import { usableMemory } from "../../fs/sys/host_memory.ts";
import type { MountOptions } from "../../fs/engine/options.ts";
import { Counters } from "../../fs/io/counters.ts";
import { FsError } from "../../fs/io/errors.ts";
import { Gate } from "../../fs/io/gate.ts";
import { startThread } from "../../fs/sys/blocking_calls.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import type { HostRecords } from "../../fs/sys/host_record.ts";
import { mountName } from "../../format/mount_name.ts";
import { AT_ONCE, AT_SHUTDOWN, type Parting } from "../../net/departure.ts";
import type { ClusterKey } from "../../net/keys/keyring.ts";
import { rememberedMounts } from "../../net/store/mounted_clients.ts";
import { Attachment } from "./attachment.ts";
import { type Guarded, hasOneSlot, pruneRecords, warnOfFenceCommand } from "./guard.ts";
import { describeKeys, watchKeys } from "./key_file.ts";
import { namedLine } from "./log.ts";
import type { ToMain } from "./messages.ts";
import { noteForRestart } from "./restart_note.ts";
import { pause } from "../../fs/sys/pause.ts";
import { Publication } from "./publication.ts";
import type { Registration } from "./registration.ts";
import { onRequestToEnd } from "../daemon/signals.ts";
import { ForcedUnmount } from "./umount_helper.ts";
import { clusterAddress, keepRecording, vouchFor } from "./vouching.ts";
import { type CommonInit, type WorkerName, Workers } from "./workers.ts";
import { Pulse } from "../../net/health/pulse.ts";
import { memberAddress } from "./own_slot.ts";
import { keepPulsing } from "./health.ts";
import { writingTo } from "./paths.ts";

export interface MountParams {
  dataPath: string;
  mountpoint: string;
  options: MountOptions;
  /** The options as they were written. */
  words: readonly string[];
  /** How long programs may keep the mount busy after it is asked to end. Null means no cut-off. */
  cutOffMs: number | null;
}

interface PreparedParams extends MountParams {
  /** The keys that were read from the volume, or from the `cluster_key` file, at the start. */
  keys: readonly ClusterKey[];
  rid: bigint;
  /** Null without `fence=scsi`. */
  registration: Registration | null;
}

export interface MountEvents {
  /** One line for the administrator. */
  log: (line: string) => void;
  /** The mount is usable. */
  onReady: () => void;
}

/**
 * How long a mount that has given way to a new mount still waits for the answer to its farewell. A
 * server that does not read the list of ended mounts answers only after the new mount has greeted
 * it.
 */
const LAST_WAIT_MS = 10_000;
/** How long an ending mount waits for its writes in flight. It checks them every `LOOK_MS`. */
const LAST_WRITES_MS = 2_000;
const LOOK_MS = 10;

export class RunningMount {
  readonly #params: PreparedParams;
  readonly #guarded: Guarded;
  readonly #records: HostRecords;
  readonly #onReady: () => void;
  readonly #log: (line: string) => void;
  readonly #rid: bigint;
  readonly #gate = new Gate();
  readonly #workers = new Workers((name, message) => this.#hear(name, message));
  readonly #attachment: Attachment;
  readonly #publication: Publication;
  readonly #pulse: Pulse;
  #keys: readonly ClusterKey[];
  /**
   * Decides what a signal does. It cancels a joining mount, unmounts an attached one, and limits a
   * leaving mount's wait for the cluster.
   */
  #stage: "joining" | "attached" | "leaving" = "joining";
  readonly #usable = Promise.withResolvers<void>();
  /** Another mount of this host waits for the devices. */
  #makesRoom = false;
  /** Rejects to cancel a mount that is not usable yet. */
  readonly #givenUp = alarm();
  /** Rejects when a worker has failed, or when the mount finds that it was fenced. */
  readonly #failure = alarm();
  #failed = false;
  /** Whether somebody else has aborted the FUSE connection, as `umount -f` does. */
  #forced = false;
  #isDamaged = false;
  /**
   * Whether the cluster may still need proof that this mount is dead, because the mount has not
   * left it cleanly. The host's record of the mount is then kept.
   */
  #leftUnfinished = false;

  constructor(params: PreparedParams, guarded: Guarded, records: HostRecords, events: MountEvents) {
    this.#rid = params.rid;
    const name = mountName(guarded.volume.fsid, this.#rid);
    this.#params = params;
    this.#pulse = new Pulse(params.rid);
    this.#keys = params.keys;
    this.#guarded = guarded;
    this.#records = records;
    this.#onReady = events.onReady;
    this.#log = (line) => events.log(namedLine(name, line));
    this.#publication = new Publication(guarded, this.#rid, params.words, this.#log);
    this.#attachment = new Attachment(guarded, {
      log: this.#log,
      onMoved: (mountpoint) => this.#publication.moved(mountpoint),
      endWaits: () => this.#workers.ask({ do: "endWaits" }, "waitsEnded"),
      hasStores: async () =>
        (await this.#workers.ask({ do: "findStores" }, "storesFound")).mayExist,
      commit: () => this.#workers.send("fs", { do: "commit" }),
      expectCutOff: () => this.#workers.ask({ do: "expectCutOff" }, "cutOffExpected"),
    });
  }

  async run(): Promise<void> {
    const stopListening = onRequestToEnd((signal) => this.#askedToEnd(signal));
    const stopWatching = this.#watchKeys();
    const source = memberAddress(this.#guarded.volume.superBlock, this.#params.options);
    const stopPulsing = keepPulsing(this.#pulse, source, () => this.#keys, this.#log);
    const stopWatchingDisks = this.#params.registration?.watch(
      this.#gate,
      (e) => this.#fail("fencing", e),
    );
    let stopRecording = () => {};
    try {
      this.#log(printable(`mounting ${this.#guarded.data.name} at ${this.#params.mountpoint}`));
      warnOfFenceCommand(this.#params.options.fenceRun, this.#log);
      pruneRecords(this.#guarded, this.#records, this.#log);
      await vouchFor(this.#guarded, this.#records.deadForCluster(), this.#log);
      const address = clusterAddress(this.#guarded, this.#params.options);
      const record = () => this.#records.record(this.#rid, Deno.pid, address);
      stopRecording = keepRecording(record, this.#log);
      writingTo(
        runtimeDir(),
        () => this.#publication.joining(this.#params.mountpoint, this.#params.options, this.#keys),
      );
      await this.#begin();
      this.#onReady();
      await this.#unlessFailed(this.#workers.said("fs", "unmounting"));
      await this.#finish();
    } catch (e) {
      await this.#breakOff(e);
      throw e;
    } finally {
      this.#attachment.abort();
      stopListening();
      stopWatching();
      stopPulsing();
      stopRecording();
      stopWatchingDisks?.();
      const isQuiet = await this.#lastWritesEnded();
      this.#workers.terminate();
      // If writes are still in flight, keep the records, as after kill -9. Only the end of the
      // process then proves that the mount has stopped.
      if (isQuiet) this.#publication.close();
      // A mount that stopped because of damage is not started again, so it records on the metadata
      // device that it has ended. Otherwise the next leader would fence this host by rebooting it,
      // then meet the same damage, and the hosts would reboot each other for ever.
      if (isQuiet && this.#failed && this.#isDamaged) {
        await vouchFor(this.#guarded, [this.#rid], this.#log);
      }
    }
    this.#log("unmounted");
  }

  #watchKeys(): () => void {
    const { options, keys } = this.#params;
    if (options.clusterKey === "") return () => {};
    const names: WorkerName[] = options.quorumSlotNr < 0 ? ["fs"] : ["fs", "server", "quorum"];
    this.#log(describeKeys(keys));
    return watchKeys(keys, {
      path: options.clusterKey,
      fsid: this.#guarded.volume.fsid,
      onChange: (keys) => {
        this.#keys = keys;
        this.#workers.broadcast(names, { do: "setKeys", keys });
      },
      log: (line) => this.#log(printable(line)),
    });
  }

  /**
   * Joins the cluster and mounts. If the mount is cancelled or refused, it leaves the cluster
   * again.
   */
  async #begin(): Promise<void> {
    try {
      await this.#join();
      await this.#attach();
    } catch (e) {
      if (this.#failed) throw e;
      this.#log(`mount given up: ${e instanceof Error ? e.message : e}`);
      this.#workers.send("fs", { do: "leave" });
      await this.#leaveCluster();
      await this.#outlastFenceCommands();
      throw e;
    }
    this.#log("mounted");
    this.#usable.resolve();
  }

  async #join(): Promise<void> {
    const workers = this.#workers, init = this.#workerInit();
    if (init.options.quorumSlotNr >= 0) {
      workers.start("server", init);
      workers.start("quorum", init);
      await this.#unlessGivenUp(workers.said("quorum", "ready"));
    }
    this.#leftUnfinished = true;
    workers.start("fs", init);
    await this.#unlessGivenUp(workers.said("fs", "ready"));
  }

  async #attach(): Promise<void> {
    const workers = this.#workers, { mountpoint, options } = this.#params;
    this.#stage = "attached";
    const kernel = await this.#attachment.mount(mountpoint, options.vfs);
    this.#publication.mounted(kernel);
    const { fd, device, source } = kernel, { blockDevice } = this.#attachment;
    workers.send("fs", { do: "serve", fd, device, source, blockDevice });
    await this.#unlessGivenUp(workers.said("fs", "serving"));
    if (options.metrics !== "") {
      const measure = async () => (await workers.ask({ do: "measure" }, "measured")).scrape;
      await this.#publication.serveMetrics(options.metrics, kernel.mountpoint, measure);
    }
    await this.#unlessFailed(this.#attachment.served(kernel));
    this.#publication.remember();
  }

  #workerInit(): CommonInit {
    const { options, keys, dataPath } = this.#params;
    const { volume, meta } = this.#guarded;
    return {
      metaPath: meta.name,
      dataPath,
      fsid: volume.fsid,
      rid: this.#rid,
      options,
      keys,
      caches: cacheSizes(options.cacheBytes ?? defaultCacheBytes(usableMemory())),
      counters: Counters.makeShared(),
      gate: this.#gate.shared,
      assumedDead: options.assumeFenced
        ? [...rememberedMounts(meta, volume.fsid, new SystemRandom()), ...runningMounts(meta)]
        : [],
      stateDir: stateDir(),
      runtimeDir: runtimeDir(),
    };
  }

  /**
   * Finishes an orderly unmount, after the FUSE session has ended or the kernel has sent DESTROY.
   */
  async #finish(): Promise<void> {
    const workers = this.#workers;
    noteForRestart("down", this.#log);
    this.#publication.enter("unmounted");
    await this.#attachment.release();
    const { lostWrites } = await this.#unlessFailed(workers.said("fs", "committed"));
    if (lostWrites === 0) this.#publication.confirmCommit();
    this.#stage = "leaving";
    this.#publication.enter("committed");
    const parting = await this.#leaveCluster();
    this.#guarded.meta.close();
    this.#guarded.data.close();
    this.#publication.devicesFreed();
    if (parting === "unanswered" && this.#makesRoom) {
      await this.#unlessFailed(Promise.race([workers.said("fs", "parted"), pause(LAST_WAIT_MS)]));
    }
    this.#forgetIfFinished();
    // On a block device, umount(8) waits briefly for this, so the mount is usually gone when that
    // command returns.
    workers.send("fs", { do: "released" });
    await this.#unlessFailed(workers.said("fs", "ended"));
    await this.#outlastFenceCommands();
  }

  /**
   * Waits for running fence commands if the mount is a systemd service. systemd would kill them
   * when the mount exits, and a host that they were restarting would stay switched off.
   */
  async #outlastFenceCommands(): Promise<void> {
    const isService = this.#params.cutOffMs !== null;
    if (!isService || !this.#workers.has("server")) return;
    await this.#unlessFailed(this.#workers.said("server", "fenceCommandsEnded"));
  }

  /** Leaves the cluster. Afterwards this mount writes nothing. */
  async #leaveCluster(): Promise<Parting> {
    const { parting } = this.#workers.has("fs")
      ? await this.#unlessFailed(this.#workers.said("fs", "stopped"))
      : { parting: "answered" as const };
    await this.#stopQuorum();
    if (parting !== "answered") {
      // A merge may have been interrupted with writes in flight.
      if (parting === "abandoned") this.#gate.close();
      // List this mount as ended, unless `#leftUnfinished` is set. In that case an earlier leader
      // of its slot still has to be fenced, under this mount's rid.
      if (!this.#leftUnfinished && await this.#lastWritesEnded()) {
        await vouchFor(this.#guarded, [this.#rid], this.#log);
      }
      this.#leftUnfinished = true;
    }
    await this.#params.registration?.end();
    return parting;
  }

  async #stopQuorum(): Promise<void> {
    if (!this.#workers.has("quorum")) {
      this.#leftUnfinished = false;
      return;
    }
    this.#workers.send("quorum", { do: "stop" });
    await this.#unlessFailed(this.#workers.said("quorum", "left"));
    this.#workers.send("server", { do: "retire" });
    await this.#unlessFailed(this.#workers.said("server", "retired"));
  }

  /** Ends the mount after a failure: stops all writes, and detaches it. Its users get errors. */
  async #breakOff(e: unknown): Promise<void> {
    const forced = this.#forced, { registration } = this.#params;
    if (registration !== null) registration.isAbandoned = true;
    this.#failed = true;
    this.#gate.close();
    this.#log(`error: mount ends: ${e instanceof Error ? e.message : e}`);
    this.#attachment.abort();
    await this.#attachment.release({ forced });
    this.#forgetIfFinished();
  }

  /**
   * Removes the host's record of a mount that has left cleanly. A leftover record is harmless, so a
   * failure, as on a read-only disk, is only logged.
   */
  #forgetIfFinished(): void {
    try {
      if (!this.#leftUnfinished) writingTo(stateDir(), () => this.#records.forget(this.#rid));
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      this.#log(`warning: ${e.message}`);
    }
  }

  /**
   * Waits for the writes in flight, and returns false on a timeout. Until they have ended, nobody
   * may treat this mount as stopped.
   */
  async #lastWritesEnded(): Promise<boolean> {
    for (let ms = 0; this.#gate.hasWritesInFlight; ms += LOOK_MS) {
      if (ms >= LAST_WRITES_MS) {
        this.#log("warning: a device still has writes of this mount; the process ends after them");
        return false;
      }
      await pause(LOOK_MS);
    }
    return true;
  }

  async #askedToEnd(signal: Deno.Signal): Promise<void> {
    this.#makesRoom ||= this.#stage === "leaving" && signal === "SIGINT";
    this.#workers.send("fs", { do: "hurry", patience: this.#makesRoom ? AT_ONCE : AT_SHUTDOWN });
    switch (this.#stage) {
      case "joining":
        return this.#givenUp.reject(interrupted());
      case "attached":
        await this.#usable.promise;
        // Do not await the unmount, so that another signal can be handled in the next stage.
        return void this.#attachment.unmount(this.#params.cutOffMs);
      case "leaving":
        return this.#log("asked to end: releases its quorum slot and devices");
    }
  }

  /** Handles each message from a worker, before any caller that is waiting for that message. */
  #hear(name: WorkerName, m: ToMain): void {
    switch (m.is) {
      case "log":
        return this.#log(m.line);
      case "linked":
        this.#pulse.linked(m.term);
        return this.#publication.linked(m.term);
      case "watched":
        this.#pulse.answered(m.server, m.term);
        return this.#publication.watched(m.term, m.summary);
      case "keyRefused":
        return this.#publication.keyRefused(m.refusal);
      case "shortOfThreads":
        return startThread(m.start);
      case "failed":
        return this.#fail(name, new FsError(m.errno, m.message));
      case "damaged":
        this.#isDamaged = true;
        return;
      case "aborted":
        if (this.#failed) return; // We aborted the connection ourselves.
        this.#forced = true;
        return this.#fail(name, new ForcedUnmount());
      case "refused":
        return this.#givenUp.reject(new FsError(m.errno, m.message));
      case "serverFailed":
        // If the volume has other slots, another member can run the server.
        if (this.#stage === "leaving" || !hasOneSlot(this.#guarded, this.#params.options)) return;
        return this.#givenUp.reject(new FsError(m.errno, m.message));
      case "left":
        this.#leftUnfinished = !m.accounted;
        return;
      case "unmounting":
        this.#log(`unmounting: ${m.why}`);
        return this.#givenUp.reject(interrupted());
    }
  }

  #fail(name: WorkerName | "fencing", e: FsError): void {
    // Stop all writes: the state in memory can no longer be trusted, or is no longer protected by a
    // running worker.
    this.#gate.close();
    this.#log(`error: ${name}: ${e.message}`);
    this.#failed = true;
    this.#failure.reject(e);
  }

  #unlessGivenUp<T>(promise: Promise<T>): Promise<T> {
    return this.#unlessFailed(Promise.race([promise, this.#givenUp.promise]));
  }

  #unlessFailed<T>(promise: Promise<T>): Promise<T> {
    return Promise.race([promise, this.#failure.promise]);
  }
}

const interrupted = (): FsError => new FsError(EINTR, "interrupted while mounting");

/** Creates a promise that is only ever rejected. The rejection is harmless if nobody awaits it. */
function alarm(): PromiseWithResolvers<never> {
  const made = Promise.withResolvers<never>();
  made.promise.catch(() => {});
  return made;
}
