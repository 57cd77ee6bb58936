/**
 * What a guest of QEMU boots: a kernel of Debian's packages, and a system in memory that is busybox,
 * a few of this machine's tools, and this program as `install-mount-helper` copies it.
 *
 * Emulation is slow, so the program is compiled here. Its cache goes by paths: the program has the
 * same one in the guest as here.
 */

/** Busybox has them too, but its mount(8) knows no helpers. */
const TOOLS = ["dash", "mount", "umount", "timeout", "flock", "sync"];
/** Those of them that a kernel has as modules, each after what it needs. */
const MODULES = [
  ...["virtio_ring", "virtio", "virtio_pci_legacy_dev", "virtio_pci_modern_dev", "virtio_pci"],
  ...["virtio_blk", "failover", "net_failover", "virtio_net", "fuse", "loop"],
  ...["scsi_common", "scsi_mod", "virtio_scsi", "st", "sg"],
];
const ROOT = new URL("../..", import.meta.url).pathname;

/** How every `/init` begins. */
const PRELUDE = `#!/bin/sh
export PATH=/usr/bin:/bin:/sbin HOME=/ NO_COLOR=1
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t devtmpfs dev /dev
for module in /modules/*.ko; do [ ! -e $module ] || insmod $module; done
ip link set lo up
`;

export interface Kernel {
  readonly image: string;
  /** The system with this kernel's modules. */
  readonly initramfs: string;
}

export function sh(script: string): string {
  const { success, stdout, stderr } = new Deno.Command("bash", {
    args: ["-euo", "pipefail", "-c", script],
    stdout: "piped",
    stderr: "piped",
  }).outputSync();
  const text = new TextDecoder();
  if (!success) throw new Error(`${script}: ${text.decode(stderr)}`);
  return text.decode(stdout);
}

export class GuestSystem {
  readonly #root: string;
  /** The folder with `bin/deno` and `dist`, in the guest. */
  readonly program: string;

  /** Makes it below `dir`. `init` is what the booted system does, as a script of the shell. */
  constructor(private readonly dir: string, init: string) {
    const root = this.#root = `${dir}/system`, program = `${dir}/program`;
    this.program = `${program}/lib/scoutfs`;
    sh(
      `mkdir -p ${root}/{usr/bin,bin,etc,proc,sys,dev,tmp,run,mnt,var/cache} ${root}${dir} ${program}/sbin
      cp $(command -v busybox) ${root}/bin/busybox
      for name in $(busybox --list); do [ -e ${root}/bin/$name ] || ln -s busybox ${root}/bin/$name; done
      ${Deno.execPath()} run -A ${ROOT}scoutfs.ts install-mount-helper -d ${program}/sbin
      export DENO_DIR=${program}/cache
      cd ${program}/lib/scoutfs
      bin/deno cache --quiet --no-config --no-lock --node-modules-dir=manual \
        dist/scoutfs.ts $(find dist/cli -name '*.ts')
      packaging/launcher.sh --help >/dev/null
      mv ${program} ${root}${dir}/; ln -s ${program}/sbin ${root}/sbin
      ln -s ${program}/cache ${root}/var/cache/scoutfs
      ln -s ${program}/lib/scoutfs/packaging/launcher.sh ${root}/bin/scoutfs`,
    );
    this.#addLibrariesOf(Deno.execPath());
    for (const tool of TOOLS) this.addProgram(sh(`command -v ${tool}`).trim());
    sh(`ln -sf /usr/bin/dash ${root}/bin/sh`);
    this.addScript("/init", PRELUDE + init);
  }

  /** A program of this machine, as /usr/bin/NAME. */
  addProgram(path: string): void {
    sh(`cp -L ${path} ${this.#root}/usr/bin/`);
    this.#addLibrariesOf(path);
  }

