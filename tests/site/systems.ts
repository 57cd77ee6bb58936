/**
 * What the hosts of the test site boot: Debian, and a layer over it in which a package is
 * installed. Both take minutes to make, so they are kept below `HOME`, which may be removed while no
 * site runs.
 */

import { createHash } from "node:crypto";
import { existsSync } from "node:fs";

export const HOME = "/var/tmp/scoutfs-site";
const ROOT = new URL("../..", import.meta.url).pathname;
const PACKAGES = [
  "systemd,systemd-sysv,dbus,iproute2,procps,libisal2,plocate,nfs-kernel-server,udev,kmod",
  "needrestart,iputils-ping",
  // For the campaign's users and administrator.
  "python3,rsync,git,sqlite3,logrotate,samba,smbclient,age",
].join();
const SYSTEM = `${HOME}/debian-${createHash("sha1").update(PACKAGES).digest("hex").slice(0, 12)}`;

/** Runs a script on this machine and returns what it prints. Throws if it fails. */
export async function bash(script: string, ...args: string[]): Promise<string> {
  const { success, stdout, stderr } = await new Deno.Command("bash", {
    args: ["-euo", "pipefail", "-c", script, "bash", ...args],
    cwd: ROOT,
    stdin: "null",
  }).output();
  const [out, err] = [stdout, stderr].map((bytes) => new TextDecoder().decode(bytes).trim());
  if (!success) throw new Error(`${[script, ...args].join(" ")}\n${out}\n${err}`);
  return out;
}

/** Makes `path` by a script that fills the directory `$new`, unless it is there. */
async function made(path: string, what: string, script: string): Promise<string> {
  if (existsSync(path)) return path;
  console.log(`making ${what}`);
  await bash(`mkdir -p ${HOME}; exec 9>${path}.lock; flock 9; [ ! -e ${path} ] || exit 0
    new=${path}.new; rm -rf --one-file-system $new; mkdir $new
    ${script}
    mv $new ${path}`);
  return path;
}

/** The release of this machine, from the mirror that its apt uses. */
const system = (): Promise<string> =>
  made(
    SYSTEM,
    "the hosts' system",
    `. /etc/os-release
    mirror=$(apt-get indextargets --format '$(REPO_URI)' "Release: $VERSION_CODENAME" | sed -n 1p)
    debootstrap --variant=minbase --include=${PACKAGES} $VERSION_CODENAME $new "$mirror"`,
  );

/** The files of a package of Debian. It is not installed, which could start its services. */
export const unpacked = (name: string): Promise<string> =>
  made(
    `${HOME}/${name}`,
    `a copy of ${name}`,
    `cd $new; apt-get -qq download ${name}; dpkg -x *.deb .; rm *.deb`,
  );

/** A hash of the program's files, taken once: they may be edited while tests run. */
let checkout: string | undefined;

/** The Debian package of a commit, or of the checkout. */
export async function debianPackage(commit?: string): Promise<string> {
  const given = Deno.env.get("SCOUTFS_SITE_PACKAGE");
  if (commit === undefined && given !== undefined) return Deno.realPathSync(given);
  const contents =
    `git ls-files -co --exclude-standard -- . :!tests :!docs ':!*.md' | xargs cat | sha1sum`;
  const name = commit ?? (checkout ??= (await bash(contents)).slice(0, 12));
  const checkOut = `git clone -q . $new/source; cd $new/source; git checkout -q ${commit}`;
  const dir = await made(
    `${HOME}/package-${name}`,
    `the package of ${commit ?? "this checkout"}`,
    `${commit === undefined ? "" : checkOut}
    ${Deno.execPath()} run -A packaging/package.ts $new ${commit === undefined ? "deb" : ""}
    cd /; mv $new/*.deb $new/scoutfs.deb; rm -rf $new/source $new/*.{rpm,tgz}`,
  );
  return `${dir}/scoutfs.deb`;
}

/** The layers of a root disk on which the package `deb` is installed, as overlayfs takes them. */
export async function rootLayers(deb: string): Promise<string> {
  const lower = await system();
  const installed = await made(
    `${HOME}/installed-${
      (await bash('echo "$2" | cat - "$1" | sha1sum', deb, lower)).slice(0, 12)
    }`,
    "a root disk with that package",
    `mkdir $new/{upper,work,root}; cp "${deb}" $new/upper/scoutfs.deb
    unshare -m sh -ec "mount -t overlay root -o lowerdir=${lower},upperdir=$new/upper,workdir=$new/work $new/root
      mount -t proc proc $new/root/proc
      chroot $new/root sh -ec 'dpkg -i scoutfs.deb; rm scoutfs.deb; scoutfs --version'"`,
  );
  return `${installed}/upper:${lower}`;
}
