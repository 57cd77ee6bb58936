/**
 * What makes a mount's process end, and the kernel's connection with it, however it dies.
 *
 * The kernel ends a connection when the last thread of its server is gone. But a thread that drops
 * cached pages (fs/fuse/notify.ts), lowers a size (fs/fuse/size_probes.ts), or copies memory in which
 * a caller has mapped one of our files, may be waiting for our reply, and no signal ends that wait:
 * after `kill -9` thread and connection would keep each other alive, and every sync(2) of the host
 * would hang. FUSE has no other way to do these things, so a shell beside the mount aborts the
 * connection when a pipe from us closes.
 *
 * Threads share their descriptors, so that one which is stuck would keep that pipe open too: its
 * end belongs to one thread alone (lifeline_worker.ts). The shell has that pipe and the abort file,
 * nothing of whoever started us, and ends with us.
 */

import { openControlFile } from "../../fs/fuse/abort.ts";
import { closeFd, cString, libc, O_CLOEXEC, O_RDONLY, sysError } from "../../fs/sys/libc.ts";
import { startScript } from "../../fs/sys/programs.ts";

/** Deaf to what a service manager sends to all; without our name, by which people kill mounts. */
const SCRIPT = "trap '' HUP INT TERM; cd /; read -r end_of_mount; echo abort";

export class Watchdog {
  /** The reading end of a pipe that closes when this process is killed or exits. */
  readonly #lifeline = openLifeline();
  #abortFile = -1;
  #endShell: (() => void) | null = null;

  constructor() {
    this.#lifeline.catch(() => {}); // `watch` reports it.
    holdNamespace();
  }

  /** Guards the mounted filesystem MAJOR:MINOR, before it is served; throws where it cannot. */
  async watch(device: string): Promise<void> {
    this.#abortFile = openControlFile(device, "abort");
    this.#endShell = startScript(SCRIPT, await this.#lifeline, this.#abortFile);
  }

  /** Nothing will be answered any more: aborts the connection, if it is left, and ends the shell. */
  abort(): void {
    if (this.#abortFile < 0) return;
    libc.write(this.#abortFile, cString("1"), 1);
    closeFd(this.#abortFile);
    this.#abortFile = -1;
    this.#endShell?.();
  }
}

/**
 * The last process of a mount namespace unmounts everything as it exits, before its files are
 * closed: we would wait for our own answer to DESTROY. A namespace that is held by a descriptor,
 * never closed here, is unmounted only after all the files are.
 */
function holdNamespace(): void {
  const path = "/proc/self/ns/mnt";
  if (libc.open(cString(path), O_RDONLY | O_CLOEXEC, 0) < 0) throw sysError(path);
}

async function openLifeline(): Promise<number> {
  const ends = new Int32Array(2);
  if (libc.pipe2(new Uint8Array(ends.buffer), O_CLOEXEC) !== 0) throw sysError("pipe");
  const [readFd = -1, writeFd = -1] = ends;
  const url = new URL("./lifeline_worker.ts", import.meta.url);
  const worker = new Worker(url, { type: "module", name: "lifeline" });
  const code = await new Promise<number>((resolve, reject) => {
    worker.onmessage = (e: MessageEvent<number>) => resolve(e.data);
    worker.onerror = (e) => {
      e.preventDefault();
      reject(new Error(e.message));
    };
    worker.postMessage(writeFd);
  });
  closeFd(writeFd);
  if (code !== 0) throw sysError("unshare", code);
  return readFd;
}