  /**
   * Files of Debian's packages, with their libraries. Nothing is installed on this machine, which would
   * start servers. Programs become /usr/bin/NAME, and other files keep their paths.
   */
  addFromPackages(packages: readonly string[], paths: readonly string[]): void {
    const from = Deno.makeTempDirSync({ dir: this.dir });
    sh(`cd ${from}
      missing=$(apt-get -s --no-install-recommends install ${
        packages.join(" ")
      } | awk '/^Inst/ { print $2 }')
      [ -z "$missing" ] || { apt-get -qq download $missing >&2; for deb in *.deb; do dpkg -x $deb .; done; }
      export LD_LIBRARY_PATH=$(echo ${from}{,/usr}/lib/{x86_64-linux-gnu{,/ganesha},ganesha} | tr ' ' :)
      for path in ${paths.join(" ")}; do
        [ -e .$path ] && file=.$path || file=$path
        [[ $path = *bin/* ]] && to=/usr/bin/ || to=$(dirname $path)/
        mkdir -p ${this.#root}$to; cp -L $file ${this.#root}$to
        for library in $({ ldd $file || true; } | awk '$2 == "=>" { print $3 }'); do
          install -D $library ${this.#root}\${library#${from}}
        done
      done`);
  }

  /** Debian's Python, with its compiled modules. */
  addPython(): void {
    this.addProgram("/usr/bin/python3");
    const library = sh(`/usr/bin/python3 -c 'import os; print(os.path.dirname(os.__file__))'`);
    sh(`tar -c --exclude={test,'config-*'} ${library.trim()} | tar -x -C ${this.#root}`);
    this.#addLibrariesOf(`${library.trim()}/lib-dynload/_ctypes.*`);
  }

  addCopies(paths: readonly string[], dir: string): void {
    sh(`mkdir -p ${this.#root}${dir}; cp -a ${paths.join(" ")} ${this.#root}${dir}/`);
  }

  addScript(path: string, text: string): void {
    sh(`mkdir -p $(dirname ${this.#root}${path})`);
    Deno.writeTextFileSync(this.#root + path, text);
    Deno.chmodSync(this.#root + path, 0o755);
  }

  #addLibrariesOf(path: string): void {
    sh(`cp -L --parents $(ldd ${path} | grep -o '/[^ ]*') ${this.#root}`);
  }

  /** The kernel of a package, and the system as it is now. */
  withKernel(deb: string, moreModules: readonly string[] = []): Kernel {
    const to = Deno.makeTempDirSync({ dir: this.dir }), root = this.#root;
    sh(`dpkg -x '${deb}' ${to}; rm -rf ${root}/modules; mkdir ${root}/modules; nr=10
      for name in ${[...MODULES, ...moreModules].join(" ")}; do
        nr=$((nr + 1))
        for file in $(find ${to} -name "$name.ko*"); do xz -dcf $file >${root}/modules/$nr.ko; done
      done
      cd ${root}; find . | cpio -o -H newc --quiet >${to}/initramfs`);
    return { image: sh(`ls ${to}/boot/vmlinuz*`).trim(), initramfs: `${to}/initramfs` };
  }
}

/** Fetches into `dir` the kernel that a package such as linux-image-cloud-amd64 stands for. */
export function fetchKernel(metapackage: string, dir: string): string {
  const [, name] = /Depends: (linux-image-\S+)/.exec(sh(`apt-cache depends ${metapackage}`)) ?? [];
  if (name === undefined) throw new Error(`${metapackage}: apt knows of no kernel for it`);
  return sh(`cd ${dir}; apt-get -qq download ${name} >&2; ls ${dir}/${name}_*.deb`).trim();
}

/** Of QEMU: software emulation, and no devices but those that are added. */
export const machineArguments = ({ image, initramfs }: Kernel, megabytes: number): string[] => [
  ...["-accel", "tcg", "-cpu", "max", "-smp", "2", "-m", `${megabytes}`, "-no-reboot"],
  ...["-nodefaults", "-display", "none", "-kernel", image, "-initrd", initramfs],
  ...["-append", "console=ttyS0 quiet panic=-1 mitigations=off cryptomgr.notests"],
];
