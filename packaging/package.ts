/**
 * `deno task package [DIRECTORY [deb|rpm|npm…]]` builds the Debian package, the RPM and the npm
 * package, or only the named ones. It writes them and SHA256SUMS to DIRECTORY, by default `build/`.
 * DEBFULLNAME and DEBEMAIL name the maintainer.
 *
 * The Debian package and the RPM contain the same tree, which is staged once:
 * - the program as JavaScript, with its runtime and npm packages, below /usr/lib/scoutfs
 * - the command, and the helpers of mount(8), umount(8), fsck(8) and mkfs(8)
 * - the manual, the manual pages, the shell completions and the systemd units
 */

import { basename, resolve } from "node:path";
import { copyProgram } from "../cli/install/program.ts";
import shipped from "../cli/install/shipped.json" with { type: "json" };
import config from "../deno.json" with { type: "json" };
import { copyManual, MANUAL_HOME } from "./documents.ts";
import { type Bundled, completeLicences, debianCopyright, spdxExpression } from "./licences.ts";
import {
  bashCompletion,
  describeCommands,
  fishCompletion,
  manualPages,
  zshCompletion,
} from "./manual.ts";
import { transpile } from "./transpile.mjs";

const ROOT = new URL("..", import.meta.url).pathname;
const HOME = "/usr/lib/scoutfs";
const SCRIPTS = `${HOME}/packaging/systemd`;
const RELOAD = "[ ! -d /run/systemd/system ] || systemctl daemon-reload || true";
const { version } = config;
const ARCH = Deno.build.arch === "aarch64"
  ? { deb: "arm64", rpm: "aarch64" }
  : { deb: "amd64", rpm: "x86_64" };
const MAINTAINER = `${Deno.env.get("DEBFULLNAME") || "scoutfs for Deno"} <${
  Deno.env.get("DEBEMAIL") || Deno.env.get("EMAIL") || "scoutfs@example.org"
}>`;
const SUMMARY = "clustered archival filesystem, served through FUSE";
const DESCRIPTION = [
  "Several hosts mount one volume on two shared block devices. An archive agent",
  "copies its files to directories, S3 and tape, frees their space, and brings",
  "them back when they are read. This is an independent implementation of",
  "ScoutFS. It has not run in production yet: keep another copy of your data.",
];

function run(command: string, args: string[], options: Deno.CommandOptions = {}): string {
  const done = new Deno.Command(command, { args, cwd: ROOT, ...options }).outputSync();
  const text = new TextDecoder();
  if (!done.success) throw new Error(`${command} ${args[0]}: ${text.decode(done.stderr)}`);
  return text.decode(done.stdout);
}

function write(path: string, text: string, mode = 0o644): void {
  Deno.mkdirSync(path.replace(/\/[^/]*$/, ""), { recursive: true });
  Deno.writeTextFileSync(path, text, { mode });
  Deno.chmodSync(path, mode);
}

const gzip = (path: string): string => run("gzip", ["-9n", path]);

