/**
 * A running server during one term, from the start of recovery until it stops
 * (cluster §12.3, §13, §15.6, §16–18). It admits clients, and routes their requests to the parts
 * that handle locks, recovery, open maps, farewells, missing mounts and the store.
 *
 * Invariants (cluster §28):
 * - No message of a client is handled before its greeting is complete (16).
 * - A client's mounted-client item is durable before the greeting is answered (§13.3). It is the
 *   last of the client's resources to be deleted (13, 29).
 * - A client is reclaimed only after its farewell, or after it was fenced (12).
 * - Messages from a fenced client are not handled (11).
 */

import { InetAddr, ipv4Text } from "../../format/block.ts";
import { LG_SIZE, SM_SIZE } from "../../format/constants.ts";
import { EINVAL, EIO, ENOENT, ENOLINK } from "../../format/errno.ts";
import { Key } from "../../format/key.ts";
import { viewOf } from "../../format/raw.ts";
import {
  CMD_FILE_LOCK,
  CMD_GET_LOG_MERGE,
  CMD_RESIZE_DEVICES,
  commandName,
} from "../../format/wire.ts";
import type { Ipv4Addr, TimerId } from "../../fs/io/env.ts";
import { DeviceError, errnoOf, FsError } from "../../fs/io/errors.ts";
import type { Gate } from "../../fs/io/gate.ts";
import { Connection } from "../connection.ts";
import { FarewellWorker } from "./farewell.ts";
import { ridText } from "../../format/mount_name.ts";
import { ProtocolError } from "../frame.ts";
import { FileLockServer } from "./file_lock_server.ts";
import { LockServer } from "./lock_server.ts";
import { type Log, reasonOf, withoutRepeats } from "../log.ts";
import { type GreetingRequest, greetingResponse, readGreeting } from "./greeting.ts";
import { type MissingEnv, MissingMounts } from "./missing_mounts.ts";
import { OpenMaps } from "./open_maps.ts";
import { PENDING_GREETING, PENDING_LOCKS, Recovery } from "./recovery.ts";
import { requestRule, ROOTS_BYTES } from "../requests.ts";
import { type ClientEvents, ServerClient } from "./connected_client.ts";
import type { ServerSocket, SocketEvents } from "./greeting_socket.ts";
import { ridOfPulse } from "../health/pulse.ts";
import { ROUND_MS } from "../health/summary.ts";
import { HealthWatch, type WatchEnv } from "./health_watch.ts";

/**
 * How many destroyed connections have their last seq remembered. If such a client repeats its
 * farewell, the answer must continue from that seq (cluster H13).
 */
const MAX_LAST_SEQS = 1024;
/** The greeting response took seq 1. */
const FIRST_SEQ = 2;

export interface TermEnv extends MissingEnv, Pick<WatchEnv, "unfenced" | "evictMs"> {
  readonly gate: Gate;
  readonly term: number;
  /** Whether clients may connect from this address. */
  readonly allows: (addr: number) => boolean;
  /**
   * Called when every mount of earlier terms has reported its locks or has been reclaimed, unless
   * the server is stopping or a fence request has failed.
   */
  readonly onRecovered: () => void;
  readonly votesNeeded: number;
}

export class ServerTerm implements ClientEvents, SocketEvents {
  readonly locks: LockServer;
  readonly fileLocks: FileLockServer;
  readonly recovery: Recovery;
  readonly openMaps: OpenMaps;
  readonly health: HealthWatch;
  readonly #env: TermEnv;
  readonly #farewells: FarewellWorker;
  readonly #missing: MissingMounts;
  readonly #clients = new Map<bigint, ServerClient>();
  readonly #sockets = new Set<ServerSocket>();
  readonly #lastSeqs = new Map<bigint, number>();
  readonly #reclaimed = new WeakSet<ServerClient>();
  #stopping = false;
  #inFlight = 0;
  /**
   * Logs each refusal only once, because a refused client may retry ten times a second for ever.
   */
  readonly #logRefusal: Log;
  #drained: (() => void) | null = null;
  #healthTimer: TimerId | null = null;
  /** Settles the promise of `handOver`. Null unless this leader is leaving. */
  #handedOver: PromiseWithResolvers<void> | null = null;

