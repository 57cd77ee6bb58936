/**
 * The tape target on Linux's own `st` driver and `mtx`: a guest of QEMU with a library that `tgt`
 * emulates. Not part of the suite: it takes minutes, and fetches a kernel.
 *
 *     deno run -A tests/kernels/tape.ts [linux-image-*.deb]
 */

import assert from "node:assert/strict";
import { ensurePackages } from "../setup.ts";
import { type Guest, GUEST_INIT, Rack } from "./guests.ts";
import { fetchKernel, GuestSystem, sh } from "./system.ts";
import { TgtLibrary } from "./tgt.ts";

/** Sizes in MB. The common suite fills S01, and the batch after it needs two cartridges with room. */
const CARTRIDGES = {
  ...{ A01: 8, A02: 8, A03: 8, A04: 8, A05: 8 },
  ...{ S01: 40, S02: 80, S03: 80, L01: 8, T01: 16, T02: 16, R01: 16 },
};
const SUITE = "tests/kernels/tape_suite.ts", RESET = "tests/kernels/tape_reset.ts";

/** Before each script. The kernel numbers the devices in the order in which they answer. */
const PRELUDE = `cd /tmp
device() { ls /sys/bus/scsi/devices/0:0:$1:0/$2 | grep -x "$3"; }
FIRST=/dev/$(device 1 scsi_tape 'nst[0-9]'); SECOND=/dev/$(device 2 scsi_tape 'nst[0-9]')
CHANGER=/dev/$(device 3 scsi_generic 'sg.*')
# The emulator does not rewind at a reset, as many drives do.
SG=/dev/$(device 1 scsi_generic 'sg.*')
RESET="sg_raw $SG 01 00 00 00 00 00 2>/dev/null; sg_reset --device --no-esc $SG"
archive() { scoutfs archive "$@"; }
volume() {
  scoutfs mkfs -f -A -Q 0,127.0.0.1,47000 /dev/vda /dev/vdb >/dev/null
  mount -t scoutfs -o metadev_path=/dev/vda,quorum_slot_nr=0 /dev/vdb /mnt
}
same() { (cd /mnt; md5sum -c -s /tmp/sums); }
refused() { if "$@"; then echo "it worked: $*"; exit 1; fi; }
load() {
  for drive in 0 1; do mtx -f $CHANGER unload $(mtx -f $CHANGER status |
    sed -n 's/.*Storage Element \\([0-9]*\\):Empty.*/\\1/p' | head -1) $drive >/dev/null 2>&1 || true; done
  mtx -f $CHANGER load $(mtx -f $CHANGER status | sed -n "s/.*Element \\([0-9]*\\):Full :VolumeTag=$1.*/\\1/p") 0
}
`;

/** The links are those that udev would make. `drives` has them in the wrong order. */
const CONFIGURE = `mkdir -p /etc/scoutfs /dev/tape/by-id
ID=/dev/tape/by-id/scsi
ln -s $FIRST $ID-first-nst; ln -s $SECOND $ID-second-nst; ln -s $CHANGER $ID-changer
config() { printf 'mount = "/mnt"\\nsettle = "0s"\\npack_size = "2M"\\n[target.%s]\\n%b\\n' "$@"; }
library="changer = '$ID-changer'\\ndrives = ['$ID-second-nst', '$ID-first-nst']"
config lto "$library\\nbarcodes = 'A*'" >/etc/scoutfs/archive.toml
config suite "$library\\nbarcodes = 'S*'" >suite.toml
config second "changer = '$CHANGER'\\ndrives = '$SECOND'" >second.toml
config reset "changer = '$CHANGER'\\ndrives = '$FIRST'\\nbarcodes = 'R*'" >reset.toml
config lone "drives = '$FIRST'" >lone.toml
config rewinding "drives = '/dev/st0'" >rewinding.toml`;

type Step = [what: string, script: string, ...expected: RegExp[]];