/** Creates the tree that the Debian package and the RPM install, below `root`. */
async function stage(root: string): Promise<void> {
  const home = `${root}${HOME}`;
  Deno.mkdirSync(`${root}/usr/lib`, { recursive: true });
  copyProgram(home);
  Deno.removeSync(`${home}/dist`, { recursive: true });
  transpile(`${home}/dist`);
  // Remove the builds for musl, which these distributions do not use, and files for developers
  // only.
  run("sh", [
    "-c",
    `rm -rf ${home}/node_modules/@node-rs/*-musl
    find ${home}/node_modules -name '*.d.ts' -delete -o -name '*.map' -delete -o -name '*.md' ! -iregex '.*/\\(licen\\|copying\\|notice\\)[^/]*' -delete
    find ${home}/node_modules -name '.?*' -type f -delete; find ${home} -type d -empty -delete
    chmod -R u=rwX,go=rX ${home}; find ${home}/dist ${home}/node_modules -type f -exec chmod 644 {} +`,
  ]);
  Deno.mkdirSync(`${root}/usr/bin`, { recursive: true });
  Deno.symlinkSync("../lib/scoutfs/packaging/launcher.sh", `${root}/usr/bin/scoutfs`);
  const sbin = `${root}/usr/sbin`;
  Deno.mkdirSync(sbin, { recursive: true });
  run(Deno.execPath(), ["run", "-A", "scoutfs.ts", "install-mount-helper", "-d", sbin], {
    env: { SCOUTFS_COMMAND: "/usr/bin/scoutfs" },
  });
  write(`${sbin}/mkfs.scoutfs`, '#!/bin/sh\nexec /usr/bin/scoutfs mkfs "$@"\n', 0o755);
  const commands = await describeCommands();
  for (const [name, page] of manualPages(commands)) {
    const path = `${root}/usr/share/man/man${name.at(-1)}/${name}`;
    write(path, page);
    gzip(path);
  }
  const share = `${root}/usr/share`;
  write(`${share}/bash-completion/completions/scoutfs`, bashCompletion(commands));
  write(`${share}/zsh/vendor-completions/_scoutfs`, zshCompletion(commands));
  write(`${share}/fish/vendor_completions.d/scoutfs.fish`, fishCompletion(commands));
  copyManual(`${root}${MANUAL_HOME}`);
  // Pages link to the alert rules, the dashboard and the fence agents.
  Deno.symlinkSync("../../../lib/scoutfs/packaging", `${root}${MANUAL_HOME}/packaging`);
  run("chmod", ["-R", "u=rwX,go=rX", share]);
  Deno.mkdirSync(`${root}/usr/lib/systemd/system-generators`, { recursive: true });
  Deno.symlinkSync(
    "../../scoutfs/packaging/systemd/generator",
    `${root}/usr/lib/systemd/system-generators/scoutfs-generator`,
  );
  for (const unit of shipped.packaging.filter((name) => /\.(service|target|timer)$/.test(name))) {
    write(
      `${root}/usr/lib/systemd/system/${unit}`,
      Deno.readTextFileSync(`${ROOT}packaging/${unit}`),
    );
  }
}

function debian(root: string, to: string, bundled: readonly Bundled[]): string {
  const doc = `${root}${MANUAL_HOME}`;
  write(`${doc}/copyright`, debianCopyright(HOME, bundled));
  const date = run("git", ["log", "-1", "--format=%aD"]).trim();
  write(
    `${doc}/changelog`,
    `scoutfs (${version}) unstable; urgency=medium\n\n  * Built from the project's main branch.\n\n` +
      ` -- ${MAINTAINER}  ${date}\n`,
  );
  gzip(`${doc}/changelog`);
  write(`${root}/usr/share/lintian/overrides/scoutfs`, LINTIAN_OVERRIDES);
  const kib = run("du", ["-sk", root]).split("\t")[0];
  write(
    `${root}/DEBIAN/control`,
    `Package: scoutfs
Version: ${version}
Architecture: ${ARCH.deb}
Maintainer: ${MAINTAINER}
Installed-Size: ${kib}
Depends: libc6 (>= 2.27), libgcc-s1, e2fsprogs
Recommends: libisal2, libssl3 | libssl1.1, libzstd1, kmod, iputils-ping
Suggests: fuse3, libarchive-tools, xz-utils, zstd, bzip2
Section: admin
Priority: optional
Description: ${SUMMARY}
${DESCRIPTION.map((line) => ` ${line}`).join("\n")}
`,
  );
  const scripts = {
    postinst: `${SCRIPTS}/install`,
    prerm: `[ "$1" != remove ] || ${SCRIPTS}/remove`,
    postrm: RELOAD,
  };
  for (const [name, line] of Object.entries(scripts)) {
    write(`${root}/DEBIAN/${name}`, `#!/bin/sh\nset -e\n${line}\n`, 0o755);
  }
  write(`${root}/DEBIAN/triggers`, "interest-noawait /etc/updatedb.conf\n");
  const path = `${to}/scoutfs_${version}_${ARCH.deb}.deb`;
  run("dpkg-deb", ["--root-owner-group", "-Zxz", "-z1", "--build", root, path]);
  Deno.removeSync(`${root}/DEBIAN`, { recursive: true });
  return path;
}

/** Silences lintian's complaints about the Deno binary, which we ship as its makers publish it. */
const LINTIAN_OVERRIDES =
  `# Deno's runtime, as published: it holds its libraries and its own symbols.
scoutfs: embedded-library *
scoutfs: unstripped-binary-or-object *
scoutfs: hardening-no-relro *
`;

