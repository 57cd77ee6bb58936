/**
 * Second inodes in the kernel for files whose own one is locked there.
 *
 * The kernel holds an inode's lock while a WRITE or a change of size is answered. One that waits for
 * offline data would keep from the file everybody who wants to change an attribute, a name or a link
 * of it, and then all of its directory: also the archive's agent that should bring the data. So while
 * one waits, names lead to another node of the same file, an alias, which the kernel takes for an
 * inode of its own.
 *
 * - Advisory locks are the kernel's, per inode: so whoever opens an alias is told to look once more
 *   (ESTALE), and is led to the file's own node. But not those who open files to change attributes by
 *   the descriptor: archive agents, known by their ioctls, and programs like touch(1), which open with
 *   O_NONBLOCK.
 * - While there is an alias, no attributes are cached, of any file: the kernel cannot know that two
 *   of its inodes are one file.
 * - Without an alias this costs one look at a counter in each LOOKUP and OPEN: the handlers that
 *   translate are in the table only as long as needed.
 */

import { getU64, setU64 } from "../../format/bytes.ts";
import { ESTALE } from "../../format/errno.ts";
import type { DataWaiters, RequestId } from "../engine/data_waiters.ts";
import { assert, errnoError } from "../io/errors.ts";
import * as abi from "./abi.ts";
import type { HandlerTable } from "./handler.ts";
import type { KernelNotifier } from "./notify.ts";
import type { FuseRequest } from "./request.ts";
import { type Answer, type Handler, NO_ANSWER } from "./session.ts";

/** Numbers of aliases: above all that inodes get, below those of hidden_tree.ts. */
const FIRST_ALIAS = 2 ** 51;

/** Where an answer says how long its attributes may be kept. */
const ATTR_VALID_AT: ReadonlyMap<number, number> = new Map([
  ...[abi.LOOKUP, abi.MKNOD, abi.MKDIR, abi.SYMLINK, abi.LINK, abi.CREATE, abi.TMPFILE].map(
    (opcode): [number, number] => [opcode, 24],
  ),
  [abi.GETATTR, 0],
  [abi.SETATTR, 0],
  [abi.STATX, 0],
]);

interface Alias {
  readonly ino: number;
  /** As the kernel counts them. */
  lookups: number;
}

const O_NONBLOCK = 0o4000;
/** Threads that are remembered as an agent's. */
const MAX_AGENTS = 4096;

export interface NodeAliasesParts {
  readonly waiters: DataWaiters;
  readonly notifier: KernelNotifier;
  /** The threads of the process that a thread belongs to. */
  readonly threadsOf: (thread: number) => readonly number[];
}

export class NodeAliases implements KernelNotifier {
  #table: HandlerTable = [];
  readonly #waiters: DataWaiters;
  readonly #notifier: KernelNotifier;
  readonly #threadsOf: (thread: number) => readonly number[];
  /** By node. */
  readonly #aliases = new Map<number, Alias>();
  /** The nodes of unanswered requests that came by an alias. */
  readonly #nodes = new Map<RequestId, number>();
  /** Threads that opened an alias and look again for the file itself: the alias may go meanwhile. */
  readonly #opening = new Map<number, number>();
  /** Threads that made an ioctl. */
  readonly #agents = new Set<number>();
  #next = FIRST_ALIAS;
  /** The handlers that know no aliases, while there are some. */
  #plain: HandlerTable | null = null;

  constructor(parts: NodeAliasesParts) {
    const { waiters } = parts;
    this.#waiters = waiters;
    this.#notifier = parts.notifier;
    this.#threadsOf = parts.threadsOf;
    waiters.onChanged = (ino) => this.#release(ino);
  }

