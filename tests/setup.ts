/**
 * Installs the Debian packages that a task needs, or says which are missing.
 *
 * A package counts as present when its probe file exists, so that a machine which got the same
 * program elsewhere is left alone.
 */

import { existsSync, readdirSync } from "node:fs";

interface Package {
  name: string;
  /** Any one of these paths proves it; a trailing `*` matches a file name's beginning. */
  probes: string[];
}

const libraries = [
  "/usr/lib/x86_64-linux-gnu",
  "/usr/lib/aarch64-linux-gnu",
  "/usr/lib64",
  "/usr/lib",
];
const inLibraries = (start: string) => libraries.map((dir) => `${dir}/${start}*`);
const program = (name: string) =>
  ["/usr/bin/", "/usr/sbin/", "/bin/", "/sbin/"].map((d) => d + name);

const PACKAGES = {
  fuse3: { name: "fuse3", probes: program("fusermount3") },
  // The library's own package is named after its version (libfuse3-3, libfuse3-4); fuse3 brings it.
  libfuse: {
    name: "fuse3",
    probes: [...inLibraries("libfuse3.so.3"), ...inLibraries("libfuse3.so.4")],
  },
  isal: { name: "libisal2", probes: inLibraries("libisal.so.2") },
  openssl: { name: "openssl", probes: program("openssl") },
  zstd: { name: "zstd", probes: program("zstd") },
  age: { name: "age", probes: program("age-keygen") },
  attr: { name: "attr", probes: program("setfattr") },
  acl: { name: "acl", probes: program("setfacl") },
  stress: { name: "stress-ng", probes: program("stress-ng") },
  fio: { name: "fio", probes: program("fio") },
  xfsio: { name: "xfsprogs", probes: program("xfs_io") },
  ext4: { name: "e2fsprogs", probes: program("mkfs.ext4") },
  python: { name: "python3", probes: program("python3") },
  bsdtar: { name: "libarchive-tools", probes: program("bsdtar") },
  restic: { name: "restic", probes: program("restic") },
  rclone: { name: "rclone", probes: program("rclone") },
  time: { name: "time", probes: program("time") },
  ntfs: { name: "ntfs-3g", probes: program("ntfs-3g") },
  exfat: { name: "exfat-fuse", probes: program("mount.exfat-fuse") },
  mkexfat: { name: "exfatprogs", probes: program("mkfs.exfat") },
  unionfs: { name: "unionfs-fuse", probes: program("unionfs") },
  strace: { name: "strace", probes: program("strace") },
  git: { name: "git", probes: program("git") },
  sqlite: { name: "sqlite3", probes: program("sqlite3") },
  logrotate: { name: "logrotate", probes: program("logrotate") },
  rsync: { name: "rsync", probes: program("rsync") },
  ps: { name: "procps", probes: program("ps") },
  fuse2fs: { name: "fuse2fs", probes: program("fuse2fs") },
  fusedev: { name: "libfuse3-dev", probes: ["/usr/include/fuse3/fuse.h"] },
  gxx: { name: "g++", probes: program("g++") },
  pkgconfig: { name: "pkg-config", probes: program("pkg-config") },
  qemu: { name: "qemu-system-x86", probes: program("qemu-system-x86_64") },
  iscsi: { name: "qemu-block-extra", probes: inLibraries("qemu/block-iscsi.so") },
  tgt: { name: "tgt", probes: program("tgtd") },
  dmsetup: { name: "dmsetup", probes: program("dmsetup") },
  mtx: { name: "mtx", probes: program("mtx") },
  mt: { name: "mt-st", probes: program("mt-st") },
  sg: { name: "sg3-utils", probes: program("sg_reset") },
  busybox: { name: "busybox-static", probes: ["/usr/share/doc/busybox-static"] },
  cpio: { name: "cpio", probes: program("cpio") },
  patchelf: { name: "patchelf", probes: program("patchelf") },
  ganesha: { name: "nfs-ganesha-vfs", probes: inLibraries("ganesha/libfsalvfs.so") },
  libnfs: { name: "libnfs-utils", probes: program("nfs-cat") },
  samba: { name: "samba", probes: program("smbd") },
  sambavfs: { name: "samba-vfs-modules", probes: inLibraries("samba/vfs/shadow_copy2.so") },
  smbclient: { name: "smbclient", probes: program("smbclient") },
  ffmpeg: { name: "ffmpeg", probes: program("ffprobe") },
  file: { name: "file", probes: program("file") },
  chromium: { name: "chromium", probes: program("chromium") },
  fincore: { name: "util-linux-extra", probes: program("fincore") },
  pngquant: { name: "pngquant", probes: program("pngquant") },
  nspawn: { name: "systemd-container", probes: program("systemd-nspawn") },
  debootstrap: { name: "debootstrap", probes: program("debootstrap") },
  iproute: { name: "iproute2", probes: program("ip") },
  xz: { name: "xz-utils", probes: program("xz") },
  zip: { name: "zip", probes: program("zip") },
  unzip: { name: "unzip", probes: program("unzip") },
  sevenzip: { name: "7zip", probes: [...program("7zz"), ...program("7z")] },
  bzip2: { name: "bzip2", probes: program("bzip2") },
  lz4: { name: "lz4", probes: program("lz4") },
  pigz: { name: "pigz", probes: program("pigz") },
  pbzip2: { name: "pbzip2", probes: program("pbzip2") },
  pixz: { name: "pixz", probes: program("pixz") },
  gfal: { name: "gfal2-util-scripts", probes: program("gfal-bringonline") },
  gfalhttp: {
    name: "gfal2-plugin-http",
    probes: inLibraries("gfal2-plugins/libgfal_plugin_http.so"),
  },
} satisfies Record<string, Package>;