/** Returns an RPM spec that packs the tree in `%{staged}`. */
function rpmSpec(root: string, bundled: readonly Bundled[]): string {
  const files = run("find", [root, "(", "-type", "f", "-o", "-type", "l", ")", "-printf", "/%P\\n"])
    .split("\n").filter((path) =>
      path !== "" && !path.startsWith(HOME) && !/\/(lintian|doc)\//.test(path)
    );
  return `Name: scoutfs
Version: ${version}
Release: 1
Summary: ${SUMMARY}
License: ${spdxExpression(bundled)}
Packager: ${MAINTAINER}
Group: System Environment/Base
AutoReqProv: no
Requires: glibc >= 2.27, util-linux, e2fsprogs
%global debug_package %{nil}
%global _build_id_links none
%global __os_install_post %{nil}
%description
${DESCRIPTION.join("\n")}
%install
mkdir -p %{buildroot}
cp -a %{staged}/. %{buildroot}/
rm -f %{buildroot}${MANUAL_HOME}/copyright %{buildroot}${MANUAL_HOME}/changelog.gz
rm -rf %{buildroot}/usr/share/lintian
%post
${SCRIPTS}/install
%triggerin -- plocate, mlocate
${SCRIPTS}/install
%preun
[ "$1" != 0 ] || ${SCRIPTS}/remove
%postun
${RELOAD}
%files
${HOME}
%doc ${MANUAL_HOME}
${files.join("\n")}
`;
}

function rpm(root: string, to: string, bundled: readonly Bundled[]): string {
  const spec = `${root}.spec`;
  Deno.writeTextFileSync(spec, rpmSpec(root, bundled));
  const defines = [
    `_topdir ${root}.rpm`,
    `staged ${root}`,
    `_rpmdir ${to}`,
    "_rpmfilename %{NAME}-%{VERSION}-%{RELEASE}.%{ARCH}.rpm",
    "_binary_payload w1.gzdio",
  ];
  run("rpmbuild", ["-bb", ...defines.flatMap((define) => ["--define", define]), spec]);
  return `${to}/scoutfs-${version}-1.${ARCH.rpm}.rpm`;
}

/**
 * Builds the npm package in a copy of the source, because `npm pack` leaves `dist/` behind and
 * would pack the leftovers of an earlier run.
 */
function npm(copy: string, to: string): string {
  copyManual(copy);
  const { folders, files } = shipped;
  const rest = ["packaging", "deno.json", "package.json", "LICENSE"];
  run("cp", ["-R", ...folders, ...files, ...rest, copy]);
  run("npm", ["pack", "--pack-destination", to], { cwd: copy });
  return `${to}/scoutfs-${version}.tgz`;
}

const isAtHand = (program: string): boolean =>
  new Deno.Command("sh", { args: ["-c", `command -v ${program}`] }).outputSync().success;

/** Returns the paths of the packages, and says which ones this machine cannot build. */
async function buildAll(work: string, to: string): Promise<string[]> {
  const root = `${work}/root`;
  await stage(root);
  Deno.chmodSync(root, 0o755);
  const bundled = completeLicences(`${root}${HOME}/node_modules`);
  const kinds = [
    ["deb", "Debian package", "dpkg-deb", "dpkg", () => debian(root, to, bundled)],
    ["rpm", "RPM", "rpmbuild", "rpm-build, on Debian rpm", () => rpm(root, to, bundled)],
    ["npm", "npm package", "npm", "npm", () => npm(`${work}/npm`, to)],
  ] as const;
  return kinds.flatMap(([word, kind, program, provider, build]) => {
    if (named.length > 0 && !named.includes(word)) return [];
    if (isAtHand(program)) return build();
    console.error(`no ${kind} is built: ${program} is missing (package ${provider})`);
    return [];
  });
}

if (!isAtHand("npx")) {
  console.error("building packages needs npx, which comes with Node 26 or newer");
  Deno.exit(1);
}
const named = Deno.args.slice(1), unknown = named.find((word) => !/^(deb|rpm|npm)$/.test(word));
if (unknown !== undefined) {
  console.error(`${unknown}: the kinds of package are deb, rpm and npm`);
  Deno.exit(1);
}
const to = resolve(Deno.args[0] ?? `${ROOT}build`);
Deno.mkdirSync(to, { recursive: true });
const work = Deno.makeTempDirSync({ prefix: "scoutfs-package-" });
try {
  const packages = await buildAll(work, to);
  const sums = run("sha256sum", packages.map((path) => basename(path)), { cwd: to });
  write(`${to}/SHA256SUMS`, sums);
  console.log([...packages, `${to}/SHA256SUMS`].join("\n"));
} finally {
  Deno.removeSync(work, { recursive: true });
}
