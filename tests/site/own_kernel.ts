/**
 * One boot of a host with a kernel of its own, Debian's User-Mode Linux, for what a container lacks: the
 * kernel's NFS server, udev, and the units of devices.
 *
 * It boots a copy of the host's root disk, and has the site's two disks and /site. It has no network to
 * the other hosts, so it serves a site of one host.
 */

import type { Host, Site } from "./site.ts";
import { bash, unpacked } from "./systems.ts";

/** What takes longer hangs. */
const HANG_SECONDS = 900;

const TRIAL = `[Unit]
After=multi-user.target
RequiresMountsFor=/site
SuccessAction=poweroff
FailureAction=poweroff
[Service]
Type=oneshot
Environment=LC_ALL=C
ExecStart=bash -exu /trial
ExecStartPost=echo the trial has passed
`;

const KERNEL_ARGUMENTS = "mem=2G root=/dev/ubda rw quiet con=null con0=null,fd:1 " +
  "systemd.wants=trial.service " +
  "systemd.mask=getty.target systemd.mask=e2scrub_reap.service";

const BOOT = `root=$1 site=$2 kernel=$3 disk=$2/own.img
  truncate -s 2G $disk; mkfs.ext4 -qF -d $root $disk
  mkdir $site/own; mount -o loop $disk $site/own; cd $site/own
  cp -a $kernel/usr/lib/uml/modules lib/; chroot . depmod $(ls lib/modules)
  printf %s "$4" >trial; printf %s "$5" >etc/systemd/system/trial.service
  printf 'KERNEL=="ubd%s", SYMLINK+="sd%s"\\n' b b c c >etc/udev/rules.d/disks.rules
  # Each system call is slow there, and udev would take minutes for all terminals.
  sed -i '/^ExecStart/s/$/ -s block -s net/' lib/systemd/system/systemd-udev-trigger.service
  echo DefaultDeviceTimeoutSec=${HANG_SECONDS} >>etc/systemd/system.conf
  sed -i 's|/srv/disks/meta|/dev/sdb|; s|/srv/disks/data|/dev/sdc|' etc/fstab
  echo "site /site hostfs $site/shared 0 0" >>etc/fstab; rm etc/tmpfiles.d/loop.conf
  printf '[NetDev]\\nName=host0\\nKind=dummy\\n' >etc/systemd/network/lan.netdev
  cd /; umount $site/own
  TMPDIR=/dev/shm timeout -sKILL ${HANG_SECONDS} $kernel/usr/bin/linux.uml ${KERNEL_ARGUMENTS} uml_dir=$site \\
    ubda=$disk ubdb=$(cat $site/host1/meta) ubdc=$(cat $site/host1/data) >$site/own.console 2>&1 ||
    echo "the kernel has ended with status $?"
  mount -o loop $disk $site/own
  journalctl -q --no-pager -b -oshort-monotonic --directory=$site/own/var/log/journal`;

/**
 * Powers the host off and boots it so. Runs `script` when it is up, and then powers it off in good order.
 * Returns the journal of that boot, and throws if the script fails.
 */
export async function onOwnKernel(site: Site, host: Host, script: string): Promise<string> {
  const kernel = await unpacked("user-mode-linux");
  await host.poweroff();
  const args = [host.root, site.dir, kernel, script, TRIAL];
  // The kernel's processes end with their namespace.
  const journal = await bash(
    'unshare -mpf --mount-proc --kill-child bash -euc "$@"',
    BOOT,
    "boot",
    ...args,
  );
  if (journal.includes(": the trial has passed") && !journal.startsWith("the kernel has ended")) {
    return journal;
  }
  throw new Error(`${Deno.readTextFileSync(`${site.dir}/own.console`).slice(-4000)}\n${journal}`);
}
