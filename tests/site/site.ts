/**
 * A site of hosts with real systemd, set up by the commands of the manual: one volume at /mnt/vol on
 * shared disks, a cluster key, a fence command that restarts hosts, and an archive.
 *
 * All of its state is in its directory, so that one process can make it and another use it. The
 * hosts share this machine's kernel: a power cut loses what processes held in memory, but nothing
 * that was written to a disk.
 */

import { existsSync } from "node:fs";
import { pause } from "../../fs/sys/pause.ts";
import { ensurePackages } from "../setup.ts";
import { setUpByPages } from "./pages.ts";
import { bash, debianPackage, HOME, rootLayers } from "./systems.ts";

const MACHINE = new URL("machine.sh", import.meta.url).pathname;
/** A host that shuts down stops all its processes. nsenter(1) then stops too, and would never reap. */
const ENTER = `nsenter "$@" & pid=$!
  while sleep 1; do kill -CONT $pid; done &>/dev/null &
  trap "kill $! 2>/dev/null || true" EXIT; wait $pid`;
/** What takes longer hangs. */
const HANG_SECONDS = 300;
/** How long to wait for the output of a script that was killed. */
const KILL_MS = 2000;
/** What systemd says when it has given up waiting for something. */
export const GIVEN_UP = /timed out|with signal SIGKILL|ordering cycle/i;
/**
 * When a mount's process is gone, systemd at once kills its watchdog, if that shell has not had a
 * processor yet. Nothing has waited then, and the watchdog has nothing left to do.
 */
const WATCHDOG_OF_KILLED_MOUNT =
  /(scoutfs@\S+): Main process exited, code=killed.*\n.* \1: Killing process \d+ \(sh\) .*/g;

/** Returns the lines of systemd's journal in which it has lost its patience. */
export const linesOfGivingUp = (journal: string): string[] =>
  journal.replace(WATCHDOG_OF_KILLED_MOUNT, "").split("\n").filter((line) => GIVEN_UP.test(line));

export class Hang extends Error {}

export interface SiteOptions {
  /** How each host mounts the volume at boot. The first three are members. */
  readonly hosts: readonly Way[];
  /** The package; that of this checkout unless it is given. */
  readonly deb?: string;
  readonly archive?: boolean;
  /** Further options of every mount. */
  readonly mountOptions?: readonly string[];
  readonly beforeBoot?: (site: Site) => Promise<void>;
  /** The hosts only boot, and have the mock of `ipmitool`: the test sets them up. */
  readonly isBare?: boolean;
  /** Each host reaches the disks by paths that can fail (`signalPath`), which costs processor time. */
  readonly hasPaths?: boolean;
}

/** With "setup", which must be the way of all hosts or none, the manual's commands set them up. */
export type Way = "setup" | "unit" | "fstab" | "nofail";

export type Disk = "meta" | "data";

export async function until(
  what: string,
  holds: () => boolean | Promise<boolean>,
  seconds = HANG_SECONDS,
): Promise<void> {
  const end = performance.now() + seconds * 1000;
  while (!await holds()) {
    if (performance.now() > end) throw new Error(`waited in vain until ${what}`);
    await pause(250);
  }
}

/** Notes a fence command's request. */
const NOTE = `#!/bin/sh
nr=\${SCOUTFS_FENCED_REQ_IP##*.}
echo "host$nr $SCOUTFS_FENCED_REQ_RID $([ -e /site/power/$nr.on ] && echo on || echo off)" >>/site/fenced
`;
/** Does as docs/filesystem/fencing.md advises. */
const FENCE = `#!/bin/sh
/site/bin/note
PATH=/site/bin:$PATH SCOUTFS_FENCE_DIR=/site exec /usr/lib/scoutfs/packaging/fence/ipmi --restart
`;
/** A host's controller is named by the host's number. */
const IPMITOOL = `#!/bin/sh
power=/site/power/$(echo "$*" | sed 's/.* -H \\([0-9]*\\) .*/\\1/')
case $* in
*off) [ ! -e $power.on ] || [ -e $power.cut ] || { echo host\${power##*/} >>/site/switched-off; : >$power.cut; } ;;
*on) : >>$power.on ;;
*status) echo Chassis Power is $([ -e $power.on ] && echo on || echo off) ;;
esac
`;

export class Host {
  readonly name: string;
  /** Its root disk, also while it is off. */
  readonly root: string;
  readonly #power: string;

  constructor(site: string, readonly nr: number) {
    this.name = `host${nr}`;
    this.root = `${site}/${this.name}/root`;
    this.#power = `${site}/shared/power/${nr}`;
  }