const stepsOf = (program: string): Step[] => [
  ["the kernel sees the library", `${CONFIGURE}; uname -r; mtx -f $CHANGER status`, /Tag=A01/],
  [
    "both drives pass their test, found by their serial numbers",
    "archive tape test --size 4M T01 T02",
    /second-nst identify: .* 10WT000002; the library's drive 1, by that number/,
    /first-nst identify: .* 10WT000001; the library's drive 0, by that number/,
    /ok .*first-nst seek/,
    /ok .*second-nst seek/,
  ],
  [
    "a reset during a write erases the tape of a program that uses write(2), before Linux 6.6",
    `load T02; mt-st -f $FIRST rewind; echo precious >foreign; tar -cf $FIRST foreign
    exec 3>$FIRST; echo one >&3; eval "$RESET"; refused echo two >&3; exec 3>&-
    load T02; echo "$(uname -r): $(tar -xOf $FIRST || echo erased)"`,
    /^(6\.[0-5]\.\S+: erased|(6\.([6-9]|\d\d)|[7-9])\.\S+: precious)$/m,
  ],
  [
    "it erases none of ours, even if the process is killed then",
    `archive tape label -c reset.toml
    store() { (cd ${program}; DENO_DIR=/var/cache/scoutfs bin/deno run -q -A --no-config --no-lock \\
      --node-modules-dir=manual dist/${RESET} /tmp/reset.toml "$@"); }
    store packs/a "$RESET"; refused store packs/b "$RESET" kill; store packs/c true
    rm /var/lib/scoutfs/tape/reset.db*; archive tape rebuild -c reset.toml`,
    /cannot write: .* tried again\nstored packs.a[^]*stored packs.c\n.*R01: read; packs on it: 2$/,
  ],
  [
    "the second drive serves alone, up to the end of a tape",
    "archive tape test -c second.toml --size 20M T01",
    /the library's drive 1[^]*up to the end of the tape[^]*ok .* seek/,
  ],
  [
    "the targets' common suite passes",
    `archive tape label -c suite.toml; cd ${program}; DENO_DIR=/var/cache/scoutfs \\
    bin/deno run -q -A --no-config --no-lock --node-modules-dir=manual dist/${SUITE} /tmp/suite.toml`,
    /ok: objects of all sizes[^]*ok: no key leads outside/,
    /ok: a backlog is written by both drives/,
  ],
  [
    "only blank cartridges are labelled",
    `load A05; echo precious >foreign; tar -cf $FIRST foreign
    refused archive tape label; refused archive tape label -c rewinding.toml X
    load A05; tar -xOf $FIRST`,
    /A04: labelled\n.*A05: it is a tape of another program[^]*rewinds when[^]*precious$/,
  ],
  [
    "files are archived over three cartridges",
    `volume; mkdir /mnt/d; cd /mnt
    for i in $(seq 30); do head -c $((i * 20000)) /dev/urandom >d/$i; done
    head -c 5000000 /dev/urandom >large; md5sum large d/* >/tmp/sums
    archive init; archive run --once; archive tape list`,
    /A01 +full[^]*A02 +full[^]*A03 +open[^]*A04 +empty/,
  ],
  [
    "they are released, and the agent recalls them while a command uses the drives too",
    `archive release -r /mnt; scoutfs archive run >agent.log 2>&1 & agent=$!
    for file in /mnt/d/*; do cat $file >/dev/null & readers="$readers $!"; done
    wait $readers; same; archive verify; kill $agent; wait $agent; refused grep error agent.log`,
    /released 31 files[^]*copies: \d+ good$/,
  ],
  [
    "after a reset of the drives, files are recalled and appended",
    `archive release -r /mnt
    for unit in 1 2; do sg_reset --device --no-esc /dev/$(device $unit scsi_generic 'sg.*'); done
    archive stage -r /mnt; same; dmesg | grep -i 'reset'
    for unit in 1 2; do sg_reset --device --no-esc /dev/$(device $unit scsi_generic 'sg.*'); done
    echo reset >/mnt/d/1; (cd /mnt; md5sum large d/* >/tmp/sums); archive run --once`,
    /staged 31 files[^]*reset[^]*copied 1 file/i,
  ],
  [
    "an exported cartridge is asked for",
    `archive release -r /mnt; archive tape export A01; refused archive stage -r /mnt
    archive tape import; archive stage -r /mnt; same`,
    /exported to mail slot[^]*A01 is not in the library[^]*A01: imported/,
  ],
  [
    "an export reads without the right to send SCSI commands, which writing needs",
    `unprivileged() { /usr/bin/setpriv --bounding-set -sys_rawio scoutfs archive "$@"; }
    unprivileged export --to exported; (cd exported; md5sum -c -s /tmp/sums)
    refused unprivileged tape test -c second.toml --size 4M T01`,
    /exported \d+ paths[^]*cannot write: only root may/,
  ],
  [
    "the tapes alone restore the volume",
    `umount /mnt; rm -r /var/lib/scoutfs /var/spool/scoutfs; volume
    refused archive restore --all; archive tape rebuild; archive restore --all; archive adopt
    archive stage -r /mnt; same; echo more >/mnt/more; archive run --once`,
    /no records[^]*staged 31 files[^]*copied 1 file/,
  ],
  [
    "mt and tar alone read the tapes",
    `mkdir plain; cd plain
    for barcode in A01 A02 A03; do
      load $barcode; file=0
      while mt-st -f $FIRST asf $file && tar -b 512 -xf $FIRST; do file=$((file + 1)); done 2>/dev/null
    done
    cat large.scoutfs-part-* >large; md5sum -c -s /tmp/sums; ls .archive/tape/objects/labels`,
    /0000000002$/,
  ],
  [
    "the operator of a lone drive is asked",
    `load A04; archive tape label -c lone.toml L01 >lone.log 2>&1 & command=$!
    until grep -q insert lone.log; do kill -0 $command; sleep 1; done
    load L01; wait $command; cat lone.log`,
    /ejected a cartridge \(A04\)[^]*insert cartridge L01[^]*L01: labelled/,
  ],
];

