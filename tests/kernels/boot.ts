/**
 * Boots Linux kernels of Debian's packages in QEMU, under emulation, and uses a volume in each: makes one,
 * mounts it, works with files, unmounts, mounts again, checks. Not part of the suite: a kernel takes
 * minutes.
 *
 *     apt-get download linux-image-6.1.0-50-cloud-amd64
 *     deno run -A tests/kernels/boot.ts linux-image-*.deb
 *
 * Needs the packages qemu-system-x86, busybox-static, cpio and xz-utils.
 */

import { GuestSystem, type Kernel, machineArguments } from "./system.ts";

const BOOT_MS = 20 * 60_000;

/** What the booted system does. Each line that begins with `==` is printed here. */
const INIT = `cd /tmp
say() { echo "== $*"; }
end() { say "$1"; cat /run/scoutfs/mount.log 2>/dev/null | tail -20; poweroff -f; }
must() { "$@" >out 2>&1 || { cat out; end "FAILED: $*"; }; }
say "Linux $(uname -r)"
must scoutfs mkfs -Q 0,127.0.0.1,47000 --size 256M meta data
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
must scoutfs walk-inodes -p /mnt meta_seq 0 -- -1
say "$(grep -vc '^#' out) inodes in the index"
cd /tmp
server() { sed 's/.*"pid":\\([0-9]*\\).*/\\1/' /run/scoutfs/mounts/*.json; }
ends() {
  for i in $(seq 60); do grep -Eqs '^(State:.[^Z]|Threads:.([2-9]|1.))' /proc/$1/status || return 0; sleep 1; done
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
must scoutfs fsck -n meta data
end "all is well"
`;

/** Boots one kernel; true when all was well. */
async function boot(kernel: Kernel): Promise<boolean> {
  const child = new Deno.Command("qemu-system-x86_64", {
    args: [...machineArguments(kernel, 4096), "-serial", "stdio"],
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
  const system = new GuestSystem(dir, INIT);
  let well = Deno.args.length > 0;
  for (const deb of Deno.args) well = await boot(system.withKernel(deb)) && well;
  Deno.exitCode = well ? 0 : 1;
} finally {
  Deno.removeSync(dir, { recursive: true });
}