  get isOn(): boolean {
    return existsSync(`${this.#power}.on`);
  }

  /** The name of the unit scoutfs@ that mounts its volume, or undefined if fstab does. */
  get unit(): string | undefined {
    return ["vol", "v"].find((name) => existsSync(`${this.root}/etc/scoutfs/${name}.conf`));
  }

  /** Whether the manual's commands have set it up. */
  get isBySetup(): boolean {
    return this.unit === "vol";
  }

  /** Sends a signal to its path to a disk. tests/helpers/slowdisk.c says what each one does. */
  signalPath(disk: Disk, signal: Deno.Signal): void {
    Deno.kill(Number(Deno.readTextFileSync(`${this.root}/../${disk}.path.pid`)), signal);
  }

  /** The arguments of nsenter(1) that run a program as its root. */
  entering(): string[] {
    const init = this.isOn ? Deno.readTextFileSync(`${this.#power}.on`).trim() : "";
    if (init === "") throw new Error(`${this.name} is off`);
    return [
      "-at",
      init,
      "env",
      "-i",
      "PATH=/usr/local/bin:/usr/sbin:/usr/bin",
      "HOME=/root",
      "LC_ALL=C",
    ];
  }

  /** Runs a script as its root, and returns what it prints. Throws if it fails. */
  async sh(script: string, seconds = HANG_SECONDS): Promise<string> {
    const limit = ["timeout", "-sKILL", `${seconds}`];
    const ran = bash(ENTER, ...this.entering(), ...limit, "bash", "-ec", script);
    // A service that the script has started outlives it, and keeps its output open.
    const { promise: deadline, resolve } = Promise.withResolvers<null>();
    const timer = setTimeout(() => resolve(null), 1000 * seconds);
    const output = await Promise.race([ran, deadline]).finally(() => clearTimeout(timer));
    if (output !== null) return output;
    // `timeout` is killing the script just now. Its output may tell what it was waiting for.
    const killed = ran.then(
      () => script,
      ({ message }: Error) => message.slice(message.indexOf(script)),
    );
    const said = await Promise.race([killed, pause(KILL_MS).then(() => script)]);
    throw new Hang(`no end in ${seconds} s: ${said}`);
  }

  succeeds(script: string): Promise<boolean> {
    return this.sh(script, 20).then(() => true, () => false);
  }

  until(script: string): Promise<void> {
    return until(`${this.name}: ${script}`, () => this.succeeds(script));
  }

  /** Returns when users can log in. */
  async boot(): Promise<void> {
    Deno.writeTextFileSync(`${this.#power}.on`, "", { append: true });
    await this.until("systemctl is-active systemd-user-sessions");
  }

  mounted(): Promise<void> {
    return this.until("findmnt -t fuseblk.scoutfs /mnt/vol && ls /mnt/vol");
  }

  async poweroff(): Promise<void> {
    // The shutdown may end the command itself.
    await this.succeeds("systemctl poweroff");
    await until(`${this.name} is off`, () => !this.isOn);
  }

  async reboot(): Promise<void> {
    const boot = "/proc/sys/kernel/random/boot_id", before = await this.sh(`cat ${boot}`);
    await this.succeeds("systemctl reboot");
    await this.until(`grep -v ${before} ${boot}; systemctl is-active systemd-user-sessions`);
  }

  async cutPower(): Promise<void> {
    Deno.writeTextFileSync(`${this.#power}.cut`, "");
    await until(`${this.name} is off`, () => !this.isOn);
  }

  /** The id of its mount. */
  rid(): Promise<string> {
    return this.sh(`grep -ho '"rid":"[0-9a-f]*' /run/scoutfs/mounts/*.json | cut -d'"' -f4`);
  }

  /** `kill -9` of the mount's process, right after the script `first`. Returns when it is gone. */
  async killMount(first = ""): Promise<void> {
    await this.sh(`pid=$(grep -ho '"pid":[0-9]*' /run/scoutfs/mounts/*.json | cut -d: -f2)
      ${first}
      kill -9 $pid; while [ -e /proc/$pid ]; do sleep 0.1; done`);
  }

  /** The lines in which its systemd has lost its patience. */
  async givenUp(): Promise<string[]> {
    return linesOfGivingUp(await this.journal("_PID=1"));
  }

  /** Its journal of all boots, also while it is off. */
  journal(...args: string[]): Promise<string> {
    return bash(
      'journalctl -q --no-pager "$@"',
      `--directory=${this.root}/var/log/journal`,
      ...args,
    );
  }
}

