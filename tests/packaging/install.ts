/**
 * Installs each kind of package in an empty system of its own and mounts a volume there. Not part of the
 * suite: it builds the packages and takes minutes.
 *
 *     deno run -A tests/packaging/install.ts [SYSTEM]
 *
 * SYSTEM is a tree as debootstrap makes it, with the packages man-db and kmod; without one debootstrap
 * makes Debian 12. Needs root, the packages debootstrap, lintian and rpm, and the npm registry for the npm part.
 */

const ROOT = new URL("../..", import.meta.url).pathname;
const PORT = 26000 + Deno.pid % 900;

/** Runs as \`sh\` does in the system: mkfs, mount, write, umount, again, fsck. \`$1\` is the way to mount. */
const USE = `set -e
export HOME=/nowhere LC_ALL=C; ip link set lo up 2>/dev/null || true
volume=$(mktemp -d); cd $volume; mkdir mnt
scoutfs mkfs -Q 0,127.0.0.1,${PORT} --size 256M meta data >/dev/null 2>&1
for i in 1 2; do
  SCOUTFS_LOOP=$((i - 1)) $1 -o metadev_path=$volume/meta,quorum_slot_nr=0 $volume/data $volume/mnt
  echo "line $i" >>mnt/file
  scoutfs archive init -c toml --mount mnt --directory copies --spool spool >/dev/null
  for verb in copy release stage; do scoutfs archive $verb -c toml mnt/file >/dev/null; done
  umount mnt
done
$1 -o metadev_path=$volume/meta,quorum_slot_nr=0,ro $volume/data $volume/mnt
test "$(cat mnt/file)" = "line 1
line 2"; umount mnt
until scoutfs fsck -n meta data >out 2>&1; do grep -q "in use" out || { cat out; exit 1; }; sleep 1; done
cd /; rm -rf $volume; echo "mounted, written, unmounted, checked"
`;

async function sh(what: string, script: string): Promise<void> {
  const { success, stdout, stderr } = await new Deno.Command("bash", {
    args: ["-euc", script],
    stdin: "null",
    cwd: work,
  }).output();
  const text = new TextDecoder();
  console.log(`${success ? "ok    " : "FAILED"} ${what}: ${text.decode(stdout).trim()}`);
  if (success) return;
  console.log(text.decode(stderr));
  Deno.exitCode = 1;
}

/** In a namespace of its own, so that nothing of it is left. */
const inside = (root: string, script: string): string => `
  mkdir -p ${root}/{proc,dev,sys,tmp,run}; cat >${root}/use.sh <<'END'
${script}
END
  unshare -mn --propagation private bash -ec 'ip link set lo up
    mount --rbind /dev ${root}/dev; mount -t proc proc ${root}/proc; mount --rbind /sys ${root}/sys
    exec chroot ${root} sh /use.sh "mount -t scoutfs"'`;

const MANUAL =
  `for page in scoutfs scoutfs-archive scoutfs-archive.toml mount.scoutfs umount.fuse.scoutfs fsck.scoutfs mkfs.scoutfs; do
  man $page | grep -q "^NAME" || { echo "no page $page"; exit 1; }
done
bash -ec '. /usr/share/bash-completion/completions/scoutfs
  COMP_WORDS=(scoutfs moun); COMP_CWORD=1; _scoutfs; test "\${COMPREPLY[*]}" = mount'
printf "manual pages and completion work; "
`;

const work = Deno.makeTempDirSync({ prefix: "scoutfs-install-" });
try {
  let [system] = Deno.args;
  await sh(
    "packages",
    `cd ${ROOT}; ${Deno.execPath()} run -A packaging/package.ts ${work}/packages`,
  );
  await sh("lintian", "lintian --fail-on error packages/*.deb; echo no error");
  if (system === undefined) {
    system = `${work}/debian`;
    await sh(
      "debootstrap",
      `debootstrap --variant=minbase --include=man-db,kmod,iproute2 bookworm ${system} >/dev/null`,
    );
  }
  await sh(
    "Debian package",
    `cp -a ${system} deb; cp packages/*.deb deb/package.deb
     # Minimal systems leave manual pages out.
     rm -f deb/etc/dpkg/dpkg.cfg.d/*
     ${
      inside(`${work}/deb`, `dpkg -i --force-depends /package.deb >/dev/null 2>&1\n${MANUAL}${USE}`)
    }
     rm -rf deb`,
  );
  await sh(
    "RPM",
    `cp -a ${system} rpm; rpm --root ${work}/rpm --nodeps -i packages/*.rpm
     ${inside(`${work}/rpm`, MANUAL + USE)}; rm -rf rpm`,
  );
  const npm = (what: string, from: string): Promise<void> =>
    sh(
      what,
      `export HOME=${work}/home; mkdir -p $HOME prefix
       npm install -g --install-links --allow-scripts=scoutfs --prefix ${work}/prefix "${from}" >npm.log 2>&1 || { tail npm.log; exit 1; }
       rm -rf $HOME; mkdir $HOME; cat >use.sh <<'END'
${USE}
END
       export PATH=${work}/prefix/bin:$PATH; unshare -mn --propagation private bash use.sh "scoutfs mount"
       rm -rf prefix`,
    );
  await sh("npm pack", `cd ${ROOT}; npm pack --pack-destination ${work} 2>/dev/null | tail -1`);
  await npm("npm, from the packed file", `${work}/scoutfs-0.1.0.tgz`);
  await npm("npm, from a git URL", `git+file://${ROOT.replace(/\/$/, "")}`);
  await sh(
    "npm, from a git URL without the flags",
    `if npm install -g --prefix ${work}/prefix git+file://${ROOT} >npm.log 2>&1; then exit 1; fi
     grep -m1 -o "to install from git, run: .*--install-links.*" npm.log`,
  );
} finally {
  Deno.removeSync(work, { recursive: true });
}
