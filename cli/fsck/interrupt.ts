/**
 * Handles SIGINT, SIGTERM and SIGHUP during fsck. The process ends at once, with e2fsck's exit
 * status for an interruption. That is safe because a repair can be interrupted between any two
 * writes (fs/repair/trees/round.ts), and the file of --undo is complete up to the last write. An
 * interrupted --undo-apply, however, must be run again.
 */

import { isUnderNohup } from "../terminal/nohup.ts";
import { MARKED, ROUNDS, UNDOING, type Watch } from "./interrupt_state.ts";

export class Interrupt {
  readonly #shared = new Int32Array(new SharedArrayBuffer(8));
  #worker: Worker | null = null;

  /** Starts the thread that handles signals. It is active from when this resolves until `close`. */
  static async watch(json: boolean): Promise<Interrupt> {
    const watch = new Interrupt();
    const worker = new Worker(new URL("./interrupt_worker.ts", import.meta.url), {
      type: "module",
      name: "signals",
    });
    watch.#worker = worker;
    await new Promise<void>((resolve, reject) => {
      worker.onmessage = () => resolve();
      worker.onerror = (e) => {
        e.preventDefault();
        reject(new Error(`signals cannot be watched: ${e.message}`));
      };
      worker.postMessage({ shared: watch.#shared, json, nohup: isUnderNohup() } satisfies Watch);
    });
    return watch;
  }

  /** Records the number of finished repair rounds, for the message after an interruption. */
  roundsDone(n: number): void {
    Atomics.store(this.#shared, ROUNDS, n);
  }

  /**
   * Records that --undo-apply has begun, so an interruption may leave the volume partly restored.
   */
  undoing(): void {
    Atomics.store(this.#shared, ROUNDS, UNDOING);
  }

  /** Records whether an interruption would leave the mark that keeps mounts out (keep_out.ts). */
  marked(isMarked: boolean): void {
    Atomics.store(this.#shared, MARKED, Number(isMarked));
  }

  close(): void {
    this.#worker?.terminate();
    this.#worker = null;
  }
}
