/**
 * NFS in front of an archive, in a guest of QEMU: the kernel's server with 8 threads and NFS-Ganesha,
 * each with the kernel's client. Readers of released files and writers who wait for space must leave
 * the server to the others, and get their data or their error in the end. Not part of the suite.
 * Needs root. Fetches what it needs by apt.
 *
 *     deno run -A tests/kernels/nfs.ts [readers|writers] [nfs4] [nfs3] [ganesha] [linux-image-6.12-cloud-amd64]
 */

import assert from "node:assert/strict";
import { freePort } from "../helpers/ports.ts";
import { ensurePackages, MOUNT_PACKAGES } from "../setup.ts";
import { type Guest, GUEST_INIT, Rack } from "./guests.ts";
import { say, showLogs, until } from "./steps.ts";
import { fetchKernel, GuestSystem, sh } from "./system.ts";

const MODULES = [
  ...["sunrpc", "grace", "lockd", "nfs_acl", "auth_rpcgss", "nfsd", "netfs", "fscache", "nfs"],
  ...["dns_resolver", "nfsv3", "nfsv4"],
];
const PACKAGES = ["nfs-kernel-server", "rpcbind", "nfs-ganesha-vfs"];
const FILES = [
  ...["/usr/sbin/exportfs", "/usr/sbin/rpc.mountd", "/usr/sbin/rpc.nfsd", "/sbin/mount.nfs"],
  ...["/sbin/rpcbind", "/usr/bin/ganesha.nfsd", "/usr/lib/x86_64-linux-gnu/ganesha/libfsalvfs.so"],
  ...["/etc/netconfig", "/etc/services", "/etc/protocols", "/etc/rpc"],
];
const GANESHA_PORT = 12049;
const DISK_BYTES = 2 ** 28;
/** More than the kernel's server has threads, and more than Ganesha's reads that are left to wait. */
const READERS = { kernel: 12, ganesha: 20 };

interface Client {
  readonly name: string;
  readonly server: keyof typeof READERS;
  readonly options: string;
}

const ALL_CLIENTS: readonly Client[] = [
  { name: "nfs4", server: "kernel", options: "vers=4.2" },
  { name: "nfs3", server: "kernel", options: "vers=3,nolock" },
  { name: "ganesha", server: "ganesha", options: `vers=4.1,port=${GANESHA_PORT}` },
];

const NAMED = ALL_CLIENTS.filter(({ name }) => Deno.args.includes(name));
const CLIENTS = NAMED.length > 0 ? NAMED : ALL_CLIENTS;

/** Both servers export a directory of the volume and one of ext4, under their own paths. */
const SERVERS = `
  mkdir -p /var/lib/nfs/ganesha /run/rpcbind /var/run/ganesha /ext4 /mnt/p; cd /tmp
  printf 'root:x:0:0::/:\\n_rpc:x:99:99::/:\\nnobody:x:65534:65534::/:\\n' >/etc/passwd
  ln -s /proc/mounts /etc/mtab; touch /var/lib/nfs/etab /var/lib/nfs/rmtab
  truncate -s 16M ext4; mke2fs -F ext4; mount -t ext4 -o loop ext4 /ext4
  mount -t nfsd nfsd /proc/fs/nfsd; rpcbind
  mkdir /top; mount -t tmpfs top /top; mkdir /top/p /top/ext4
  mount --bind /mnt/p /top/p; mount --bind /ext4 /top/ext4
  nr=0; for dir in /top /top/p /top/ext4; do
    exportfs -i -o rw,no_root_squash,no_subtree_check,fsid=$nr 127.0.0.1:$dir; nr=$((nr + 1))
  done
  rpc.mountd; rpc.nfsd --grace-time 10 --lease-time 10 8
  export_of() { echo "EXPORT { Export_Id = $1; Path = $2; Pseudo = $3; Access_Type = RW;
    Squash = No_Root_Squash; Attr_Expiration_Time = 0; FSAL { Name = VFS; } }"; }
  { echo "NFSv4 { Graceless = true; UseGetpwnam = true; }
    NFS_CORE_PARAM { Protocols = 4; Enable_RQUOTA = false; NFS_Port = ${GANESHA_PORT}; }"
    export_of 1 /mnt/p /p; export_of 2 /ext4 /ext4; } >ganesha.conf`;

