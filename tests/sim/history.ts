/**
 * What processes of all nodes wrote and read, and whether one order of everything explains it.
 *
 * Every page of every file, every owner of a file, every name is a register. Written values are
 * unique, zero is what was there before. A read must return a value that was or was being written,
 * and that nothing had certainly replaced before the read began. What a node wrote shortly before
 * it crashed may be lost or not, unless it was durable or somebody elsewhere had seen it.
 */

/** The value of a write that does not know yet what it writes. */
export const ANY = -1;

export interface Write {
  readonly node: number;
  /** ANY while it is not known. */
  value: number;
  readonly start: number;
  /** Infinity while unanswered. */
  end: number;
  /** Certainly in effect since `end`. */
  certain: boolean;
  durable: boolean;
  /** Of a store to a mapping: its file, whose fsync alone makes the kernel write it out. */
  mapped?: number;
}

interface Read {
  readonly node: number;
  readonly value: number;
  readonly start: number;
  readonly end: number;
}

interface Register {
  readonly writes: Write[];
  readonly reads: Read[];
}

export class History {
  readonly #registers = new Map<string, Register>();
  readonly #byNode = new Map<number, Write[]>();
  #values = 0;
  reads = 0;
  writes = 0;

  constructor(private readonly now: () => number) {}

  /** A value that nothing else has. */
  fresh(): number {
    return ++this.#values;
  }

  #register(name: string): Register {
    let r = this.#registers.get(name);
    if (r === undefined) this.#registers.set(name, r = { writes: [], reads: [] });
    return r;
  }

  /** A write begins; `done` is to be called when it has succeeded. */
  write(node: number, name: string, value: number): Write {
    const write: Write = {
      node,
      value,
      start: this.now(),
      end: Infinity,
      certain: false,
      durable: false,
    };
    this.#register(name).writes.push(write);
    const mine = this.#byNode.get(node);
    if (mine === undefined) this.#byNode.set(node, [write]);
    else mine.push(write);
    this.writes++;
    return write;
  }

  done(write: Write): void {
    write.end = this.now();
    write.certain = true;
  }

  /** It has failed, and had no effect. */
  failed(name: string, write: Write): void {
    const { writes } = this.#register(name);
    writes.splice(writes.indexOf(write), 1);
  }

  read(node: number, name: string, value: number, start: number): void {
    this.#register(name).reads.push({ node, value, start, end: this.now() });
    this.reads++;
  }

  /** What a node had done before `since` is durable, by an fsync of `ino`. */
  synced(node: number, since: number, ino: number): void {
    for (const w of this.#byNode.get(node) ?? []) {
      if (w.end < since && (w.mapped ?? ino) === ino) w.durable = true;
    }
  }

  crashed(node: number): void {
    for (const w of this.#byNode.get(node) ?? []) if (!w.durable) w.certain = false;
    this.#byNode.delete(node);
  }

  /** One line for each read that no order explains. */
  check(): string[] {
    const problems: string[] = [];
    for (const [name, register] of this.#registers) {
      const { reads, writes } = register;
      // What was seen on another node was committed before.
      for (const r of reads) {
        if (r.value === 0) continue;
        const w = writes.find((x) => x.value === r.value);
        if (w !== undefined && w.node !== r.node && w.end !== Infinity) w.certain = true;
      }
      for (const r of reads) {
        const why = explain(r, writes);
        if (why !== null) {
          problems.push(`${name}: node ${r.node} read ${r.value} ${span(r)}: ${why}`);
        }
      }
    }
    return problems;
  }
}

const span = (x: { start: number; end: number }): string =>
  `from ${x.start.toFixed(3)} to ${x.end.toFixed(3)}`;

/** Null when some order of the writes lets `r` return what it did. */
function explain(r: Read, writes: readonly Write[]): string | null {
  const sources = writes.filter((w) => w.value === r.value || w.value === ANY);
  if (r.value === 0) {
    sources.push({ node: -1, value: 0, start: -2, end: -1, certain: true, durable: true });
  }
  if (sources.length === 0) return "nobody ever wrote that";
  let why = "it was written later";
  for (const w of sources) {
    if (w.start > r.end) continue;
    const newer = writes.find((x) => x !== w && x.certain && x.start > w.end && x.end < r.start);
    if (newer === undefined) return null;
    why = `node ${newer.node} had replaced it by ${newer.value} ${span(newer)}`;
  }
  return why;
}
