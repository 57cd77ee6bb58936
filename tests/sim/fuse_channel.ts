/**
 * /dev/fuse of a simulated host: requests are bytes, the real handlers answer them, in virtual
 * time. Requests reach the mount in the order in which they were made, some time later.
 */

import { setU64 } from "../../format/bytes.ts";
import { FsError } from "../../fs/io/errors.ts";
import { FORGET, IN_HEADER, MAX_IO } from "../../fs/fuse/abi.ts";
import type { HandlerTable } from "../../fs/fuse/handler.ts";
import { bufferOf, FuseRequest, OUT_BYTES } from "../../fs/fuse/request.ts";
import { NO_ANSWER } from "../../fs/fuse/session.ts";
import { Cancel } from "../../fs/engine/op.ts";
import type { SimReactor } from "../helpers/sim_reactor.ts";

/** What the kernel gets: an errno, or the answer's fields and data. */
export interface Answer {
  readonly errno: number;
  readonly view: DataView;
  readonly data: Uint8Array;
}

/** The connection ended: the host crashed. */
export class Aborted extends Error {}

interface Queued {
  readonly opcode: number;
  readonly ino: number;
  readonly args: Uint8Array;
  readonly thread?: number;
  readonly answered: (answer: Answer) => void;
}

const MAX_ARGS = 128 + 2 * 4096;

export class FuseChannel {
  /** Set once the mount is there. */
  handlers: HandlerTable = [];
  onInterrupt: (req: FuseRequest) => void = () => {};
  aborted = false;
  /** Requests that wait for their answers, by unique number. */
  readonly parked = new Map<number, FuseRequest>();
  readonly #queue: Queued[] = [];
  readonly #idle: FuseRequest[] = [];
  readonly #pending = new Set<(e: Aborted) => void>();
  #unique = 0;
  #arrival = 0;

  constructor(private readonly host: SimReactor) {}

  /** Requests without an answer so far. */
  get pending(): number {
    return this.#pending.size;
  }

  /**
   * Makes a request; `now` runs in the moment of the answer, before anything else does, as what the
   * kernel does in the mount's write(2).
   */
  call<T>(
    opcode: number,
    ino: number,
    args: Uint8Array,
    now: (a: Answer) => T,
    thread = 0,
  ): Promise<T> {
    return new Promise((resolve, reject) => {
      if (this.aborted) return reject(new Aborted());
      this.#pending.add(reject);
      this.#send({
        opcode,
        ino,
        args,
        thread,
        answered: (answer) => {
          this.#pending.delete(reject);
          try {
            resolve(now(answer));
          } catch (e) {
            reject(e);
          }
        },
      });
    });
  }

  forget(ino: number, count: number): void {
    const args = new Uint8Array(8);
    setU64(new DataView(args.buffer), 0, count);
    this.#send({ opcode: FORGET, ino, args, answered: () => {} });
  }

  /** A thread gets a signal. */
  interrupt(thread: number): void {
    for (const req of this.parked.values()) if (req.pid === thread) this.onInterrupt(req);
  }

  /** The mount handles all that was sent. */
  receive(): void {
    while (this.#queue.length > 0) this.#handle(this.#queue.shift()!);
  }

  /** Nobody answers any more. */
  abort(): void {
    this.aborted = true;
    for (const reject of this.#pending) reject(new Aborted());
    this.#pending.clear();
  }

  #send(request: Queued): void {
    const { world } = this.host;
    this.#queue.push(request);
    this.#arrival = Math.max(this.#arrival, world.now + world.random.below(100) / 1000);
    world.schedule(this.host, this.#arrival - world.now, () => {
      const first = this.#queue.shift();
      if (first !== undefined) this.#handle(first);
    });
  }

  #handle({ opcode, ino, args, thread = 0, answered }: Queued): void {
    const req = this.#idle.pop() ??
      new FuseRequest(
        bufferOf(new Uint8Array(IN_HEADER + MAX_ARGS)),
        bufferOf(new Uint8Array(OUT_BYTES + 4096)),
      );
    const { view, bytes } = req.in;
    view.setUint32(0, IN_HEADER + args.length, true);
    view.setUint32(4, opcode, true);
    setU64(view, 8, ++this.#unique);
    setU64(view, 16, ino);
    bytes.fill(0, 24, IN_HEADER);
    view.setUint32(32, thread, true);
    bytes.set(args, IN_HEADER);
    req.decode(IN_HEADER + args.length);
    const done = (length: number): void => {
      if (!this.aborted && length !== NO_ANSWER) answered(answerOf(req, length));
      this.parked.delete(req.unique);
      req.parts.clear();
      req.cancel = new Cancel();
      this.#idle.push(req);
    };
    const failed = (e: unknown): void => {
      if (!(e instanceof FsError)) {
        if (!this.aborted) this.host.world.failure ??= e;
        return;
      }
      done(-e.errno);
    };
    try {
      const answer = this.handlers[opcode]!(req);
      if (!(answer instanceof Promise)) return done(answer);
      this.parked.set(req.unique, req);
      answer.then(done, failed);
    } catch (e) {
      failed(e);
    }
  }

  /** Memory for the data of an answer. */
  static readonly takeData = (_req: FuseRequest, bytes: number): Uint8Array =>
    new Uint8Array(Math.min(bytes, MAX_IO));
}

function answerOf(req: FuseRequest, length: number): Answer {
  const data = new Uint8Array(req.parts.length);
  req.parts.copyTo(data, 0);
  const fields = req.out.bytes.slice(0, Math.max(0, length));
  return { errno: length < 0 ? -length : 0, view: new DataView(fields.buffer), data };
}
