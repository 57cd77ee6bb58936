/**
 * A mount's connection to the current server (cluster §12.2, §14). The filesystem sends all its
 * requests through it. The connection reads from the metadata device who the leader is, connects
 * and sends a greeting. It reconnects whenever the socket breaks or the server changes, and sends a
 * farewell when the mount ends.
 *
 * Invariants:
 * - No message but the greeting is sent on a socket until the server has answered the greeting.
 * - The fsid and the format version are checked on the device before connecting (cluster H1).
 * - Handlers and completions are called synchronously when their frame arrives. No call for an old
 *   socket is therefore still due when the next attempt to connect begins (cluster §28, 18).
 * - Responses to a former server's requests are dropped (cluster H8).
 * - When a server outside this process accepts the mount, the metadata device is flushed before the
 *   queued requests are sent. They may refer to blocks that the mount left for a server in its own
 *   process to flush (`ServerLink.ownServer`).
 * - A server whose writes do not show on our device gets no request except the greeting and a
 *   farewell. This happens when our device is a copy of a volume, since the copy still names the
 *   original's server. A commit from the copy would destroy the original.
 * - A mount whose mounted-client item is gone without its farewell has been fenced and reclaimed,
 *   and closes its gate. It checks this while it tries to connect to a leader, and after a device
 *   has failed.
 */

import { FormatError } from "../format/bytes.ts";
import { ipv4Text } from "../format/block.ts";
import { QUORUM_EVENT_ELECT } from "../format/constants.ts";
import { ECONNREFUSED, EINVAL, EMSGSIZE, EOPNOTSUPP, strerror } from "../format/errno.ts";
import {
  CMD_FAREWELL,
  CMD_FILE_LOCK,
  CMD_GREETING,
  CMD_HEALTH,
  CMD_PAUSE,
  CMD_TRIM,
  commandName,
  Greeting,
  GREETING_FLAG_FAREWELL,
  GREETING_FLAG_FILE_LOCKS,
  GREETING_FLAG_HEALTH,
  GREETING_FLAG_PAUSE,
  GREETING_FLAG_QUORUM,
  GREETING_FLAG_TRIM,
} from "../format/wire.ts";
import type { Counters } from "../fs/io/counters.ts";
import type { Device } from "../fs/io/device.ts";
import type { Ipv4Addr, Random, Reactor, Stream, TimerId } from "../fs/io/env.ts";
import { assert, DeviceError, errnoOf, FsError } from "../fs/io/errors.ts";
import type { Gate } from "../fs/io/gate.ts";
import type { FileLockLink, FileLockParty, Pausing, ServerLink } from "../fs/io/link.ts";
import { type Completion, Connection } from "./connection.ts";
import { encodeFrame, type FrameHeader, FrameReader, ProtocolError } from "./frame.ts";
import { copyError } from "./quorum/introduction.ts";
import { type Leader, LeaderFinder } from "./quorum/leader.ts";
import { type Log, reasonOf } from "./log.ts";
import { MountedClientsReader } from "./store/mounted_clients.ts";
import { type OwnSlot, SmallBlocks } from "./quorum/blocks.ts";
import { requestRule } from "./requests.ts";
import { type DeviceQueue, DirectQueue } from "../fs/io/device_queue.ts";
import { decodeSummary, type HealthSummary } from "./health/summary.ts";

export const CONNECT_TIMEOUT_MS = 1_000;
export const RETRY_DELAY_MS = 100;
/** How often the client checks the device for a newer leader while its server sends nothing. */
const WATCH_MS = 500;
/**
 * While its farewell is unanswered, the client checks this often whether the server has deleted its
 * mounted-client item (cluster H13).
 */
const FAREWELL_POLL_MS = 1_000;
/**
 * While the client tries to connect to a leader, it checks this often whether it has been
 * reclaimed.
 */
const RECLAIM_POLL_MS = 1_000;

