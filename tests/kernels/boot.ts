/**
 * Boots Linux kernels of Debian's packages in QEMU, under emulation, and uses a volume in each: makes one,
 * mounts it, works with files, unmounts, mounts again, checks. Not part of the suite: a kernel takes
 * minutes.
 *
 *     apt-get download linux-image-6.1.0-50-cloud-amd64
 *     deno run -A tests/kernels/boot.ts linux-image-*.deb
 *
 * Needs the packages qemu-system-x86, busybox-static, cpio and xz-utils. The system in memory is
 * busybox, this program as `install-mount-helper` copies it, and the libraries of its runtime.
 */

const ROOT = new URL("../..", import.meta.url).pathname;
const BOOT_MS = 20 * 60_000;

/** What the booted system does. Each line that begins with `==` is printed here. */
const INIT = `#!/bin/sh
export PATH=/bin:/sbin HOME=/ DENO_NO_UPDATE_CHECK=1
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t devtmpfs dev /dev
mount -t tmpfs -o size=1500m tmpfs /tmp; mkdir -p /run /mnt /var/cache
for m in /modules/*.ko; do [ -e $m ] && insmod $m; done
ip link set lo up
cd /tmp
scoutfs=/lib/scoutfs/packaging/launcher.sh
say() { echo "== $*"; }
end() { say "$1"; cat /run/scoutfs/mount.log 2>/dev/null | tail -20; poweroff -f; }
must() { "$@" >out 2>&1 || { cat out; end "FAILED: $*"; }; }
say "Linux $(uname -r)"
must $scoutfs mkfs -Q 0,127.0.0.1,47000 --size 256M meta data
must /sbin/mount.scoutfs data /mnt -o rw,relatime,metadev_path=meta,quorum_slot_nr=0
say "$(grep /mnt /proc/mounts)"
cd /mnt
must mkdir -p a/b c
seq 20000 >a/numbers; ln a/numbers c/again; ln -s ../a/numbers c/link; cp -r a c/copy
dd if=/dev/urandom of=big bs=64k count=64 2>/dev/null; echo one >log; echo two >>log
mv a/b c/b; rm c/again; chmod 640 log; must sync log
sums=$(find . -type f | sort | xargs cksum | cksum); names=$(ls -lR | grep -v ^total | cksum)
cd /tmp
must umount /mnt
must /sbin/mount.scoutfs data /mnt -o metadev_path=meta,quorum_slot_nr=0
cd /mnt
[ "$sums" = "$(find . -type f | sort | xargs cksum | cksum)" ] || end "FAILED: contents differ"
[ "$names" = "$(ls -lR | grep -v ^total | cksum)" ] || end "FAILED: names or attributes differ"
must $scoutfs walk-inodes -p /mnt meta_seq 0 -- -1
say "$(grep -vc '^#' out) inodes in the index"
cd /tmp
server() { sed 's/.*"pid":\\([0-9]*\\).*/\\1/' /run/scoutfs/mounts/*.json; }
ends() {
  for i in $(seq 60); do grep -qs '^State:.[^Z]' /proc/$1/task/*/status || return 0; sleep 1; done
  cat /proc/$1/task/*/stack; return 1
}
pid=$(server); kill $pid; must ends $pid
# As when a container is killed: the mount is the last process of its namespace, its watchdog is gone.
must unshare -m /sbin/mount.scoutfs data /mnt -o metadev_path=meta,quorum_slot_nr=0
pid=$(server); must kill -9 $(cat /proc/$pid/task/*/children); sleep 1; kill -9 $pid; must ends $pid
say "SIGTERM and kill -9 end it"
must /sbin/mount.scoutfs data /mnt -o metadev_path=meta,quorum_slot_nr=0
pid=$(server); must umount /mnt; must ends $pid
grep "warning\\|error" /run/scoutfs/mount.log | cut -d' ' -f4- | sort -u | while read -r line; do say "log: $line"; done
must $scoutfs fsck -n meta data
end "all is well"
`;

function sh(script: string): string {
  const { success, stdout, stderr } = new Deno.Command("bash", {
    args: ["-euc", script],
    stdout: "piped",
    stderr: "piped",
  }).outputSync();
  const text = new TextDecoder();
  if (!success) throw new Error(`${script}: ${text.decode(stderr)}`);
  return text.decode(stdout);
}

/** The system in memory, but for the kernel's modules. */
function makeSystem(dir: string): void {
  sh(`mkdir -p ${dir}/{bin,sbin,lib,lib64,proc,sys,dev,tmp,modules}
    cp $(command -v busybox) ${dir}/bin/busybox
    for name in $(busybox --list); do [ -e ${dir}/bin/$name ] || ln -s busybox ${dir}/bin/$name; done
    ${Deno.execPath()} run -A ${ROOT}scoutfs.ts install-mount-helper -d ${dir}/sbin
    sed -i "s#${dir}/#/#g" ${dir}/sbin/*
    ldd ${Deno.execPath()} | grep -o '/[^ ]*' | sort -u | while read -r file; do
      mkdir -p ${dir}$(dirname $file); cp -L $file ${dir}$file
    done
    cp -L /lib/*-linux-gnu/libc.so.6 ${dir}/lib/ || true`);
  Deno.writeTextFileSync(`${dir}/init`, INIT, { mode: 0o755 });
  Deno.chmodSync(`${dir}/init`, 0o755);
}

/** Boots one kernel; true when all was well. */
async function boot(deb: string, system: string, dir: string): Promise<boolean> {
  sh(`rm -rf ${dir}/kernel ${system}/modules/*; dpkg -x '${deb}' ${dir}/kernel
    for name in fuse loop; do
      for file in $(find ${dir}/kernel -name "$name.ko*"); do
        case $file in
        *.xz) xz -dc $file >${system}/modules/$name.ko ;;
        *) cp $file ${system}/modules/ ;;
        esac
      done
    done
    cd ${system}; find . | cpio -o -H newc --quiet >${dir}/initramfs`);
  const kernel = sh(`ls ${dir}/kernel/boot/vmlinuz*`).trim();
  const child = new Deno.Command("qemu-system-x86_64", {
    args: [
      ...["-accel", "tcg", "-cpu", "max", "-smp", "2", "-m", "4096", "-nographic", "-no-reboot"],
      ...["-nic", "none", "-kernel", kernel, "-initrd", `${dir}/initramfs`],
      ...["-append", "console=ttyS0 quiet panic=-1"],
    ],
    stdin: "null",
    stdout: "piped",
    stderr: "inherit",
  }).spawn();
  const timer = setTimeout(() => child.kill("SIGKILL"), BOOT_MS);
  let all = "", shown = 0;
  const decoder = new TextDecoder();
  for await (const bytes of child.stdout) {
    all += decoder.decode(bytes, { stream: true });
    const lines = all.split(/\r?\n/).slice(0, -1);
    for (const line of lines.slice(shown)) {
      const said = /== (.*)/.exec(line)?.[1];
      if (said !== undefined) console.log(said);
    }
    shown = lines.length;
  }
  clearTimeout(timer);
  const well = all.includes("== all is well");
  if (!well) console.log(all.split("\n").slice(-60).join("\n"));
  return well;
}

const dir = Deno.makeTempDirSync({ prefix: "scoutfs-kernels-" });
try {
  makeSystem(`${dir}/system`);
  let well = Deno.args.length > 0;
  for (const deb of Deno.args) well = await boot(deb, `${dir}/system`, dir) && well;
  Deno.exitCode = well ? 0 : 1;
} finally {
  Deno.removeSync(dir, { recursive: true });
}