export type PackageName = keyof typeof PACKAGES;

/** What a mount needs. */
export const MOUNT_PACKAGES: PackageName[] = ["fuse3", "libfuse", "isal"];
/** What the tests need besides. */
export const TEST_PACKAGES: PackageName[] = [
  ...MOUNT_PACKAGES,
  "openssl",
  "zstd",
  "age",
  "attr",
  "acl",
  "stress",
  "fio",
  "xfsio",
  "ext4",
  "python",
  "bsdtar",
  "xz",
  "zip",
  "unzip",
  "sevenzip",
  "bzip2",
  "lz4",
  "pigz",
  "pbzip2",
  "pixz",
  "git",
  "rsync",
  "exfat",
  "mkexfat",
  "unionfs",
  "strace",
  "fusedev",
  "gxx",
  "pkgconfig",
  "file",
  "samba",
  "sambavfs",
  "smbclient",
  "chromium",
  "fincore",
  "gfal",
  "gfalhttp",
];
/** The first tests do without those that take long to install. */
export const FIRST_PACKAGES = TEST_PACKAGES.filter((name) =>
  !/^(chromium|samba|smb|gfal|fio|stress)/.test(name)
);
/** What the comparison with other filesystems needs besides. */
export const BENCH_PACKAGES: PackageName[] = [
  ...TEST_PACKAGES,
  "ntfs",
  "ps",
  "fuse2fs",
];

function present(probe: string): boolean {
  if (!probe.endsWith("*")) return existsSync(probe);
  const slash = probe.lastIndexOf("/");
  const dir = probe.slice(0, slash);
  const start = probe.slice(slash + 1, -1);
  return existsSync(dir) && readdirSync(dir).some((name) => name.startsWith(start));
}

function run(command: string, args: string[]): boolean {
  const done = new Deno.Command(command, {
    args,
    env: { DEBIAN_FRONTEND: "noninteractive" },
    stdout: "null",
    stderr: "piped",
  }).outputSync();
  if (!done.success) console.error(new TextDecoder().decode(done.stderr).trimEnd());
  return done.success;
}

/** Installs what is missing of `names`; ends the process with one line when it cannot. */
export function ensurePackages(names: PackageName[]): void {
  const missing = names.map((n) => PACKAGES[n]).filter((p) => !p.probes.some(present));
  if (missing.length === 0) return;
  const wanted = [...new Set(missing.map((p) => p.name))];
  const list = wanted.join(" ");
  if (Deno.uid() !== 0 || !existsSync("/usr/bin/apt-get")) {
    console.error(`missing packages (Debian's names), please install them: ${list}`);
    Deno.exit(1);
  }
  console.log(`installing ${list}`);
  // Somebody else may be installing, and a download may fail once.
  const apt = (...args: string[]) =>
    run("apt-get", ["-q", "-o", "DPkg::Lock::Timeout=300", "-o", "Acquire::Retries=3", ...args]);
  apt("update");
  // Old lists may do as well.
  if (!apt("install", "-y", ...wanted)) {
    console.error(`could not install: ${list}`);
    Deno.exit(1);
  }
}