export interface ClientEnv {
  readonly reactor: Reactor;
  /** Metadata device. */
  readonly device: Device;
  /** The queue of `device`. Without a queue, looking up the leader blocks the thread. */
  readonly queue?: DeviceQueue | undefined;
  readonly random: Random;
  readonly fsid: bigint;
  readonly fmtVers: number;
  readonly rid: bigint;
  /** This mount's quorum slot, or a negative number if the mount is not a quorum member. */
  readonly slot: number;
  /** The slot that this host has claimed, with its address. The super block may not list it yet. */
  readonly ownSlot?: OwnSlot | null;
  /** Mount option `tcp_keepalive_timeout_ms`. */
  readonly keepaliveMs: number;
  readonly gate: Gate;
  readonly log: Log;
  readonly counters?: Counters;
  /** Answers a HEALTH request from `server`. Without this callback, the server sends no HEALTH. */
  readonly onHealth?: (summary: HealthSummary, server: Ipv4Addr) => Uint8Array;
  /**
   * Called when the TCP connection to the leader in `slot` is refused, which means that nothing
   * listens at its address.
   */
  readonly onRefused?: (slot: number) => void;
  /**
   * Called when a server rejects this mount for good. The caller must still call `farewell`, which
   * then only closes the connection.
   */
  readonly onRejected?: (why: FsError) => void;
  /** Returns why the client must not connect to this leader, or null if it may. */
  readonly whyAvoid?: ((leader: Leader) => string | null) | undefined;
  /** Called when the client has closed the gate, because a server has reclaimed this mount. */
  readonly onFenced?: () => void;
}

/**
 * Serves a request from the server. It must not block, and must call `respond` once, either at once
 * or later.
 */
export type Handler = (payload: Uint8Array, respond: (payload: Uint8Array) => void) => void;

/**
 * The state is `idle` between attempts to connect, `retreating` while the client leaves a server
 * that uses another copy of the volume, and `closed` once the client is shut down for good.
 */
export type ClientState = "idle" | "connecting" | "greeting" | "active" | "retreating" | "closed";

export class ClientConnection implements ServerLink {
  readonly #env: ClientEnv;
  readonly #blocks: SmallBlocks;
  readonly #finder: LeaderFinder;
  readonly #mounted: MountedClientsReader;
  readonly #connection: Connection;
  readonly #handlers = new Map<number, Handler>();
  #lockParty: FileLockParty | null = null;
  #pausing: Pausing | null = null;
  #state: ClientState = "idle";
  /** Term of the last server that accepted a greeting; 0: none yet. */
  #serverTerm = 0;
  #ownServer = false;
  /** Whether the last server that accepted a greeting supports TRIM. */
  #serverTrims = false;
  #delay = RETRY_DELAY_MS;
  #stream: Stream | null = null;
  #reader: FrameReader | null = null;
  #timer: TimerId | null = null;
  #watchTimer: TimerId | null = null;
  #framesReceived = 0;
  /**
   * Whether a server may know this mount. It is set when a greeting is sent, even if no answer
   * arrives, and cleared when a server rejects the mount.
   */
  #known = false;
  #farewell: { resolve: () => void } | null = null;
  #farewellTimer: TimerId | null = null;
  #reclaimPolledAt = -Infinity;
  /**
   * The lines that were logged since a server last accepted us. Each is logged only once, because
   * the client tries to connect ten times a second.
   */
  readonly #said = new Set<string>();

