/** The server behind a model target, which can fall silent. Processes reach it through the real `Liveness`. */

import assert from "node:assert/strict";
import { Liveness, SILENCE_MS, type StartTimer } from "../../../archive/base/liveness.ts";

/** What the links of one process share. */
export interface Links {
  readonly startTimer: StartTimer;
  /** Aborts when the process is killed. */
  readonly signal: AbortSignal;
  readonly probes: Set<() => void>;
}

export class ModelServer {
  /** A file server, whose calls hang until it is back. Otherwise a bucket, whose requests end. */
  isFilesystem = false;
  /** The requests and the probes that were sent to it while it was silent. */
  readonly unanswered = { requests: 0, probes: 0 };
  #back: PromiseWithResolvers<void> | null = null;

  get isSilent(): boolean {
    return this.#back !== null;
  }

  set isSilent(isSilent: boolean) {
    if (!isSilent) this.#back?.resolve();
    this.#back = isSilent ? this.#back ?? Promise.withResolvers() : null;
  }

  /** Resolves when the server answers. */
  async answer(kind: "requests" | "probes", ...ends: AbortSignal[]): Promise<void> {
    if (this.#back === null) return;
    this.unanswered[kind]++;
    const end = AbortSignal.any(ends), ended = Promise.withResolvers<void>();
    end.addEventListener("abort", () => ended.resolve());
    if (!end.aborted) await Promise.race([this.#back.promise, ended.promise]);
    end.throwIfAborted();
  }

  /** `ask` returns undefined if the answer comes at once, which spares the other tests its timers. */
  linkFrom({ startTimer, signal, probes }: Links) {
    const endsOf = (own: AbortSignal) => this.isFilesystem ? [signal] : [signal, own];
    let liveness: Liveness | undefined, probing = 0;
    const probe = async (own: AbortSignal) => {
      assert.equal(probing++, 0, "two probes at once");
      await this.answer("probes", ...endsOf(own)).finally(() => probing--);
    };
    const open = () => {
      const onLateProbe = () => probes.forEach((probe) => probe());
      const made = new Liveness({
        probe,
        isInKernel: this.isFilesystem,
        startTimer,
        onLateProbe,
      });
      signal.addEventListener("abort", () => made[Symbol.dispose]());
      return made;
    };
    probes.add(() => this.isSilent && !signal.aborted && (liveness ??= open()).probe());
    const ask = (): Promise<void> | undefined => {
      if (!this.isSilent && !liveness?.refusal()) return undefined;
      const ending = new AbortController();
      return (liveness ??= open()).call(() => this.answer("requests", ...endsOf(ending.signal)), {
        deadlineMs: this.isFilesystem ? 60_000 : SILENCE_MS,
        abort: () => ending.abort(),
      });
    };
    return { ask };
  }
}
