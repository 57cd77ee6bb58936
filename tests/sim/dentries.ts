/**
 * The names that the model of the kernel keeps, and the threads that ask for them.
 *
 * - A name is used without asking until its lifetime is over, counted in whole ticks.
 * - The lifetime begins when the calling thread takes the reply, which can be much later.
 * - A name keeps its lifetime when it is moved.
 * - A reply does not bring back a name that this host removed or replaced since it asked.
 */

import type { LeaseHost } from "../../fs/fuse/name_leases.ts";
import type { SimReactor } from "../helpers/sim_reactor.ts";

const TICK_MS = 10;
/** A thread that gets no processor waits up to so long. */
const STALL_MS = 200;
/** Above the threads of processes. */
const FIRST_THREAD = 1 << 20;

interface Dentry<Node> {
  readonly node: Node;
  /** The last tick at which it is valid. */
  until: number;
}

/** Enters the name of a fuse_entry_out. */
export type Enter<Node> = (name: string, node: Node, reply: DataView) => void;

export class Dentries<Node> implements LeaseHost {
  readonly #names = new Map<string, Dentry<Node>>();
  /** Threads in a call, and those of them that have not taken a reply with lifetimes. */
  readonly #calling = new Set<number>();
  readonly #late = new Set<number>();
  /** For each request under way, the names that were changed here since. */
  readonly #changed = new Set<Set<string>>();

  constructor(private readonly host: SimReactor) {}

  ticks(): number {
    return Math.floor(this.host.world.now / TICK_MS) * TICK_MS;
  }

  watch(thread: number): { hasTaken(): boolean } {
    return { hasTaken: () => !this.#late.has(thread) };
  }

  /** Where a name leads, if that need not be asked. */
  kept(dir: number, name: string): Node | null {
    const dentry = this.#names.get(`${dir}/${name}`);
    return dentry !== undefined && this.ticks() <= dentry.until ? dentry.node : null;
  }

  /** Has a thread make a request whose reply may name entries of `dir`. */
  async ask<T>(dir: number, call: (thread: number, enter: Enter<Node>) => Promise<T>): Promise<T> {
    let thread = FIRST_THREAD;
    while (this.#calling.has(thread)) thread++;
    this.#calling.add(thread);
    const lifetimes = new Map<Dentry<Node>, number>();
    const changed = new Set<string>();
    this.#changed.add(changed);
    try {
      const result = await call(thread, (name, node, reply) => {
        if (changed.has(`${dir}/${name}`)) return;
        const dentry = { node, until: -1 };
        this.#names.set(`${dir}/${name}`, dentry);
        const ms = reply.getUint32(16, true) * 1000 + reply.getUint32(32, true) / 1e6;
        if (ms === 0) return;
        lifetimes.set(dentry, Math.ceil(ms / TICK_MS) * TICK_MS);
        this.#late.add(thread);
      });
      if (lifetimes.size > 0) await this.#processor();
      for (const [dentry, ms] of lifetimes) dentry.until = this.ticks() + ms;
      return result;
    } finally {
      this.#changed.delete(changed);
      this.#late.delete(thread);
      this.#calling.delete(thread);
    }
  }

  #processor(): Promise<void> {
    const { world } = this.host;
    const ms = world.random.oneIn(4) ? world.random.below(STALL_MS) : 0;
    return new Promise((go) => world.schedule(this.host, ms, go));
  }

  /** Gives what the name led to. */
  remove(dir: number, name: string): Node | undefined {
    const node = this.#names.get(`${dir}/${name}`)?.node;
    this.#names.delete(`${dir}/${name}`);
    for (const changed of this.#changed) changed.add(`${dir}/${name}`);
    return node;
  }

  move(dir: number, name: string, newDir: number, newName: string): void {
    const dentry = this.#names.get(`${dir}/${name}`);
    this.remove(dir, name);
    this.remove(newDir, newName);
    if (dentry !== undefined) this.#names.set(`${newDir}/${newName}`, dentry);
  }

  /** The inode is forgotten. */
  evict(node: Node): void {
    for (const [path, dentry] of this.#names) if (dentry.node === node) this.#names.delete(path);
  }
}