  /** Puts itself before the handlers of `table`. */
  begin(table: HandlerTable): void {
    this.#table = table;
    const lookup = table[abi.LOOKUP]!, open = table[abi.OPEN]!, ioctl = table[abi.IOCTL]!;
    table[abi.LOOKUP] = (req) => {
      const answer = lookup(req);
      if (this.#waiters.changing === 0) return answer;
      return after(answer, (length) => this.#lead(req, length));
    };
    table[abi.OPEN] = (req) => {
      if (this.#opening.size > 0) this.#opening.delete(req.pid);
      return open(req);
    };
    table[abi.IOCTL] = (req) => {
      if (this.#agents.size === MAX_AGENTS) this.#agents.clear();
      this.#agents.add(req.pid);
      return ioctl(req);
    };
  }

  // ---- notifications reach all nodes of a file ----

  #nodesOf(ino: number): number[] {
    return [...this.#aliases].filter(([, alias]) => alias.ino === ino).map(([node]) => node);
  }

  invalidateAttributes(ino: number): void {
    this.#notifier.invalidateAttributes(ino);
  }

  attributesGone(ino: number): Promise<void> {
    return this.#notifier.attributesGone(ino);
  }

  async dropPages(ino: number, from: number, to: number): Promise<void> {
    if (this.#aliases.size === 0) return await this.#notifier.dropPages(ino, from, to);
    const nodes = [ino, ...this.#nodesOf(ino)];
    await Promise.all(nodes.map((node) => this.#notifier.dropPages(node, from, to)));
  }

  prune(inos: readonly number[]): Promise<void> {
    if (this.#aliases.size === 0) return this.#notifier.prune(inos);
    return this.#notifier.prune(inos.flatMap((ino) => [ino, ...this.#nodesOf(ino)]));
  }

  answered(): Promise<void> {
    return this.#notifier.answered();
  }

  // ---- leading names to aliases ----

  /** A name was found: its answer leads where the kernel's lock is free. */
  #lead(req: FuseRequest, length: number): number {
    if (length <= 0) return length;
    const { view } = req.out;
    const ino = getU64(view, 0);
    const node = this.#freeNode(ino, req.pid);
    if (node === ino) return length;
    const alias = this.#aliases.get(node)!;
    alias.lookups++;
    const { undo } = req;
    req.undo = () => {
      undo?.();
      this.#forget(node, 1);
    };
    setU64(view, 0, node);
    setU64(view, 24, 0);
    return length;
  }

  #freeNode(ino: number, thread: number): number {
    const changes = this.#waiters.changesOf(ino);
    if (changes === undefined || this.#opening.get(thread) === ino) return ino;
    const taken = new Set([...changes].map((id) => this.#nodes.get(id) ?? ino));
    if (!taken.has(ino)) return ino;
    for (const [node, alias] of this.#aliases) {
      if (alias.ino === ino && !taken.has(node)) return node;
    }
    const node = this.#next++;
    this.#aliases.set(node, { ino, lookups: 0 });
    if (this.#plain === null) this.#translate();
    this.#notifier.invalidateAttributes(ino);
    return node;
  }

  /** The change of a file that had to wait is over: its aliases are of no use any more. */
  #release(ino: number): void {
    const nodes = this.#nodesOf(ino);
    if (nodes.length > 0) void this.#notifier.prune(nodes);
    if (this.#waiters.changing === 0 && this.#aliases.size === 0) this.#opening.clear();
  }

  #forget(node: number, count: number): void {
    const alias = this.#aliases.get(node);
    if (alias === undefined) return;
    alias.lookups -= count;
    assert(alias.lookups >= 0, "the kernel forgets an alias more often than it was told of it");
    if (alias.lookups > 0) return;
    this.#aliases.delete(node);
    if (this.#aliases.size > 0 || this.#plain === null) return;
    for (const [opcode, handler] of this.#plain.entries()) this.#table[opcode] = handler;
    this.#plain = null;
  }

  // ---- while there are aliases ----

  #translate(): void {
    const plain = this.#plain = [...this.#table];
    for (const [opcode, handler] of plain.entries()) {
      if (handler !== undefined) this.#table[opcode] = this.#translating(opcode, handler);
    }
  }

  #translating(opcode: number, handler: Handler): Handler {
    const validAt = ATTR_VALID_AT.get(opcode);
    return (req) => {
      if (opcode === abi.BATCH_FORGET) this.#forgetBatch(req);
      const node = req.ino;
      const alias = this.#aliases.get(node);
      if (alias !== undefined) req.ino = alias.ino;
      if (opcode === abi.FORGET) this.#forget(node, req.u64(0));
      if (opcode === abi.LINK) this.#replace(req, 0);
      if (opcode === abi.OPEN) this.#opens(req, alias);
      const answer = handler(req);
      if (alias !== undefined && answer instanceof Promise) this.#remember(req, node, answer);
      if (validAt === undefined) return answer;
      return after(answer, (length) => {
        if (length > 0) setU64(req.out.view, validAt, 0);
        return length;
      });
    };
  }

  /** ESTALE makes the kernel look the name up again. */
  #opens(req: FuseRequest, alias: Alias | undefined): void {
    // Who comes to the alias again has no name to look up, but something like /proc/PID/fd/N.
    const again = this.#opening.delete(req.pid);
    if (alias === undefined || again || (req.u32(0) & O_NONBLOCK) !== 0) return;
    if (this.#isAgent(req.pid)) return;
    this.#opening.set(req.pid, alias.ino);
    throw errnoError(ESTALE);
  }

  #isAgent(thread: number): boolean {
    return this.#threadsOf(thread).some((t) => this.#agents.has(t));
  }

  #remember(req: FuseRequest, node: number, answer: Promise<number>): void {
    const { unique } = req;
    this.#nodes.set(unique, node);
    const done = () => void this.#nodes.delete(unique);
    answer.then(done, done);
  }

  /** The node number at byte `o` of the arguments becomes that of the file. */
  #replace(req: FuseRequest, o: number): void {
    const alias = this.#aliases.get(req.u64(o));
    if (alias !== undefined) setU64(req.in.view, abi.IN_HEADER + o, alias.ino);
  }

  #forgetBatch(req: FuseRequest): void {
    for (let i = req.u32(0), at = 8; i > 0; i--, at += abi.FORGET_ONE) {
      const node = req.u64(at), count = req.u64(at + 8);
      this.#replace(req, at);
      this.#forget(node, count);
    }
  }
}

/** `then` of an answer that may be there already. */
function after(answer: Answer, then: (length: number) => number): Answer {
  if (answer instanceof Promise) return answer.then(then);
  return answer === NO_ANSWER ? answer : then(answer);
}