const PROGRAM = new URL("../../scoutfs.ts", import.meta.url).pathname;

const configuration = (dir: string): string =>
  `mount = "${dir}/mnt"\nspool = "${dir}/tmp/spool"\nsettle = "0s"\ntarget.t.directory = "${dir}/tmp/t"\n`;

const namesOf = ({ name, server }: Client): string[] =>
  Array.from({ length: READERS[server] }, (_, i) => `${name}.${i}`);

/** A volume with released files, and its target. It is made here, since the guest is slow. */
function makeVolume(dir: string): void {
  const names = CLIENTS.flatMap((c) => [...namesOf(c), `${c.name}.changed`, `${c.name}.lost`]);
  Deno.mkdirSync(`${dir}/tmp`, { recursive: true });
  Deno.writeTextFileSync(`${dir}/archive.toml`, configuration(dir));
  sh(`cd ${dir}; mkdir mnt; export SCOUTFS_RUNTIME_DIR=$PWD/run SCOUTFS_STATE_DIR=$PWD/state
    scoutfs() { ${Deno.execPath()} run -A ${PROGRAM} "$@" >>log 2>&1 || { cat log >&2; return 1; }; }
    scoutfs mkfs -Q 0,127.0.0.1,${freePort()} --meta-size ${DISK_BYTES} --data-size 48M meta data
    scoutfs mount -o metadev_path=meta,quorum_slot_nr=0 data mnt; trap 'scoutfs umount mnt' EXIT
    head -c 100000 /dev/urandom >tmp/original; mkdir mnt/p
    for name in ${names.join(" ")} killed; do cp tmp/original mnt/p/$name; done
    for verb in init "run --once" "release -r mnt/p"; do scoutfs archive $verb -c archive.toml; done`);
}

function makeRack(dir: string): Rack {
  const system = new GuestSystem(dir, GUEST_INIT), made = `${dir}/made`;
  makeVolume(made);
  system.addFromPackages(PACKAGES, FILES);
  system.addCopies([`${made}/tmp/original`, `${made}/tmp/t`], "/tmp");
  system.addCopies(
    [new URL("nfs_watch.ts", import.meta.url).pathname],
    `${system.program}/dist/tests/kernels`,
  );
  system.addScript("/etc/archive.toml", configuration(""));
  system.addScript(
    "/bin/watch-waiters",
    `#!/bin/sh\ncd ${system.program}; export DENO_DIR=/var/cache/scoutfs
    exec bin/deno run -A --no-config --no-lock --node-modules-dir=manual dist/tests/kernels/nfs_watch.ts "$@"`,
  );
  const deb = fetchKernel(
    Deno.args.find((word) => word.startsWith("linux-")) ?? "linux-image-cloud-amd64",
    dir,
  );
  const rack = new Rack(dir, [system.withKernel(deb, MODULES)], DISK_BYTES);
  sh(`cp ${made}/meta ${rack.disks[0]}; cp ${made}/data ${rack.disks[1]}`);
  return rack;
}

/** Shell commands in the background, whose exit statuses are kept. */
class Jobs {
  constructor(private readonly guest: Guest, private readonly name: string) {}

  async start(commands: readonly string[]): Promise<this> {
    await this.guest.sh(
      `mkdir /tmp/${this.name}\n` +
        commands.map((command, i) =>
          `{ s=0; ${command} || s=$?; echo $s >/tmp/${this.name}/${i}; } >>/tmp/jobs.log 2>&1 &`
        ).join("\n"),
    );
    return this;
  }

  async statuses(): Promise<string[]> {
    const text = await this.guest.sh(`find /tmp/${this.name} -type f | xargs -r cat`);
    return text.split("\n").filter((line) => line !== "");
  }

  async end(count: number): Promise<string[]> {
    await until(`${this.name} to end`, async () => (await this.statuses()).length === count);
    return await this.statuses();
  }
}

