/**
 * The connection of a mount to whoever leads (cluster §12.2, §14): finds the leader on the device,
 * connects, greets, keeps the association over reconnects and changes of server, for as long as
 * the mount lives; says farewell at its end.
 *
 * Invariants: nothing is sent on a socket before its greeting was answered; fsid and format version
 * are checked on the device before connecting (cluster H1); every handler and completion of the old
 * socket has returned before the next attempt begins, since all of them run synchronously (§28,
 * 18); responses to requests of a former server are dropped (cluster H8). Nothing is sent to a
 * server outside of this process before the metadata device was flushed, see
 * `ServerLink.ownServer`. No request goes to a server whose writes are not seen on our device: a
 * copy of a volume names the server of the original, which a commit from here would destroy.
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
  CMD_NAMES,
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
import { assert, errnoOf, FsError } from "../fs/io/errors.ts";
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
/** How often a server that says nothing is compared with the leader on the device. */
const WATCH_MS = 500;
/**
 * While a farewell is unanswered, how often the own mounted-client item is looked for (cluster
 * H13).
 */
const FAREWELL_POLL_MS = 1_000;

export interface ClientEnv {
  readonly reactor: Reactor;
  /** Metadata device. */
  readonly device: Device;
  /** Its queue; without it, looking for the server stops the thread. */
  readonly queue?: DeviceQueue | undefined;
  readonly random: Random;
  readonly fsid: bigint;
  readonly fmtVers: number;
  readonly rid: bigint;
  /** This mount's quorum slot; negative: none. */
  readonly slot: number;
  /** Its address where it was claimed. */
  readonly ownSlot?: OwnSlot | null;
  /** Mount option `tcp_keepalive_timeout_ms`. */
  readonly keepaliveMs: number;
  readonly gate: Gate;
  readonly log: Log;
  readonly counters?: Counters;
  /** Answers HEALTH of the server at that address. Without it, this mount is not asked. */
  readonly onHealth?: (summary: HealthSummary, server: Ipv4Addr) => Uint8Array;
  /** Nobody listens where the leader in this slot should. */
  readonly onRefused?: (slot: number) => void;
  /** This mount will never be a client, and no server knows it; `farewell` is still to follow. */
  readonly onRejected?: (why: FsError) => void;
}

/** Serves a request of the server; see ServerLink.setHandler. */
export type Handler = (payload: Uint8Array, respond: (payload: Uint8Array) => void) => void;

/** `idle` between attempts, `retreating` from the server of other devices, `closed` for good. */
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
  /** That server knows TRIM. */
  #serverTrims = false;
  #delay = RETRY_DELAY_MS;
  #stream: Stream | null = null;
  #reader: FrameReader | null = null;
  #timer: TimerId | null = null;
  #watchTimer: TimerId | null = null;
  #framesReceived = 0;
  /** A greeting was sent: a server may know this mount, whether or not we heard its answer. */
  #known = false;
  #farewell: { resolve: () => void } | null = null;
  #farewellTimer: TimerId | null = null;
  /** Said since a server last accepted us: an attempt is made ten times a second. */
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
  }

  readonly fileLocks: FileLockLink = {
    join: (party) => {
      assert(!this.#known, "file locks joined after the greeting");
      this.#lockParty = party;
      this.setHandler(CMD_FILE_LOCK, party.serve);
    },
    send: (payload, answered) => {
      // The mount is ending, and with it whoever waits.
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
  /** See ServerLink. Whoever leads in this mount's slot is this process: there is one per slot. */
  get ownServer(): boolean {
    return this.#ownServer;
  }
  get serverTerm(): number {
    return this.#serverTerm;
  }

  /** Grows as long as a server answers. */
  get framesReceived(): number {
    return this.#framesReceived;
  }

  /** Whether requests are unanswered, and not because our own server is busy with the device. */
  get waitsForOtherHosts(): boolean {
    const pending = this.#connection.pendingCommands();
    const isAtWorkHere = this.#state === "active" && this.#ownServer &&
      pending.some((cmd) => requestRule(cmd)?.servedBy === "store");
    return pending.length > 0 && !isAtWorkHere;
  }

  /** Begins to look for a server, and gives up only when one rejects a new mount. */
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

  /** See ServerLink. Throws ENOLINK when the link was shut down. */
  submit(cmd: number, payload: Uint8Array, complete: Completion): void {
    this.#env.gate.check();
    if (cmd === CMD_TRIM && !this.#serverTrims) return complete(EOPNOTSUPP, new Uint8Array(0));
    this.#env.counters?.add("net_send_messages");
    this.#connection.request(cmd, payload, complete);
  }

  setHandler(cmd: number, fn: Handler): void {
    this.#handlers.set(cmd, fn);
  }

  /** Before the first greeting: this mount obeys PAUSE, once `mayPause` has resolved. */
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
   * Leaves the cluster (cluster §17.1): resolves when the server has given back everything this
   * mount held, however long that takes; at once if no server ever knew this mount. Then it is
   * closed.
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

  /** Forced unmount, or the end after a farewell: fails what is pending with ENOLINK. */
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
   * TCP takes its time to tell that a host is gone, and all others wait for our locks meanwhile. So
   * when the server is silent the device is asked who leads, and a newer leader is gone to at once.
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

  /** The socket is gone: keeps what is unanswered and tries again. */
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
    // HEALTH also comes from a server that makes no progress with our requests.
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

  /** cluster §13.2. */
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
    // Our item was durable before the server answered (cluster §13.3), its ELECT before it started.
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
    // What was submitted to the own server may tell of blocks that were left to it to flush.
    if (!this.#ownServer) this.#env.device.flush();
    this.#delay = 0;
    this.#said.clear();
    this.#state = "active";
    this.#connection.attach(this.#stream!);
  }

  /** Says farewell and nothing else: a server has the host of a client fenced that just vanishes. */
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
    if (handler === undefined) throw new ProtocolError(`no handler for ${CMD_NAMES[cmd] ?? cmd}`);
    const term = this.#serverTerm;
    handler(payload, (response) => {
      // What a former server asked is not the present one's business (cluster H8).
      if (this.#serverTerm !== term || this.#state === "closed") return;
      this.#env.counters?.add("net_send_messages");
      this.#connection.respond(cmd, id, 0, response);
    });
  }

  /** Protocol errors close the socket (cluster §11.3); anything else is a defect and surfaces. */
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

  /** Certain only if the tree could be read; anything else means "try on". */
  #ownItemGone(): boolean {
    try {
      return !this.#mounted.has(this.#env.rid);
    } catch (e) {
      if (!(e instanceof FsError || e instanceof FormatError)) throw e;
      this.#sayOnce(`cannot read the mounted clients: ${e.message}`);
      return false;
    }
  }

  #pollFarewell(): void {
    this.#farewellTimer = this.#env.reactor.setTimer(FAREWELL_POLL_MS, () => {
      this.#farewellTimer = null;
      if (this.#state === "closed") return;
      if (!this.#env.gate.open) return this.close();
      // While a greeting is being answered, our item may be about to be made.
      const answered = this.#state !== "greeting" && this.#state !== "retreating";
      if (answered && this.#ownItemGone()) return this.#farewell?.resolve();
      this.#pollFarewell();
    });
  }
}

const addrText = (l: Leader): string => `${ipv4Text(l.addr.addr)}:${l.addr.port}`;
