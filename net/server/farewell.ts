/**
 * Farewells at the server (cluster §17.2): plain clients may always leave; quorum members only
 * while a majority of members that are there would remain, or all together once everyone else is
 * gone or going. A farewell is answered after the client's resources were reclaimed and its
 * mounted-client item is durably deleted (§28, 29, 30).
 */

/** What `decideFarewells` knows of a mounted-client item. */
export interface MountedMember {
  readonly rid: bigint;
  readonly quorum: boolean;
  /** Without a socket, or about to be fenced: its vote cannot be counted on. */
  readonly missing?: boolean;
}

export interface FarewellRequest {
  readonly rid: bigint;
  /** Message id to answer. */
  readonly id: number;
}

/** One pass of the rule: who of `requests` may leave now. The rest keep waiting, in order. */
export function decideFarewells(
  requests: readonly FarewellRequest[],
  mounted: readonly MountedMember[],
  votesNeeded: number,
): FarewellRequest[] {
  const isQuorum = new Map(mounted.map((m) => [m.rid, m.quorum]));
  const members = mounted.filter((m) => m.quorum).length;
  let others = mounted.length - members;
  const ready: FarewellRequest[] = [];
  const kept: FarewellRequest[] = [];
  for (const r of requests) {
    const quorum = isQuorum.get(r.rid);
    if (quorum === true) kept.push(r);
    else ready.push(r); // a plain client, or one that was reclaimed before
    if (quorum === false) others--;
  }
  if (kept.length === members && others === 0) return [...ready, ...kept];
  const voters = new Set(mounted.filter((m) => m.quorum && m.missing !== true).map((m) => m.rid));
  for (const r of kept) {
    if (voters.size - Number(voters.has(r.rid)) < votesNeeded) continue;
    voters.delete(r.rid);
    ready.push(r);
  }
  return ready;
}

export interface FarewellEnv {
  readonly mounted: () => readonly MountedMember[];
  readonly votesNeeded: number;
  readonly locksPending: (rid: bigint) => boolean;
  /** Reclaims everything of `rid`, durably. */
  readonly reclaim: (rid: bigint) => Promise<void>;
  readonly respond: (request: FarewellRequest) => void;
  /** A pass is over, also one that found nothing to do. */
  readonly onPassed?: () => void;
  /** A failed reclaim stops the server. */
  readonly onError: (error: unknown) => void;
}

/** The single worker that handles farewells, one pass at a time. */
export class FarewellWorker {
  readonly #env: FarewellEnv;
  #requests: FarewellRequest[] = [];
  #running: Promise<void> | null = null;
  #again = false;
  #stopped = false;

  constructor(env: FarewellEnv) {
    this.#env = env;
  }

  add(request: FarewellRequest): void {
    this.#requests.push(request);
    this.kick();
  }

  /** Whether this client has said farewell and waits for the answer. */
  waits(rid: bigint): boolean {
    return this.#requests.some((r) => r.rid === rid);
  }

  /** Nobody waits for an answer. */
  get isIdle(): boolean {
    return this.#requests.length === 0;
  }

  /** The client's connection was destroyed: nobody to answer. */
  discard(rid: bigint): void {
    this.#requests = this.#requests.filter((r) => r.rid !== rid);
  }

  /** Something changed that may let somebody leave. */
  kick(): void {
    if (this.#stopped) return;
    this.#again = true;
    this.#running ??= this.#run();
  }

  /** No pass begins any more; resolves when the present one is over. */
  async stop(): Promise<void> {
    this.#stopped = true;
    if (this.#running !== null) await this.#running;
  }

  async #run(): Promise<void> {
    try {
      while (this.#again && !this.#stopped) {
        this.#again = false;
        await this.#pass();
        this.#env.onPassed?.();
      }
    } catch (e) {
      this.#stopped = true;
      this.#env.onError(e);
    } finally {
      this.#running = null;
    }
  }

  async #pass(): Promise<void> {
    const { mounted, votesNeeded, locksPending, reclaim, respond } = this.#env;
    if (this.#requests.length === 0) return;
    // Who still has locks to recover has not asked yet. Were it only kept back in the end, the others
    // of the last majority would leave without it, and no server would be left to answer it.
    const asked = this.#requests.filter((r) => !locksPending(r.rid));
    const ready = decideFarewells(asked, mounted(), votesNeeded);
    for (const r of ready) await reclaim(r.rid);
    for (const r of ready) {
      // Its connection may have been destroyed meanwhile, and the request with it.
      if (!this.#requests.includes(r)) continue;
      this.#requests = this.#requests.filter((other) => other !== r);
      respond(r);
    }
  }
}