const archive = (words: string): string => `scoutfs archive ${words} -c /etc/archive.toml`;

const startAgent = (guest: Guest): Promise<string> =>
  guest.sh(`${archive("run")} >/tmp/agent.log 2>&1 & echo $! >/tmp/agent
    until grep 'the keeper' /tmp/agent.log; do kill -0 $!; sleep 1; done`);

async function mountClient(guest: Guest, { name, options }: Client): Promise<void> {
  const top = options.includes("vers=3") ? "/top" : "";
  for (const dir of ["p", "ext4"]) {
    await guest.sh(`mkdir -p /${name}/${dir}
      timeout 300 mount.nfs 127.0.0.1:${top}/${dir} /${name}/${dir} -o ${options}`);
  }
}

async function waitingInodes(guest: Guest): Promise<Set<string>> {
  return new Set((await guest.sh("cat /tmp/waiting")).match(/\d+/g));
}

/** The limit only ends a hang. No `ls`: a client's `stat` waits for its own writes to that file. */
const othersAreServed = (guest: Guest, { name }: Client): Promise<string> =>
  guest.sh(`for i in 1 2; do
    timeout -s KILL 120 sh -ec "stat -f /${name}/ext4; echo $i >/${name}/ext4/${name}; echo /${name}/p/*"
    sleep 1
  done`);

async function prepare(guest: Guest): Promise<void> {
  await guest.powerOn();
  say(`Linux ${await guest.sh("uname -r")}`);
  await guest.sh("mount -t scoutfs -o metadev_path=/dev/vda,quorum_slot_nr=0 /dev/vdb /mnt");
  say("the volume is mounted");
  await guest.sh(
    `watch-waiters $(stat -c %i /mnt/p/*.lost) >/tmp/watch.log 2>&1 & echo $! >/tmp/watch
    ${SERVERS}
    until [ -e /tmp/waiting ]; do kill -0 $(cat /tmp/watch); sleep 1; done`,
  );
  if (CLIENTS.some(({ server }) => server === "ganesha")) {
    await guest.sh(`ganesha.nfsd -F -f /tmp/ganesha.conf -L /tmp/ganesha.log >/dev/console 2>&1 &
      echo $! >/tmp/ganesha
      until grep -s 'SERVER INITIALIZED' /tmp/ganesha.log; do kill -0 $!; sleep 1; done`);
  }
  say("the volume is exported");
  for (const client of CLIENTS) await mountClient(guest, client);
  say("the clients have mounted it");
}

/** No agent runs, which stands for a slow tape. */
async function readers(guest: Guest): Promise<void> {
  const jobs: [Jobs, number][] = [];
  let waiting = 0;
  for (const client of CLIENTS) {
    const dir = `/${client.name}/p`;
    const commands = namesOf(client).map((name) => `cmp /tmp/original ${dir}/${name}`);
    commands.push(
      `echo more | dd of=${dir}/${client.name}.changed bs=100000 seek=1 conv=notrunc,fsync`,
    );
    jobs.push([await new Jobs(guest, `readers.${client.name}`).start(commands), commands.length]);
    waiting += commands.length;
    await until("all recalls", async () => (await waitingInodes(guest)).size === waiting);
    say(`${client.name}: all recalls have begun`);
    await othersAreServed(guest, client);
    assert.deepEqual(await jobs.at(-1)![0].statuses(), [], "no reader has ended");
    say(
      `ok      ${client.name}: ${READERS[client.server]} readers and a writer wait, others do not`,
    );
  }
  await guest.sh("touch /tmp/stage");
  for (const [job, count] of jobs) assert.deepEqual(await job.end(count), Array(count).fill("0"));
  for (const { name } of CLIENTS) {
    await guest.sh(`{ cat /tmp/original; echo more; } | cmp - /mnt/p/${name}.changed`);
  }
  await guest.sh("rm /tmp/stage");
  say("ok      the files are staged, and all of them get through");
}

async function failedRecalls(guest: Guest): Promise<void> {
  const commands = CLIENTS.map(({ name }) =>
    `cat /${name}/p/${name}.lost 2>&1 | grep 'Input/output error'`
  );
  const jobs = await new Jobs(guest, "lost").start(commands);
  assert.deepEqual(await jobs.end(CLIENTS.length), CLIENTS.map(() => "0"));
  say("ok      a recall that fails is an error for each client");
}