export class Site implements AsyncDisposable {
  readonly dir: string;
  /** The network namespace that has its LAN, the bridge `lan`. */
  readonly network: string;
  readonly hosts: Host[] = [];

  /** The site of that name, as it is. */
  constructor(name: string) {
    // An empty one would be all of `HOME`, which `remove` would take with it.
    if (!/^\w+$/.test(name)) {
      throw new Error(`'${name}' is no name for a site: use letters and digits`);
    }
    this.dir = `${HOME}/${name}`;
    this.network = `scoutfs-${name}`;
    for (let nr = 1; existsSync(`${this.dir}/host${nr}`); nr++) {
      this.hosts.push(new Host(this.dir, nr));
    }
  }

  /** Returns when all hosts have the volume mounted. */
  static async create(name: string, options: SiteOptions): Promise<Site> {
    ensurePackages(["nspawn", "debootstrap", "iproute"]);
    if (options.hasPaths) ensurePackages(["fusedev", "gxx", "pkgconfig"]);
    const layers = await rootLayers(options.deb ?? await debianPackage());
    const dir = `${HOME}/${name}`, count = options.hosts.length;
    if (existsSync(dir)) throw new Error(`the site ${name} exists already`);
    try {
      await bash(
        '"$@"',
        MACHINE,
        "build",
        dir,
        `${count}`,
        layers,
        options.hasPaths ? "paths" : "",
      );
      const site = new Site(name);
      await site.each(prepare);
      await options.beforeBoot?.(site);
      await site.each((host) => host.boot());
      await site.#setUp(options);
      return site;
    } catch (e) {
      await new Site(name).remove();
      throw e;
    }
  }

  async #setUp({ hosts: ways, archive, isBare, mountOptions = [] }: SiteOptions): Promise<void> {
    const [first] = this.hosts;
    const share = (name: string, text: string) =>
      Deno.writeTextFileSync(`${this.dir}/shared/${name}`, text, { mode: 0o755 });
    share("fence", FENCE);
    share("bin/note", NOTE);
    share("bin/ipmitool", IPMITOOL);
    share("bmc", this.hosts.map(({ nr }) => `10.77.0.${nr} ${nr}\n`).join(""));
    share("bmc.password", "none\n");
    if (isBare) return;
    if (ways[0] === "setup") await setUpByPages(this, mountOptions);
    else {
      await first.sh(`(umask 077; head -c 32 /dev/urandom | base64 >/site/cluster.key)
        scoutfs ${this.#mkfs} /dev/sdb /dev/sdc`);
      for (const host of this.hosts) await host.sh(mounting(host, ways[host.nr - 1], mountOptions));
    }
    if (!archive) return;
    await first.sh(`scoutfs archive init --mount /mnt/vol --directory /site/archive
      cp /etc/scoutfs/archive.toml /site`);
    await this.each((host) =>
      host.sh("cp /site/archive.toml /etc/scoutfs; systemctl enable --now scoutfs-archive")
    );
  }

  /** Does the same with all hosts at once. */
  each<T>(act: (host: Host) => Promise<T>): Promise<T[]> {
    return Promise.all(this.hosts.map(act));
  }

  /** Boots what is off, and returns when all hosts have the volume mounted. */
  async boot(): Promise<void> {
    await this.each((host) => host.boot());
    await this.each((host) => host.mounted());
  }

  /** Stops all processes of a host and unplugs it, as if it were a suspended guest. Returns what wakes it. */
  async suspend(host: Host): Promise<() => Promise<unknown>> {
    const set = (signal: string, link: string) =>
      bash(`init=$(cat ${this.dir}/shared/power/${host.nr}.on)
        ip -n ${this.network} link set vb-${host.name} ${link}
        cd /proc; for pid in [0-9]*; do
          [ ! $pid/ns/pid -ef $init/ns/pid ] || kill -${signal} $pid || true
        done`);
    await set("STOP", "nomaster");
    return () => set("CONT", "master lan");
  }

  /** The requests that the fence command has got, as "hostN RID on", or "… off" for a host that was. */
  fenced(): string[] {
    return this.#linesOf("fenced");
  }

  /** A host's name for each time that its controller has cut its power. */
  switchedOff(): string[] {
    return this.#linesOf("switched-off");
  }

  #linesOf(name: string): string[] {
    const path = `${this.dir}/shared/${name}`;
    return existsSync(path) ? Deno.readTextFileSync(path).trim().split("\n") : [];
  }

  get dataBytes(): number {
    return Deno.statSync(`${this.dir}/data.img`).size;
  }

  /** Every host sees the new size. */
  async resizeDataDisk(bytes: number): Promise<void> {
    await bash(
      `cd ${this.dir}; truncate -s ${bytes} data.img; shopt -s nullglob
      for disk in host*/data.path/disk; do stat --cached=never $disk; done
      cat host*/data | xargs -n1 losetup -c`,
    );
  }

  /** Throws unless the volume, which nobody has mounted, is sound. */
  fsck(): Promise<void> {
    return this.#onDisks("fsck -n");
  }

  /** Makes an empty volume in place of the one that nobody has mounted. */
  replaceVolume(): Promise<void> {
    return this.#onDisks(`${this.#mkfs} -ff`);
  }

  get #mkfs(): string {
    if (this.hosts.length > 1) return "mkfs -A -Q 2";
    return this.hosts[0].isBySetup ? "mkfs -A" : "mkfs -A -Q 1";
  }

  async #onDisks(command: string): Promise<void> {
    const disks = `$(cat ${this.dir}/host1/{meta,data})`;
    await bash(`${Deno.execPath()} run -A scoutfs.ts ${command} ${disks}`);
  }

  /** The end of each host's journal, for the report of a failure. */
  async lastWords(): Promise<string> {
    const journals = await this.each((host) => host.journal("-n2000", "-oshort-precise"));
    const tail = (text: string) =>
      text.split("\n").filter((line) => /scoutfs|mnt.vol|remote file/i.test(line)).slice(-60);
    return journals.flatMap(tail).join("\n");
  }

  async remove(): Promise<void> {
    await bash('"$@"', MACHINE, "remove", this.dir);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.remove();
  }
}

