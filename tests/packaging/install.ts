/**
 * Installs each kind of package in an empty system of its own and takes files through the archive
 * there. Not part of the suite: it builds the packages and takes minutes.
 *
 *     deno run -A tests/packaging/install.ts [SYSTEM [DIRECTORY]]
 *
 * SYSTEM is a tree as debootstrap makes it, with the packages man-db, kmod and iproute2; without one
 * debootstrap makes Debian 12. The packages are left in DIRECTORY. Needs root, the packages age,
 * debootstrap, lintian and rpm, and the npm registry for the npm part.
 */

import { resolve } from "node:path";
import config from "../../deno.json" with { type: "json" };
import { MANUAL_HOME } from "../../packaging/documents.ts";

const ROOT = new URL("../..", import.meta.url).pathname;
const PORT = 26000 + Deno.pid % 900;
const TARBALL = `scoutfs-${config.version}.tgz`;

const KEY = new TextDecoder().decode(new Deno.Command("age-keygen").outputSync().stdout);

/** A file's way to an encrypted, compressed target and back to a reader, and the report of it. */
const ENCRYPTED = `mkdir -p sealed/mnt; cd sealed; (umask 077; echo '${KEY}' >key)
scoutfs mkfs -Q 0,127.0.0.1,${PORT} --size 256M meta data >/dev/null 2>&1
$1 -o metadev_path=$PWD/meta,quorum_slot_nr=0 $PWD/data $PWD/mnt
cat >toml <<EOF
mount = "$PWD/mnt"
spool = "$PWD/spool"
[target.vault]
directory = "$PWD/vault"
compress = "zstd"
encrypt = "$PWD/key"
EOF
scoutfs archive init -c toml >/dev/null
yes "a secret" | head -c 4000000 >plain; cp plain mnt/file
scoutfs archive release --wait -c toml mnt/file >/dev/null
scoutfs archive status -c toml --json mnt/file | grep -q '"data":"offline"'
test "$(head -c 18 vault/packs/*/*.tar)" = age-encryption.org
test "$(cat vault/packs/*/*.tar | wc -c)" -lt 100000
scoutfs archive run -c toml >agent.log 2>&1 & agent=$!
timeout 120 cmp plain mnt/file || { cat agent.log; kill $agent; exit 1; }
kill $agent; wait $agent
scoutfs archive report -c toml -o report.html >/dev/null
grep -q 'plotly.js v' report.html; grep -q vault report.html
scoutfs umount mnt; cd ..
`;

/** Every file that a page below `home` links to is there. */
const manualIn = (
  home: string,
): string => `(set -e; cd ${home}; test -s docs/tutorial.md; test -s SECURITY.md
for page in $(find . -name node_modules -prune -o -name '*.md' -print); do
  for link in $(grep -o ']([^):# ]*[#)]' $page | sed 's/^..//; s/.$//'); do
    test -e "$(dirname $page)/$link" || { echo "$page: no $link"; exit 1; }
  done
done; printf "the manual is whole; ")
`;

/** Runs as \`sh\` does in the system: mkfs, mount, write, umount, again, fsck. \`$1\` is the way to mount. */
const USE = `set -e
export HOME=/nowhere LC_ALL=C; ip link set lo up 2>/dev/null || true
test "$(scoutfs --version)" = "scoutfs ${config.version}"
volume=$(mktemp -d); cd $volume; mkdir mnt
${ENCRYPTED}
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
cd /; rm -rf $volume; echo "mounted, archived (also encrypted), read, reported, checked"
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
set -e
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
${manualIn(MANUAL_HOME)}`;

const work = Deno.makeTempDirSync({ prefix: "scoutfs-install-" });
try {
  const [given, packages = `${work}/packages`] = Deno.args.map((path) => resolve(path));
  const system = given ?? `${work}/debian`;
  await sh(
    "packages",
    `cd ${ROOT}; ${Deno.execPath()} run -A packaging/package.ts ${packages} >/dev/null
     cd ${packages}; sha256sum -c SHA256SUMS | xargs; test $(wc -l <SHA256SUMS) = 3`,
  );
  await sh("lintian", `lintian --fail-on error ${packages}/*.deb; echo no error`);
  if (given === undefined) {
    await sh(
      "debootstrap",
      `debootstrap --variant=minbase --include=man-db,kmod,iproute2 bookworm ${system} >/dev/null`,
    );
  }
  await sh(
    "Debian package",
    `cp -a ${system} deb; cp ${packages}/*.deb deb/package.deb
     # Minimal systems leave manual pages out.
     rm -f deb/etc/dpkg/dpkg.cfg.d/*
     ${inside(`${work}/deb`, `dpkg -i /package.deb >/dev/null\n${MANUAL}${USE}`)}
     rm -rf deb`,
  );
  await sh(
    "RPM",
    `cp -a ${system} rpm; rpm --root ${work}/rpm --nodeps -i ${packages}/*.rpm
     ${inside(`${work}/rpm`, MANUAL + USE)}; rm -rf rpm`,
  );
  const npm = (what: string, getPackage: string): Promise<void> =>
    sh(
      what,
      `export HOME=${work}/home; mkdir -p $HOME prefix
       { ${getPackage} && npm install -g --prefix ${work}/prefix ./${TARBALL}; } >npm.log 2>&1 || { tail npm.log; exit 1; }
       rm -rf $HOME ${TARBALL}; mkdir $HOME; cat >use.sh <<'END'
set -e
${manualIn(`${work}/prefix/lib/node_modules/scoutfs`)}${USE}
END
       export PATH=${work}/prefix/bin:$PATH; unshare -mn --propagation private bash use.sh "scoutfs mount"
       rm -rf prefix`,
    );
  await npm("npm, from the packed file", `cp "${packages}/${TARBALL}" .`);
  await npm("npm, from a git URL", `npm pack "git+file://${ROOT.replace(/\/$/, "")}"`);
  await sh(
    "npm, from a git URL without packing",
    `if npm install -g --prefix ${work}/prefix git+file://${ROOT} >npm.log 2>&1; then exit 1; fi
     grep -m1 -o "to install from git, run 'npm pack.*" npm.log`,
  );
} finally {
  Deno.removeSync(work, { recursive: true });
}