  constructor(env: TermEnv) {
    this.#env = env;
    this.#logRefusal = withoutRepeats(env.log);
    const { deviceTimers, store } = env;
    this.recovery = new Recovery({
      timers: deviceTimers,
      onFinished: () => this.#guard(() => this.#recoveryFinished()),
      onTimeout: (rids) => this.#guard(() => this.#missing.fenceUnrecovered(rids)),
    });
    this.locks = new LockServer({
      nextSeq: () => store.counterNext(),
      raiseSeq: (n) => store.counterRaise(n),
      recovering: () => this.recovery.locksPending,
    });
    this.fileLocks = new FileLockServer(() => this.recovery.locksPending);
    this.openMaps = new OpenMaps(() => this.recovery.greetingsPending);
    this.health = new HealthWatch({
      ...env,
      waitersOf: (invalidation) => this.locks.waitersOf(invalidation),
      fileLockWaitersFor: (holder) => this.fileLocks.waitersFor(holder),
      evict: (client, why) => {
        env.log(
          `warning: client ${ridText(client.rid)} is evicted: others wait for it, and ${why}`,
        );
        this.#missing.giveUp(client);
      },
    });
    const votesNeeded = () => this.#areAllPaused() ? 0 : env.votesNeeded;
    this.#farewells = new FarewellWorker({
      mounted: () =>
        store.mountedClients().map(({ rid, quorum }) => ({
          rid,
          quorum,
          missing: this.#missing.isMissing(rid),
        })),
      get votesNeeded() {
        return votesNeeded();
      },
      locksPending: (rid) => this.recovery.hasLocksPending(rid),
      reclaim: (rid) => this.#reclaim(rid, false),
      respond: (r) => this.#answerFarewell(r.rid, r.id),
      onPassed: () => {
        if (this.#areAllPaused() && this.#farewells.isIdle) this.#handedOver?.resolve();
      },
      onError: (e) => env.fatal(e),
    });
    this.#missing = new MissingMounts(env, {
      clients: this.#clients,
      farewells: this.#farewells,
      recovery: this.recovery,
      openMaps: this.openMaps,
      health: this.health,
      destroy: (client) => this.#destroy(client),
      reclaim: (rid) => this.#reclaim(rid, true),
      guard: (run) => this.#guard(run),
    });
  }

  /**
   * The number of clients that have a connection, including those that are expected to reconnect.
   */
  get clientCount(): number {
    let n = 0;
    for (const client of this.#clients.values()) if (client.connection !== null) n++;
    return n;
  }

  /**
   * Sends SYNC_LOG_TREES. A client that is expected to reconnect receives it then. Does nothing if
   * the client is unknown or its connection was destroyed.
   */
  sendSync(rid: bigint): void {
    this.#clients.get(rid)?.syncLogTrees();
  }

  /** Starts recovery, and reclaims the mounts that were fenced while the server started. */
  begin(graceMs: number): void {
    this.#missing.begin(graceMs);
    this.#watchHealth();
  }

  #watchHealth(): void {
    if (this.#stopping) return;
    this.#healthTimer = this.#env.reactor.setTimer(ROUND_MS, () => {
      this.#guard(() => this.health.round());
      this.#watchHealth();
    });
  }

  /**
   * Lets this leader leave although the quorum needs it for a majority (cluster §32.8). Resolves
   * when the other mounts are paused and all farewells are answered, or when this term ends.
   */
  handOver(): Promise<void> {
    this.#handedOver ??= Promise.withResolvers();
    for (const client of this.#clients.values()) this.#askToPause(client);
    this.#farewells.kick();
    return this.#handedOver.promise;
  }

  #askToPause(client: ServerClient): void {
    if (client.rid !== this.#env.rid) client.askToPause(() => this.#farewells.kick());
  }

  /**
   * Whether, during a handover, every other mount is paused, is leaving, or does not support PAUSE.
   * No majority needs to remain then.
   */
  #areAllPaused(): boolean {
    return this.#handedOver !== null && this.#env.store.mountedClients().every(({ rid }) => {
      const pause = this.#clients.get(rid)?.pause;
      return rid === this.#env.rid || this.#farewells.waits(rid) || pause === "complete" ||
        pause === "unknown";
    });
  }

  /**
   * Ends every connection, and resolves when all handlers are done (cluster §15.3, steps 1 to 3).
   */
  async stop(): Promise<void> {
    this.#stopping = true;
    const farewells = this.#farewells.stop(), reclaims = this.#missing.stop();
    if (this.#healthTimer !== null) this.#env.reactor.clearTimer(this.#healthTimer);
    await farewells;
    await reclaims;
    for (const socket of [...this.#sockets]) socket.fail("server stops");
    if (this.#inFlight > 0) await new Promise<void>((resolve) => this.#drained = resolve);
    for (const client of this.#clients.values()) this.#destroy(client);
    this.recovery.stop();
    this.#handedOver?.resolve();
  }

  // Sockets and greetings (cluster §12.3, §12.4, §13.3)

  greeted(socket: ServerSocket, id: number, payload: Uint8Array): void {
    this.#sockets.add(socket);
    this.#greet(socket, id, payload).catch((e) => {
      socket.fail("server failed");
      this.#env.fatal(e);
    });
  }

  closed(socket: ServerSocket, why: string): void {
    this.#sockets.delete(socket);
    const { client } = socket;
    if (client === null || client.socket !== socket) return; // never greeted, or replaced
    client.socket = null;
    client.connection?.detach();
    this.#env.log(`client ${ridText(client.rid)} disconnected: ${why}`);
    if (this.#stopping || client.connection === null) return;
    if (client.saidFarewell) this.#destroy(client);
    else this.#missing.awaitReconnect(client);
  }

  async #greet(socket: ServerSocket, id: number, payload: Uint8Array): Promise<void> {
    const { store, fences, allows } = this.#env;
    if (!allows(socket.stream.peer.addr)) {
      return this.#refuse(socket, id, EINVAL, "not in a network of allow_from");
    }
    const pulsing = this.#clients.get(ridOfPulse(payload) ?? 0n);
    if (pulsing !== undefined) {
      this.health.pulsed(pulsing);
      return socket.fail("it was a pulse");
    }
    const g = readGreeting(payload, store);
    if (typeof g === "string") return this.#refuse(socket, id, EINVAL, g);
    if (g.serverTerm === 0) {
      if (this.#missing.mayFenceHostOf(g.rid, socket.stream.peer.addr)) {
        const host = ipv4Text(socket.stream.peer.addr);
        this.#logRefusal(`a new mount at ${host} waits, since that host may have to be fenced`);
        return socket.fail("an earlier mount of its host is missing");
      }
      try {
        const addr = InetAddr.alloc();
        addr.setIpv4(socket.stream.peer.addr, socket.stream.peer.port);
        await store.insertMountedClient(g.rid, addr, g.quorum);
      } catch (e) {
        return this.#refuse(
          socket,
          id,
          errnoForClient(e),
          e instanceof Error ? e.message : String(e),
        );
      }
    } else if (!g.farewell && !store.isMountedClient(g.rid)) {
      return this.#refuse(socket, id, EINVAL, "its mount was reclaimed"); // cluster H10
    }
    if (this.#stopping) return socket.fail("server stops");
    if (fences.stateOf(g.rid) === "fenced") {
      return this.#refuse(socket, id, EINVAL, "its mount was fenced");
    }
    this.#admit(socket, id, g);
  }

  #refuse(socket: ServerSocket, id: number, errno: number, why: string): void {
    this.#logRefusal(`refused a greeting from ${ipv4Text(socket.stream.peer.addr)}: ${why}`);
    socket.answerGreeting(id, errno, null);
    socket.fail(why);
  }

  /** Binds an accepted greeting's rid to its socket, in one step (cluster H2, cluster H9). */
  #admit(socket: ServerSocket, id: number, g: GreetingRequest): void {
    const { term, log } = this.#env;
    const firstContact = g.serverTerm !== term;
    let client = this.#clients.get(g.rid);
    const known = client !== undefined && client.connection !== null;
    if (client !== undefined && known && client.greetingId >= id) {
      return socket.fail("a later attempt of this client was accepted");
    }
    if (!known && !firstContact && !g.farewell) return socket.fail("its connection was given up");
    if (client === undefined) {
      client = new ServerClient(g.rid, this);
      client.unused = g.serverTerm === 0;
      client.pause = g.pauses ? "possible" : "unknown";
      this.#clients.set(g.rid, client);
    }
    this.#rebind(client, socket, id, g);
    if (!known) this.health.add(client, g.knowsHealth);
    this.recovery.clear(g.rid, PENDING_GREETING);
    if (firstContact) {
      if (this.recovery.hasLocksPending(g.rid) && !client.recovering) {
        client.recoverLocks(Key.ZEROS);
      }
      this.fileLocks.addClient(client, g.fileLocks);
      this.openMaps.addClient(client);
      this.openMaps.serveQueued();
    }
    if (this.#handedOver !== null) this.#askToPause(client);
    log(`client ${ridText(g.rid)} connected from ${addrText(socket.stream.peer)}`);
    if (socket.closed) this.#missing.awaitReconnect(client);
    else socket.bind(client);
    this.#farewells.kick();
  }

  /**
   * Moves the connection to a new socket. Sends the greeting response, and then the kept messages.
   */
  #rebind(client: ServerClient, socket: ServerSocket, id: number, g: GreetingRequest): void {
    const { store, term, deviceTimers } = this.#env;
    const replaced = client.socket;
    client.socket = null;
    client.connection?.detach();
    replaced?.fail("replaced by a newer socket");
    if (client.connection === null) client.connection = this.#newConnection(client);
    client.greetingId = id;
    client.peer = socket.stream.peer;
    client.saidFarewell = false;
    if (client.reconnectTimer !== null) deviceTimers.clearTimer(client.reconnectTimer);
    client.reconnectTimer = null;
    if (socket.closed) return;
    socket.answerGreeting(id, 0, greetingResponse(g, store, term));
    client.socket = socket;
    client.connection.attach(socket.stream);
  }

  #newConnection(client: ServerClient): Connection {
    const connection: Connection = new Connection({
      gate: this.#env.gate,
      firstSeq: this.#lastSeqs.get(client.rid) ?? FIRST_SEQ,
      ignoreMismatch: true,
      onRequest: (cmd, id, payload) => this.#serve(client, connection, cmd, id, payload),
    });
    return connection;
  }

  /**
   * Drops the client's connection and all its messages. The client keeps its locks and its place in
   * the open maps until it is reclaimed (cluster §12.3).
   */
  #destroy(client: ServerClient): void {
    const { connection } = client;
    if (client.reconnectTimer !== null) this.#env.deviceTimers.clearTimer(client.reconnectTimer);
    client.reconnectTimer = null;
    client.connection = null;
    this.health.remove(client);
    client.recovering = false;
    if (client.pause === "asked") client.pause = "possible";
    client.dropSocket("connection destroyed");
    this.#farewells.discard(client.rid);
    if (connection !== null) {
      this.#rememberSeq(client.rid, connection.nextSeq);
      connection.discard();
    }
    if (this.#reclaimed.has(client)) this.#clients.delete(client.rid);
  }

  #rememberSeq(rid: bigint, seq: number): void {
    this.#lastSeqs.delete(rid);
    this.#lastSeqs.set(rid, seq);
    if (this.#lastSeqs.size > MAX_LAST_SEQS) {
      const oldest = this.#lastSeqs.keys().next().value;
      if (oldest !== undefined) this.#lastSeqs.delete(oldest);
    }
  }

  // Requests (cluster §15.6, §19.1)

  #serve(
    client: ServerClient,
    connection: Connection,
    cmd: number,
    id: number,
    payload: Uint8Array,
  ): void {
    if (cmd === CMD_FILE_LOCK) return this.fileLocks.request(client, id, payload);
    const rule = requestRule(cmd);
    if (rule === undefined) {
      throw new ProtocolError(`${commandName(cmd)} is no request to a server`);
    }
    if (payload.length !== rule.request) {
      if (rule.malformed === "close") {
        throw new ProtocolError(`${commandName(cmd)} request of ${payload.length} bytes`);
      }
      if (rule.malformed === "einval") connection.respond(cmd, id, EINVAL, null);
      else connection.respond(cmd, id, 0, new Uint8Array(ROOTS_BYTES));
      return;
    }
    if (client.unused && rule.servedBy === "farewells") {
      this.#env.log(
        `client ${ridText(client.rid)} at ${ipv4Text(client.peer.addr)} leaves without mounting, ` +
          "as one does whose devices are a copy of this volume",
      );
    }
    client.unused = false;
    switch (rule.servedBy) {
      case "store":
        if (cmd === CMD_RESIZE_DEVICES) {
          return this.#resize(client, connection, id, payload.slice());
        }
        return this.#store(client, connection, cmd, id, payload);
      case "locks":
        return this.locks.request(client, id, payload);
      case "open maps":
        return this.openMaps.request(client, id, payload);
      case "farewells":
        return this.#farewells.add({ rid: client.rid, id });
    }
  }

  /** Refuses to grow the volume beyond a mount's devices, since that mount could not write there. */
  #resize(client: ServerClient, connection: Connection, id: number, payload: Uint8Array): void {
    // Not NetResizeDevices, whose fields throw for the absurd sizes that the store refuses.
    const wanted = viewOf(payload);
    const bytes = [LG_SIZE, SM_SIZE].map((unit, i) =>
      unit * Number(wanted.getBigUint64(8 * i, true))
    );
    this.health.checkSizes(bytes, (short) => {
      // The client sends its request again to the next server.
      if (!connection.alive || this.#stopping) return;
      if (short === null) return this.#store(client, connection, CMD_RESIZE_DEVICES, id, payload);
      const host = ipv4Text(short.peer.addr);
      this.#env.log(`the volume does not grow: the node at ${host} sees a smaller device`);
      connection.respond(CMD_RESIZE_DEVICES, id, EINVAL, null);
    });
  }

  #store(
    client: ServerClient,
    connection: Connection,
    cmd: number,
    id: number,
    payload: Uint8Array,
  ): void {
    this.#inFlight++;
    this.#env.store.request(cmd, client.rid, payload).then(
      (response) => {
        this.#requestDone();
        if (connection.alive) connection.respond(cmd, id, 0, response);
      },
      (e) => {
        this.#requestDone();
        const why = `${commandName(cmd)} of client ${ridText(client.rid)} failed: ${reasonOf(e)}`;
        const isNoWork = cmd === CMD_GET_LOG_MERGE && errnoOf(e) === ENOENT;
        const isLeftToNext = this.#stopping && errnoOf(e) === ENOLINK;
        if (!isNoWork && !isLeftToNext) this.#env.log(why);
        if (connection.alive) connection.respond(cmd, id, errnoForClient(e), null);
        if (!(e instanceof FsError)) this.#env.fatal(e);
      },
    );
  }

  #requestDone(): void {
    this.#inFlight--;
    if (this.#inFlight === 0) this.#drained?.();
  }

  lockInvalidated(client: ServerClient, payload: Uint8Array): void {
    this.locks.invalidated(client, payload);
  }

  openMapAnswered(client: ServerClient, payload: Uint8Array): void {
    this.openMaps.response(client, payload);
  }

  locksRecovered(client: ServerClient, payload: Uint8Array): void {
    if (!this.recovery.hasLocksPending(client.rid)) return;
    const next = this.locks.recovered(client, payload);
    if (next !== null) return client.recoverLocks(next);
    this.recovery.clear(client.rid, PENDING_LOCKS);
    this.#farewells.kick();
  }

  // Farewell, recovery, reclaim (cluster §16–18)

  #answerFarewell(rid: bigint, id: number): void {
    const client = this.#clients.get(rid);
    if (client === undefined) return;
    client.answerFarewell(id);
    // A disconnected client will notice that its mounted-client item is gone. Stop waiting for it
    // to reconnect, or it would be fenced.
    if (client.socket === null) this.#destroy(client);
  }

  #recoveryFinished(): void {
    this.#env.log("all clients recovered");
    if (!this.#stopping && !this.#env.fences.anyErrored) this.#env.onRecovered();
    this.openMaps.serveQueued();
    this.locks.recoveryFinished();
    this.fileLocks.recoveryFinished();
  }

  /**
   * Reclaims everything that `rid` held, and deletes its mounted-client item last (cluster §18.3).
   */
  async #reclaim(rid: bigint, fenced: boolean): Promise<void> {
    const client = this.#clients.get(rid);
    if (client !== undefined) {
      if (fenced) this.#destroy(client);
      this.locks.removeHolder(client);
      this.fileLocks.removeClient(client);
      this.openMaps.removeClient(client);
    }
    await this.#env.store.reclaim(rid);
    if (client === undefined) return;
    this.#reclaimed.add(client);
    if (client.connection === null) this.#clients.delete(rid);
  }

  /** Runs a timer or callback that has no caller to report to. An exception stops the server. */
  #guard(run: () => void): void {
    try {
      run();
    } catch (e) {
      this.#env.fatal(e);
    }
  }
}

const addrText = (a: Ipv4Addr): string => `${ipv4Text(a.addr)}:${a.port}`;

/**
 * Reports every device error as EIO. The wire format would turn EPERM or EROFS into EINVAL, which
 * would blame the request.
 */
function errnoForClient(e: unknown): number {
  return e instanceof DeviceError ? EIO : errnoOf(e);
}
