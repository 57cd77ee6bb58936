/**
 * Describes the two kinds of machine on which `job.ts` boots a guest.
 *
 * User-Mode Linux is several times faster, because the guest's programs run on the real processor.
 * But it has no `/proc/PID/syscall`, from which a mount learns what call waits for it. QEMU emulates
 * a PC, and boots the very kernel that sites run.
 */

import { root } from "../house/imports.ts";
import type { PackageName } from "../setup.ts";
import { type KernelVersion, pcKernel, userModeKernel } from "./debian.ts";

/** The host provides memory only as the guest uses it. */
const MEMORY = "4G";
const ROOT_FLAGS = "nobarrier,noinit_itable";

export interface Machine {
  readonly name: "user-mode" | "emulated";
  readonly packages: readonly PackageName[];
  /** Deadlines of tests are so many times longer on this machine (`helpers/patience.ts`). */
  readonly slowness: number;
  /** Whether the guest's programs load `prefault.c`. */
  readonly prefaults: boolean;
  /** Returns the kernel's folder, which has its `modules`. */
  kernel(version: KernelVersion): string;
  /**
   * Returns the command that boots the file `disk`, and prints the kernel's console. The guest
   * writes into the folder `results`.
   */
  command(kernel: string, results: string): string[];
}

/**
 * Starts User-Mode Linux with the library whose source is `$0`. The kernel keeps the guest's memory
 * in a file in TMPDIR. Huge pages make its faults cheaper.
 */
const START = `gcc -O2 -shared -fPIC -Wl,-z,now -o xstate.so "$0" || exit
  export TMPDIR=$PWD/memory; mkdir memory
  mount -t tmpfs -o size=100%,huge=always memory memory || mount -t tmpfs -o size=100% memory memory
  LD_PRELOAD=$PWD/xstate.so "$@"; exit`;

export const USER_MODE: Machine = {
  name: "user-mode",
  packages: ["busybox", "ext4", "patchelf", "gxx"],
  slowness: 4,
  prefaults: true,
  kernel: userModeKernel,
  command: (kernel) => [
    ...["sh", "-c", START, `${root}tests/kernels/xstate.c`],
    ...[`${kernel}/linux`, `mem=${MEMORY}`, "ubd0=disk", "quiet"],
    ...["root=/dev/ubda", `rootflags=${ROOT_FLAGS}`, "rw", "init=/guest/init.sh"],
    ...["con=null", "con0=null,fd:1", "uml_dir=."],
  ],
};

const sharing = (name: string, folder: string, more = ""): string[] => [
  "-virtfs",
  `local,mount_tag=${name},path=${folder},security_model=none,multidevs=remap${more}`,
];

export const EMULATED: Machine = {
  name: "emulated",
  packages: ["busybox", "ext4", "qemu", "xz"],
  slowness: 15,
  prefaults: false,
  kernel: pcKernel,
  command: (kernel, results) => [
    // This model of processor has no AVX, whose emulation is slow.
    ...["qemu-system-x86_64", "-accel", "tcg", "-cpu", "Westmere", "-m", MEMORY, "-no-reboot"],
    ...["-nodefaults", "-display", "none", "-serial", "stdio"],
    ...["-kernel", `${kernel}/vmlinuz`, "-initrd", `${kernel}/initramfs`, "-append"],
    `console=ttyS0 quiet panic=-1 mitigations=off cryptomgr.notests ROOT_FLAGS=${ROOT_FLAGS}`,
    ...["-drive", "if=virtio,format=raw,cache=unsafe,file=disk"],
    ...sharing("host", "/", ",readonly=on"),
    ...sharing("results", results),
  ],
};