  constructor(env: ClientEnv) {
    this.#env = env;
    this.#blocks = new SmallBlocks(env.device, env.fsid);
    this.#finder = new LeaderFinder(env.queue ?? new DirectQueue(env.device), env.fsid);
    this.#mounted = new MountedClientsReader(env.device, env.fsid, env.random);
    this.#connection = new Connection({
      gate: env.gate,
      firstSeq: 1,
      ignoreMismatch: false,
      onRequest: (cmd, id, payload) => this.#serve(cmd, id, payload),
    });
    env.gate.fenceChecks.push(() => this.#endIfReclaimed());
  }

  readonly fileLocks: FileLockLink = {
    join: (party) => {
      assert(!this.#known, "file locks joined after the greeting");
      this.#lockParty = party;
      this.setHandler(CMD_FILE_LOCK, party.serve);
    },
    send: (payload, answered) => {
      // If the mount is ending, drop the message. The calls that wait for an answer end with the
      // mount.
      if (this.#state === "closed" || !this.#env.gate.open) return;
      this.submit(CMD_FILE_LOCK, payload, (errno, response) => {
        if (errno === 0) answered(response);
        else if (this.#state !== "closed") throw new ProtocolError("FILE_LOCK failed");
      });
    },
  };

  get state(): ClientState {
    return this.#state;
  }
  /**
   * Whether the current or most recent server runs in this process. That is so if the leader has
   * this mount's quorum slot, because only one mount uses a slot.
   */
  get ownServer(): boolean {
    return this.#ownServer;
  }
  get serverTerm(): number {
    return this.#serverTerm;
  }

  /** Counts the frames from the server, except HEALTH. It grows while the server makes progress. */
  get framesReceived(): number {
    return this.#framesReceived;
  }

  /**
   * Whether an unanswered request may be waiting for another host. It is false while the server in
   * this process has one of our requests to its store, because the mount is then waiting for the
   * device.
   */
  get waitsForOtherHosts(): boolean {
    const pending = this.#connection.pendingCommands();
    const isAtWorkHere = this.#state === "active" && this.#ownServer &&
      pending.some((cmd) => requestRule(cmd)?.servedBy === "store");
    return pending.length > 0 && !isAtWorkHere;
  }

  /**
   * Starts looking for a server. The search has no time limit. It ends early if the connection or
   * the gate is closed, or if a server rejects this mount before any server has accepted it.
   */
  start(): void {
    assert(this.#state === "idle" && this.#timer === null, "client started twice");
    this.#attemptAfter(0);
  }

  request(cmd: number, payload: Uint8Array): Promise<Uint8Array> {
    return new Promise((resolve, reject) => {
      this.submit(cmd, payload, (errno, response) => {
        const size = requestRule(cmd)?.response;
        if (errno === EOPNOTSUPP) {
          reject(new FsError(errno, "the leader is of the reference or of an older version"));
        } else if (errno !== 0) {
          reject(new FsError(errno, `${commandName(cmd)} request failed`));
        } else if (size !== undefined && response.length !== size) {
          reject(new FsError(EMSGSIZE, `${commandName(cmd)} response of ${response.length} bytes`));
        } else resolve(response.slice());
      });
    });
  }

  /**
   * Sends a request, and calls `complete` synchronously when the response arrives. Throws ENOLINK
   * after `close`.
   */
  submit(cmd: number, payload: Uint8Array, complete: Completion): void {
    this.#env.gate.check();
    if (cmd === CMD_TRIM && !this.#serverTrims) return complete(EOPNOTSUPP, new Uint8Array(0));
    this.#env.counters?.add("net_send_messages");
    this.#connection.request(cmd, payload, complete);
  }

  setHandler(cmd: number, fn: Handler): void {
    this.#handlers.set(cmd, fn);
  }

  /**
   * Makes this mount obey PAUSE, with which a departing leader asks it to commit and to stop making
   * changes. Each pause begins once `mayPause` has resolved. Must be called before the first
   * greeting.
   */
  obeyPauses(pausing: Pausing, mayPause = () => Promise.resolve()): void {
    assert(!this.#known, "pauses are obeyed after the greeting");
    this.#pausing = pausing;
    this.setHandler(CMD_PAUSE, async (_payload, respond) => {
      const term = this.#serverTerm;
      await mayPause();
      if (term !== this.#serverTerm || this.#state === "closed") return;
      try {
        await pausing.pause();
        respond(new Uint8Array(0));
      } catch (e) {
        if (!(e instanceof FsError)) throw e; // The mount is ending.
      }
    });
  }

  /**
   * Leaves the cluster (cluster §17.1), and then closes the connection. Waits without a time limit
   * until the server has reclaimed everything that this mount held, or until the mount is rejected
   * or `close` is called. Does not wait if no server ever knew this mount.
   */
  async farewell(): Promise<void> {
    assert(this.#farewell === null, "farewell said twice");
    if (this.#state !== "closed" && this.#known) {
      await new Promise<void>((resolve) => {
        this.#farewell = { resolve };
        this.submit(CMD_FAREWELL, new Uint8Array(0), (_errno, payload) => {
          if (payload.length !== 0) throw new ProtocolError("FAREWELL response with a payload");
          resolve();
        });
        this.#pollFarewell();
      });
    }
    this.close();
  }

  /**
   * Closes the connection at a forced unmount or after a farewell. Pending requests fail with
   * ENOLINK.
   */
  close(): void {
    if (this.#state === "closed") return;
    this.#state = "closed";
    const { reactor } = this.#env;
    if (this.#timer !== null) reactor.clearTimer(this.#timer);
    if (this.#farewellTimer !== null) reactor.clearTimer(this.#farewellTimer);
    this.#hangUp();
    this.#connection.abort();
    this.#farewell?.resolve();
  }

  // Attempts (cluster §14.2)

  #attemptAfter(ms: number): void {
    this.#timer = this.#env.reactor.setTimer(ms, () => {
      this.#timer = null;
      void this.#attempt();
    });
  }

  async #attempt(): Promise<void> {
    const { reactor, gate, keepaliveMs } = this.#env;
    if (!gate.open) return this.close();
    if (this.#farewell !== null && this.#ownItemGone()) return this.#farewell.resolve();
    this.#delay = RETRY_DELAY_MS;
    const leader = await this.#lookup();
    if (this.#state === "closed") return;
    if (leader === null) return this.#attemptAfter(this.#delay);
    this.#pollReclaim();
    if (!gate.open) return this.close();
    const whyAvoid = this.#env.whyAvoid?.(leader) ?? null;
    if (whyAvoid !== null) {
      this.#sayOnce(whyAvoid);
      return this.#attemptAfter(this.#delay);
    }
    this.#state = "connecting";
    reactor.connectTcp(leader.addr, CONNECT_TIMEOUT_MS, { keepaliveMs }).then(
      (stream) => this.#connected(stream, leader),
      (e) => {
        if (this.#state === "closed") return;
        this.#sayOnce(`cannot connect to the server at ${addrText(leader)}: ${reasonOf(e)}`);
        if (errnoOf(e) === ECONNREFUSED) this.#env.onRefused?.(leader.slot);
        this.#state = "idle";
        this.#attemptAfter(this.#delay);
      },
    );
  }

  async #lookup(): Promise<Leader | null> {
    try {
      const leader = await this.#finder.find(this.#env.fmtVers, this.#env.ownSlot);
      if (leader === null) this.#sayOnce("no server yet");
      return leader;
    } catch (e) {
      if (!(e instanceof FsError || e instanceof FormatError)) throw e;
      this.#sayOnce(`cannot look for the server: ${e.message}`);
      return null;
    }
  }

  #pollReclaim(): void {
    const now = this.#env.reactor.now();
    if (now - this.#reclaimPolledAt < RECLAIM_POLL_MS) return;
    this.#reclaimPolledAt = now;
    try {
      this.#endIfReclaimed();
    } catch (e) {
      if (!(e instanceof DeviceError)) throw e;
      this.#sayOnce(`cannot read the mounted clients: ${e.message}`);
    }
  }

  /**
   * Closes the gate if a server has reclaimed this mount. Throws DeviceError if a read fails.
   * Damage to the tree of mounted clients is left for the server to report.
   */
  #endIfReclaimed(): void {
    if (this.#serverTerm === 0 || this.#farewell !== null) return;
    if (!this.#ownItemGone({ throwsDeviceErrors: true })) return;
    this.#env.gate.close();
    this.#env.onFenced?.();
  }

  #sayOnce(line: string): void {
    if (this.#said.has(line)) return;
    this.#said.add(line);
    this.#env.log(line);
  }

  #connected(stream: Stream, leader: Leader): void {
    if (this.#state === "closed") return stream.close();
    this.#state = "greeting";
    this.#stream = stream;
    const reader = new FrameReader("client", (h, payload) => this.#frame(leader, h, payload));
    this.#reader = reader;
    stream.onData = (bytes) => this.#guard(stream, () => reader.feed(bytes));
    stream.onClose = (why) => this.#lost(stream, why);
    const { fsid, fmtVers, rid, slot } = this.#env;
    const greeting = Greeting.alloc();
    greeting.fsid = fsid;
    greeting.fmtVers = fmtVers;
    greeting.serverTerm = this.#serverTerm;
    greeting.rid = rid;
    greeting.flags = GREETING_FLAG_TRIM | (slot >= 0 ? GREETING_FLAG_QUORUM : 0) |
      (this.#lockParty !== null ? GREETING_FLAG_FILE_LOCKS : 0) |
      (this.#env.onHealth !== undefined ? GREETING_FLAG_HEALTH : 0) |
      (this.#pausing !== null ? GREETING_FLAG_PAUSE : 0) |
      (this.#farewell !== null ? GREETING_FLAG_FAREWELL : 0);
    this.#known = true;
    const { seq, id } = this.#connection.takeGreetingNumbers();
    stream.send(encodeFrame(seq, id, CMD_GREETING, false, 0, greeting.bytes));
    this.#sayOnce(`connected to the server at ${addrText(leader)}`);
    if (leader.slot !== slot) this.#watch(stream, leader);
  }

  /**
   * Checks the device for a newer leader whenever the server has been silent, and switches to a
   * newer leader at once. TCP is slow to report a dead host, and meanwhile all other mounts would
   * wait for this mount to report its locks to the new server.
   */
  #watch(stream: Stream, leader: Leader): void {
    const heard = this.#framesReceived;
    this.#watchTimer = this.#env.reactor.setTimer(WATCH_MS, async () => {
      this.#watchTimer = null;
      if (this.#stream !== stream || !this.#env.gate.open) return;
      const newer = this.#framesReceived > heard ? null : await this.#lookup();
      if (this.#stream !== stream) return;
      if (newer === null || newer.term <= leader.term) return this.#watch(stream, leader);
      this.#delay = 0;
      this.#lost(stream, `there is a new one at ${addrText(newer)}`);
    });
  }

  /** Handles the loss of the socket: keeps the unanswered requests and schedules a new attempt. */
  #lost(stream: Stream, why: string): void {
    if (this.#stream !== stream) return;
    this.#hangUp();
    if (this.#state === "closed") return;
    this.#state = "idle";
    this.#sayOnce(`lost the server: ${why}`);
    this.#attemptAfter(this.#delay);
  }

  #hangUp(): void {
    if (this.#watchTimer !== null) this.#env.reactor.clearTimer(this.#watchTimer);
    this.#watchTimer = null;
    this.#reader?.stop();
    this.#reader = null;
    this.#stream?.close();
    this.#stream = null;
    this.#connection.detach();
  }

  // Frames

  #frame(leader: Leader, h: FrameHeader, payload: Uint8Array): void {
    // HEALTH is not counted, because a server sends it even when our requests make no progress.
    if (h.cmd !== CMD_HEALTH) {
      this.#framesReceived++;
      this.#env.counters?.add("net_recv_messages");
    }
    if (h.cmd === CMD_GREETING) return this.#greeted(leader, h, payload);
    if (this.#state === "active") return this.#connection.receive(h, payload);
    if (this.#state !== "retreating") throw new ProtocolError("message before the greeting");
    if (h.cmd === CMD_FAREWELL) {
      this.#reject(copyError(this.#env.device, `the server at ${addrText(leader)}`));
    }
  }

  /** Handles the server's response to our greeting (cluster §13.2). */
  #greeted(leader: Leader, h: FrameHeader, payload: Uint8Array): void {
    if (h.errno === EINVAL && this.#serverTerm === 0) {
      const why = `the server at ${addrText(leader)} refuses this mount: its cluster key, ` +
        "user, address, volume or format version does not fit; the server's log says which";
      return this.#reject(new FsError(EINVAL, why));
    }
    if (h.errno !== 0) {
      throw new ProtocolError(`it refuses us: ${strerror(h.errno)} (${h.errno})`);
    }
    if (payload.length !== Greeting.SIZE) throw new ProtocolError("greeting of a wrong size");
    const g = Greeting.at(payload);
    const { fsid, fmtVers } = this.#env;
    if (g.fsid !== fsid || g.fmtVers !== fmtVers) {
      throw new ProtocolError("the server serves another filesystem or format version");
    }
    // Check that the server writes to our device. It made our mounted-client item durable before it
    // answered (cluster §13.3), and recorded its election in its quorum block before it started. If
    // our device lacks either, the server uses another copy of the volume.
    if (this.#serverTerm === 0 && !this.#mounted.has(this.#env.rid)) return this.#retreat();
    if (g.serverTerm !== this.#serverTerm) {
      if (this.#blocks.readSlot(leader.slot).events[QUORUM_EVENT_ELECT].term < g.serverTerm) {
        throw new ProtocolError("it serves a copy of this volume");
      }
      this.#connection.peerRestarted();
      this.#env.log(`accepted by the server of term ${g.serverTerm}`);
      this.#serverTrims = (g.flags & GREETING_FLAG_TRIM) !== 0;
      const unknown = this.#serverTrims ? [] : this.#connection.withdraw(CMD_TRIM);
      for (const complete of unknown) complete(EOPNOTSUPP, new Uint8Array(0));
      this.#connection.withdraw(CMD_FILE_LOCK);
      this.#lockParty?.newServer((g.flags & GREETING_FLAG_FILE_LOCKS) !== 0);
      this.#pausing?.resume();
    }
    this.#serverTerm = g.serverTerm;
    this.#ownServer = leader.slot === this.#env.slot;
    // Requests that were queued for the server in this process may refer to blocks that are not
    // flushed, because that server would have flushed them. Another server cannot flush our writes.
    if (!this.#ownServer) this.#env.device.flush();
    this.#delay = 0;
    this.#said.clear();
    this.#state = "active";
    this.#connection.attach(this.#stream!);
  }

  /**
   * Leaves a server that uses another copy of the volume, by sending only a farewell. If the client
   * just disconnected, that server would fence this host.
   */
  #retreat(): void {
    this.#state = "retreating";
    const { seq, id } = this.#connection.takeGreetingNumbers();
    this.#stream!.send(encodeFrame(seq, id, CMD_FAREWELL, false, 0, null));
  }

  #reject(why: FsError): void {
    this.#known = false;
    this.#state = "idle";
    this.#hangUp();
    this.#farewell?.resolve();
    this.#env.onRejected?.(why);
  }

  #serve(cmd: number, id: number, payload: Uint8Array): void {
    if (cmd === CMD_HEALTH && this.#env.onHealth !== undefined) {
      const answer = this.#env.onHealth(decodeSummary(payload), this.#stream!.peer);
      return this.#connection.respond(cmd, id, 0, answer);
    }
    const handler = this.#handlers.get(cmd);
    if (handler === undefined) throw new ProtocolError(`no handler for ${commandName(cmd)}`);
    const term = this.#serverTerm;
    handler(payload, (response) => {
      // Drop the response if the request came from a former server (cluster H8).
      if (this.#serverTerm !== term || this.#state === "closed") return;
      this.#env.counters?.add("net_send_messages");
      this.#connection.respond(cmd, id, 0, response);
    });
  }

  /**
   * Calls `run`, and closes the socket on a protocol error (cluster §11.3) or an FsError. Bugs are
   * rethrown.
   */
  #guard(stream: Stream, run: () => void): void {
    try {
      run();
    } catch (e) {
      if (!(e instanceof ProtocolError || e instanceof FormatError || e instanceof FsError)) {
        throw e;
      }
      this.#lost(stream, e.message);
    }
  }

  // Farewell

  /**
   * Whether this mount's mounted-client item has been deleted. False if the tree cannot be read.
   */
  #ownItemGone({ throwsDeviceErrors = false } = {}): boolean {
    try {
      return !this.#mounted.has(this.#env.rid);
    } catch (e) {
      if (!(e instanceof FsError || e instanceof FormatError)) throw e;
      if (throwsDeviceErrors && e instanceof DeviceError) throw e;
      this.#sayOnce(`cannot read the mounted clients: ${e.message}`);
      return false;
    }
  }

  #pollFarewell(): void {
    this.#farewellTimer = this.#env.reactor.setTimer(FAREWELL_POLL_MS, () => {
      this.#farewellTimer = null;
      if (this.#state === "closed") return;
      if (!this.#env.gate.open) return this.close();
      // During a greeting, the item may be missing only because the server has yet to create it.
      const answered = this.#state !== "greeting" && this.#state !== "retreating";
      if (answered && this.#ownItemGone()) return this.#farewell?.resolve();
      this.#pollFarewell();
    });
  }
}

const addrText = (l: Leader): string => `${ipv4Text(l.addr.addr)}:${l.addr.port}`;
