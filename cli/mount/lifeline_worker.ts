/**
 * A thread that has one descriptor for itself and sleeps: the kernel closes it as soon as the process
 * is killed, whatever its other threads wait for (watchdog.ts). It is sent the descriptor, and
 * answers with an errno or 0.
 */

import { closeFd, errno } from "../../fs/sys/libc.ts";
import { inheritedDescriptors, openDescriptors } from "../../fs/sys/programs.ts";

const { symbols: calls } = Deno.dlopen("libc.so.6", {
  unshare: { parameters: ["i32"], result: "i32" },
  sigfillset: { parameters: ["buffer"], result: "i32" },
  sigprocmask: { parameters: ["i32", "buffer", "pointer"], result: "i32" },
  pause: { parameters: [], result: "i32" },
});

const CLONE_FILES = 0x400;
const SIG_BLOCK = 0;
const SIGSET_BYTES = 128;

const scope = self as unknown as {
  onmessage: ((e: MessageEvent<number>) => void) | null;
  postMessage(errno: number): void;
};

scope.onmessage = ({ data: kept }) => {
  // The runtime's signal handlers write to a descriptor that this thread is about to lose.
  const signals = new Uint8Array(SIGSET_BYTES);
  calls.sigfillset(signals);
  calls.sigprocmask(SIG_BLOCK, signals, null);
  if (calls.unshare(CLONE_FILES) !== 0) return scope.postMessage(errno());
  // Before the answer, so that a lock of the mount's starter is free when the mount is ready.
  for (const fd of inheritedDescriptors()) if (fd > 2) closeFd(fd);
  const copies = openDescriptors().filter((fd) => fd !== kept);
  scope.postMessage(0);
  for (const fd of copies) closeFd(fd);
  // Without its descriptors the runtime must not get this thread back.
  for (;;) calls.pause();
};