/** With the target away nothing can be released, and the running agent holds writers back. */
async function writers(guest: Guest): Promise<void> {
  const waiting = async () => Number(await guest.sh("cat /mnt/.scoutfs/state/writers_waiting"));
  await startAgent(guest);
  await guest.sh(`mv /tmp/t /tmp/away; head -c 3000000 /dev/urandom >/tmp/large`);
  const fill = await new Jobs(guest, "fill").start([
    "(for i in $(seq 17); do cp /tmp/large /mnt/fill.$i || exit; done)",
  ]);
  await until("a writer to wait", async () => await waiting() > 0);
  const jobs: Jobs[] = [], count = READERS.kernel;
  await guest.sh("head -c 200000 /tmp/large >/tmp/medium");
  for (const client of CLIENTS) {
    const write = (i: number) =>
      `dd if=/tmp/medium of=/${client.name}/p/${client.name}.new.${i} bs=1M conv=fsync`;
    const before = await waiting();
    jobs.push(
      await new Jobs(guest, `writers.${client.name}`).start([...Array(count).keys()].map(write)),
    );
    await until(
      "more writers to wait than there are threads",
      async () => await waiting() > before + 8,
    );
    await othersAreServed(guest, client);
    say(`ok      ${client.name}: ${await waiting()} writers wait for space, others do not`);
  }
  await guest.sh("mv /tmp/away /tmp/t");
  for (const job of jobs) assert.deepEqual(await job.end(count), Array(count).fill("0"));
  assert.deepEqual(await fill.end(1), ["0"]);
  await guest.sh("for file in /mnt/p/*.new.*; do cmp /tmp/medium $file; done");
  say("ok      the target is back, and all of them get through");
}

/** The target is away, and the reader is killed. Then the host goes down. */
async function shutDown(guest: Guest): Promise<void> {
  await guest.sh(
    `mv /tmp/t /tmp/away; cat /${CLIENTS[0].name}/p/killed >/dev/null 2>&1 & echo $! >/tmp/reader`,
  );
  const ino = await guest.sh("stat -c %i /mnt/p/killed");
  await until("the recall", async () => (await waitingInodes(guest)).has(ino));
  await guest.sh(`kill -9 $(cat /tmp/reader); cd /
    ends() { kill $1; timeout 120 sh -c "while kill -0 $1; do sleep 1; done"; }
    [ ! -e /tmp/ganesha ] || ends $(cat /tmp/ganesha); ends $(cat /tmp/watch)
    timeout -s KILL 120 rpc.nfsd 0; exportfs -au; exportfs -f; umount /top/p
    [ ! -e /tmp/agent ] || ends $(cat /tmp/agent); timeout -s KILL 120 umount /mnt
    while ls /run/scoutfs/mounts/*.json; do sleep 1; done
    if dmesg | grep 'non-standard errno\\|blocked for more'; then exit 1; fi
    if grep defect /run/scoutfs/mount.log; then exit 1; fi`);
  say("ok      both servers stop and the volume unmounts while a recall hangs");
}

async function main(dir: string): Promise<boolean> {
  await using rack = makeRack(dir);
  const [guest] = rack.guests;
  try {
    await prepare(guest);
    if (!Deno.args.includes("writers")) {
      await failedRecalls(guest);
      await readers(guest);
    }
    if (!Deno.args.includes("readers")) await writers(guest);
    await shutDown(guest);
  } catch (e) {
    say(`FAILED  ${e}`);
    await showLogs([guest]);
    return false;
  }
  say("all is well");
  return true;
}

ensurePackages([...MOUNT_PACKAGES, "qemu", "busybox", "cpio", "xz"]);
const dir = Deno.makeTempDirSync({ prefix: "scoutfs-nfs-" });
let well = false;
try {
  well = await main(dir);
} finally {
  Deno.removeSync(dir, { recursive: true });
}
Deno.exit(well ? 0 : 1);