async function run(guest: Guest, [what, script, ...expected]: Step): Promise<void> {
  const began = performance.now(), output = await guest.sh(PRELUDE + script);
  console.log(output.replace(/^/gm, "    "));
  for (const pattern of expected) assert.match(output, pattern);
  console.log(`ok: ${what} (${Math.round((performance.now() - began) / 1000)} s)`);
}

async function trial(dir: string): Promise<void> {
  const system = new GuestSystem(dir, GUEST_INIT);
  for (const name of ["mtx", "mt-st", "sg_raw", "sg_reset", "tar", "setpriv"]) {
    system.addProgram(sh(`command -v ${name}`).trim());
  }
  for (const file of [SUITE, RESET, "tests/archive/stored/targets/suite.ts"]) {
    const text = Deno.readTextFileSync(new URL(`../../${file}`, import.meta.url));
    system.addScript(`${system.program}/dist/${file}`, text);
  }
  const kernel = system.withKernel(Deno.args[0] ?? fetchKernel("linux-image-amd64", dir));
  await using library = new TgtLibrary(`${dir}/library`, CARTRIDGES);
  library.setUp();
  await using rack = new Rack(dir, [kernel], 2 ** 30, () => library.qemuArguments);
  const [guest] = rack.guests;
  await guest.powerOn();
  for (const step of stepsOf(system.program)) await run(guest, step);
  library.protect(true);
  await run(guest, [
    "write protection is told",
    "load A05; echo again >/mnt/more; refused archive run --once",
    /it is write-protected/,
  ]);
}

ensurePackages(["qemu", "iscsi", "busybox", "cpio", "xz", "tgt", "mtx", "mt", "sg"]);
const dir = Deno.makeTempDirSync({ prefix: "scoutfs-tape-" });
try {
  await trial(dir);
} finally {
  Deno.removeSync(dir, { recursive: true });
}
