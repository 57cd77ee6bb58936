/**
 * A thread that ends the fsck process when a signal arrives (interrupt.ts). The main thread does
 * not return to its event loop during a check, so it cannot handle signals itself.
 */

import { libc } from "../../fs/sys/libc.ts";
import { CANCELLED, MARKED, REPAIRED, ROUNDS, UNDOING, type Watch } from "./interrupt_state.ts";

const STDOUT = 1;
const STDERR = 2;
const POLLOUT = 4;
const PATIENCE_MS = 1000;
const SIGXFSZ = 25, SIG_IGN = 1n;

const { symbols } = Deno.dlopen("libc.so.6", {
  signal: { parameters: ["i32", "usize"], result: "usize" },
});

/** The worker's global scope, typed for its messages. */
const scope = self as unknown as {
  onmessage: ((e: MessageEvent<Watch>) => void) | null;
  postMessage(message: unknown): void;
};

scope.onmessage = ({ data: { shared, json, nohup } }) => {
  const end = (signal: string) => {
    const rounds = Atomics.load(shared, ROUNDS);
    const refused = Atomics.load(shared, MARKED) === 1
      ? "; mounts are refused until you run it again"
      : null;
    const message = `interrupted by ${signal}: ` +
      (rounds === UNDOING
        ? "the volume may be only partly restored: apply the same undo file again before anything else"
        : rounds === 0
        ? `nothing was repaired${refused ?? ""}`
        : `${rounds} ${rounds === 1 ? "round" : "rounds"} of repair had finished` +
          (refused ?? ", run it again"));
    if (json) say(STDOUT, JSON.stringify({ record: "error", message }));
    else say(STDERR, `${Deno.stderr.isTerminal() ? "\r\x1b[K" : ""}fsck: ${message}`);
    libc._exit(CANCELLED | (rounds !== 0 ? REPAIRED : 0));
  };
  for (const signal of ["SIGINT", "SIGTERM"] as const) {
    Deno.addSignalListener(signal, () => end(signal));
  }
  if (!nohup) Deno.addSignalListener("SIGHUP", () => end("SIGHUP"));
  // Ignore SIGXFSZ, so that a write beyond the file size limit fails instead of killing the
  // process. A listener would not do, because this thread may end before the signal is handled.
  symbols.signal(SIGXFSZ, SIG_IGN);
  scope.postMessage("ready");
};

/**
 * Writes a line, but gives up after a second, because the process must end even if nobody reads its
 * output. It calls write(2) directly, because the main thread may hold the lock of the runtime's
 * output stream while its own write is blocked.
 */
function say(fd: number, line: string): void {
  const bytes = new TextEncoder().encode(line + "\n");
  const pollfd = new Int32Array([fd, POLLOUT]);
  if (libc.poll(new Uint8Array(pollfd.buffer), 1, PATIENCE_MS) !== 1) return;
  libc.write(fd, bytes, bytes.length);
}