/** A name is not used twice, because the hardware of a removed site takes a moment to end. */
let sitesMade = 0;

/** Runs a test on a new site, and prints the hosts' last words if it fails. */
export async function withSite(options: SiteOptions, test: (site: Site) => Promise<void>) {
  await using site = await Site.create(`test${Deno.pid}_${++sitesMade}`, options);
  try {
    await test(site);
  } catch (e) {
    console.log(await site.lastWords());
    throw e;
  }
}

/** What installing the operating system would have done. */
function prepare({ root, name, nr }: Host): Promise<string> {
  return bash(`cd ${root}; mkdir -p mnt/vol srv/disks var/log/journal
    echo ${name} >etc/hostname; rm -f etc/machine-id; systemd-id128 new >etc/machine-id
    echo 'alice:x:1000:1000::/:/bin/sh' >>etc/passwd; : >etc/fstab
    printf '[Match]\\nName=host0\\n[Network]\\nAddress=10.77.0.${nr}/24\\nLinkLocalAddressing=no\\n' \\
      >etc/systemd/network/10-lan.network
    systemctl -q --root=. enable systemd-networkd; systemctl -q --root=. disable nfs-server smbd nmbd samba-ad-dc
    systemctl -q --root=. mask {plocate-updatedb,apt-daily,apt-daily-upgrade,e2scrub_all,logrotate}.timer
    # In a container no udev makes nodes, and systemd leaves out lines of fstab that begin with /dev.
    for i in $(seq 0 255); do echo "b /dev/loop$i 0600 - - - 7:$i"; done >etc/tmpfiles.d/loop.conf
    ln -s /dev/sdb srv/disks/meta; ln -s /dev/sdc srv/disks/data`);
}

/** As docs/filesystem/cluster.md and mounting.md have it. */
function mounting({ nr }: Host, way: Way, further: readonly string[]): string {
  const options = [
    `server_addr=10.77.0.${nr}`,
    "cluster_key=/etc/scoutfs/cluster.key",
    "fence_run=/etc/scoutfs/fence",
    ...further,
  ].join();
  const common = `mkdir -p /etc/scoutfs; cp -p /site/{cluster.key,fence} /etc/scoutfs
    systemctl start network-online.target`;
  if (way === "unit") {
    return `${common}
      printf '%s\\n' METADATA=/srv/disks/meta DATA=/srv/disks/data MOUNTPOINT=/mnt/vol \\
        OPTIONS=${options} >/etc/scoutfs/v.conf
      systemctl enable --now scoutfs@v`;
  }
  const generic = way === "nofail" ? "_netdev,nofail" : "_netdev";
  return `${common}
    echo /srv/disks/data /mnt/vol scoutfs metadev_path=/srv/disks/meta,${options},${generic} 0 0 >>/etc/fstab
    systemctl daemon-reload; mount /mnt/vol`;
}
