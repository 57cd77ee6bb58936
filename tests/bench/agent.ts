/**
 * The archive agent beside restic, rclone and tar: on one mount, to directories of one tmpfs. Each
 * program starts with the kernel's caches dropped, and times include its start. Nothing is pinned.
 *
 * `deno task bench agent [--files N] [--mib N] [--peers A,B] [large|encrypted|questions|s3|middle|growth|movers|import|tape]…`.
 * `deno task bench agent small` and `busy` have tables of their own (small_files.ts, busy.ts).
 * `growth` copies files of 4 KiB, goes on with nine times as many empty ones, and takes turns with a volume
 * that has not grown. `questions` has ten times `--files`.
 */

import assert from "node:assert/strict";
import { parseArgs } from "node:util";
import { ensurePackages } from "../setup.ts";
import { freePort, keepMemoryTouched, loopDevice, must, ROOT, serve, tmpfs } from "./beds.ts";
import { benchBusy } from "./busy.ts";
import { benchMovers } from "./movers.ts";
import { benchFirstByte, benchS3 } from "./recall.ts";
import { benchSmallFiles } from "./small_files.ts";
import { benchTape } from "./tape.ts";
import { memory } from "./usage.ts";

const PROGRAM = ["run", "-A", `${ROOT}/scoutfs.ts`];
const SCOUTFS = [Deno.execPath(), ...PROGRAM].join(" ");
const CHANGES = 100, LARGE_FILES = 2, TURNS = 20;
/** More than any row writes into spool and target. */
const TOUCHED_MIB = 4608;
const ours = (words: string) => `${SCOUTFS} archive ${words} -c archive.toml`;
const MAKE_LARGE = `for i in $(seq ${LARGE_FILES}); do head -c 1G /dev/urandom >mnt/t/$i; done`;
/** The least that copying and verifying by SHA-256 takes, without storing anything. */
const READ_AND_HASH = `python3 ${ROOT}/tests/bench/read_and_hash.py mnt/t/* target/packs/*/*`;
const RESTIC = "RESTIC_PASSWORD=bench restic -q -r restic --cache-dir restic-cache";
const RCLONE = "rclone -q --config /dev/null";

/** How each copies `mnt/t`, and how it verifies. */
const PEERS: Record<string, [copy: string, verify: string]> = {
  tar: ["tar cf tar -C mnt t", "tar df tar -C mnt"],
  restic: [`${RESTIC} backup mnt/t`, `${RESTIC} check --read-data`],
  rclone: [`${RCLONE} copy mnt/t rclone`, `${RCLONE} check --download mnt/t rclone`],
};

const ENCRYPTED_WORK = {
  "/usr/share": "cp -a /usr/share mnt/t",
  [`${LARGE_FILES} files of 1 GiB`]: MAKE_LARGE,
};

const printRow = (...cells: (string | number)[]) => console.log(`| ${cells.join(" | ")} |`);
const median = (all: number[]) => all.toSorted((a, b) => a - b)[all.length >> 1];

class Bench {
  /** Seconds of our last row. */
  #ours = 0;

  constructor(private readonly store: string, private readonly peers: string[]) {}

  sh(script: string): string {
    return must("bash", ["-eo", "pipefail", "-c", script], this.store);
  }

  #dropCaches(): void {
    this.sh("sync mnt; echo 3 >/proc/sys/vm/drop_caches; sync mnt");
    // Programs are read from the disk again now, which is not what is measured.
    this.sh(`${ours("run --help")}; restic version; rclone version; ls -l`);
    keepMemoryTouched(this.store, TOUCHED_MIB);
  }

  #time(script: string): { seconds: number; mib: number } {
    this.#dropCaches();
    must("time", ["-o", "usage", "-f", "%e %M", "bash", "-ec", script], this.store);
    const [seconds, kib] = Deno.readTextFileSync(`${this.store}/usage`).split(" ").map(Number);
    return { seconds, mib: Math.round(kib / 1024) };
  }

  #row(work: string, name: string, script: string, before = 0): number {
    const { seconds, mib } = this.#time(script), all = before + seconds;
    if (name === "scoutfs") this.#ours = all;
    printRow(work, name, all.toFixed(2), (all / this.#ours).toFixed(2), mib);
    return all;
  }

  #copyAndVerify(work: string): void {
    this.#row(`${work}, copied and verified`, "scoutfs", ours("run --once"));
    for (const name of this.peers) {
      const [copy, verify] = PEERS[name];
      this.#row("", name, verify, this.#row("", `${name}, copy alone`, copy));
      this.sh("rm -f tar");
    }
  }

  /** Into the tmpfs, from the archive and the repository that `#copyAndVerify` has made. */
  #export(work: string): void {
    const check = (tree: string) => this.sh(`diff -r --no-dereference mnt/t ${tree}; rm -r out`);
    this.#row(`${work}, exported`, "scoutfs", ours("export --to out"));
    check("out/t");
    if (!this.peers.includes("restic")) return;
    this.#row("", "restic", `${RESTIC} restore latest -t out`);
    check("out/mnt/t");
  }

  #path = (nr: number, tree = "mnt/t") => `${this.store}/${tree}/${Math.floor(nr / 1000)}/${nr}`;

  #make(from: number, to: number, size: number, tree = "mnt/t"): void {
    for (let nr = from; nr < to; nr++) {
      if (nr % 1000 === 0) Deno.mkdirSync(`${this.store}/${tree}/${nr / 1000}`);
      Deno.writeFileSync(this.#path(nr, tree), crypto.getRandomValues(new Uint8Array(size)));
    }
  }

  #change(files: number): void {
    for (let i = 0; i < CHANGES; i++) {
      const bytes = crypto.getRandomValues(new Uint8Array(4096));
      Deno.writeFileSync(this.#path(i * files / CHANGES), bytes);
    }
  }

  #pass(files: number): void {
    // The first pass behind a large one records the stamps' leftovers, and lets merging end.
    this.#change(files);
    this.sh(ours("run --once"));
    this.#change(files);
    this.#row(`${CHANGES} changes among ${files} files`, "scoutfs", ours("run --once"));
    if (this.peers.includes("restic")) this.#row("", "restic", PEERS.restic[0]);
  }

  growth(files: number): void {
    this.#make(0, files, 4096);
    this.#copyAndVerify(`${files} files of 4 KiB`);
    this.#pass(files);
    this.#make(files, 10 * files, 0);
    this.#row(`${9 * files} more, empty`, "scoutfs", ours("run --once"));
    if (this.peers.includes("restic")) this.#row("", "restic, copy alone", PEERS.restic[0]);
    this.#pass(10 * files);
  }

  /** Single passes differ by more than the two volumes do. `other` is empty. */
  takeTurns(other: Bench, files: number): void {
    other.#make(0, files, 4096);
    other.sh(ours("run --once"));
    const volumes = [{ bench: other, files }, { bench: this as Bench, files: 10 * files }]
      .map((volume) => ({ ...volume, times: [] as number[] }));
    for (let turn = 0; turn < TURNS; turn++) {
      for (const { bench, files, times } of turn % 2 === 0 ? volumes : volumes.toReversed()) {
        bench.#change(files);
        times.push(bench.#time(ours("run --once")).seconds);
      }
    }
    for (const { files, times } of volumes) {
      const seconds = `${median(times)}, from ${Math.min(...times)} to ${Math.max(...times)}`;
      printRow(`${TURNS} passes in turns, among ${files} files`, "scoutfs", seconds, "", "");
    }
  }

  /** Ours are offline after the first row, while `cp` and `tar` also write the data. */
  import(files: number): void {
    this.sh("mkdir old");
    this.#make(0, files, 4096, "old");
    this.sh("tar cf old.tar -C old .");
    const sources = {
      "a directory": ["old", "cp -a old mnt/peer"],
      "a tar file": ["old.tar", "mkdir mnt/peer; tar xf old.tar -C mnt/peer"],
    };
    for (const [what, [source, peer]] of Object.entries(sources)) {
      const seconds = this.#row(
        `${files} files of ${what} imported`,
        "scoutfs",
        ours(`import ${source} mnt/${source}`),
      );
      assert.equal(Number(this.sh(`find mnt/${source} -type f | wc -l`)), files);
      printRow("", "scoutfs, files a second", Math.round(files / seconds), "", "");
      this.#row("", `${source === "old" ? "cp" : "tar"}, with data`, `${peer}; sync mnt`);
      this.sh("rm -r mnt/peer");
      this.#row("the same, copied and verified", "scoutfs", ours("run --once"));
    }
  }

  /** Empty files, of which every 10,000th has data. */
  questions(files: number): void {
    this.#make(0, files, 0);
    for (let nr = 0; nr < files; nr += 10_000) {
      Deno.writeFileSync(this.#path(nr), new Uint8Array(4096));
    }
    this.#row(`the first question among ${files} files`, "scoutfs", ours("du mnt/t"));
    const bytes = parseInt(this.sh("du -sB1 spool/*.tree")) / files;
    printRow("its index, in bytes for each file", "scoutfs", bytes.toFixed(0), "", "");
    const pairs = [
      ["du of all", ours("du mnt/t"), "du -sb mnt/t"],
      ["du of all, by user", ours("du mnt/t --by user"), null],
      ["find by size", ours("find mnt/t --type f --size +0"), "find mnt/t -type f -size +0"],
      ["find by name", ours("find mnt/t --name '*77777'"), "find mnt/t -name '*77777'"],
    ] as const;
    for (const [work, own, gnu] of pairs) {
      this.#row(work, "scoutfs", `${own} | wc -l >lines`);
      if (gnu === null) continue;
      this.#row("", "GNU", `${gnu} | wc -l >expected`);
      if (work.startsWith("find")) this.sh("cmp lines expected");
    }
    this.#listPast();
  }

  /** Each row has a mount of its own, which is ready before the clock starts. */
  #listPast(): void {
    const mounts = [["scoutfs", ours("mount past"), "past/latest/t"]];
    this.sh(`mkdir past; ${ours("run --once")}`);
    if (this.peers.includes("restic")) {
      this.sh(PEERS.restic[0]);
      mounts.push(["restic", `${RESTIC} mount past`, "past/snapshots/latest/mnt/t"]);
    }
    for (const [flags, dir] of [["-l", "0"], ["-R", ""], ["-lR", ""]]) {
      const work = `ls ${flags} of ${dir ? "1,000 files" : "all"} in the past`;
      const lines = this.sh(`ls ${flags} mnt/t/${dir} | wc -l`);
      for (const [name, mount, tree] of mounts) {
        const pid = this.sh(`${mount} >past.log 2>&1 & echo $!`).trim();
        try {
          this.sh(
            `timeout 600 sh -c 'until [ -d ${tree} ]; do kill -0 ${pid} || exit; sleep .1; done'`,
          );
          this.#dropCaches();
          const began = performance.now();
          assert.equal(this.sh(`ls ${flags} ${tree}/${dir} | wc -l`), lines);
          const seconds = (performance.now() - began) / 1000, mib = memory(Number(pid), "VmHWM");
          if (name === "scoutfs") this.#ours = seconds;
          const ratio = (seconds / this.#ours).toFixed(2);
          printRow(
            name === "scoutfs" ? work : "",
            name,
            seconds.toFixed(2),
            ratio,
            Math.round(mib),
          );
        } finally {
          this.sh(`umount past; timeout 60 tail -s .1 --pid ${pid} -f /dev/null`);
        }
      }
    }
  }

  /** `fill` makes the files. */
  encrypted(work: string, fill: string): void {
    const bytesOf = (script: string) => parseInt(this.sh(script));
    const printBytes = (name: string, bytes: number) =>
      printRow(
        name === "scoutfs" ? "the same, MiB stored" : "",
        name,
        (bytes / 2 ** 20).toFixed(1),
        (bytes / stored).toFixed(2),
        "",
      );
    this.sh(fill);
    this.#row(`${work}, compressed, encrypted and verified`, "scoutfs", ours("run --once"));
    const stored = bytesOf("du -sb target"), hasRestic = this.peers.includes("restic");
    if (hasRestic) {
      this.#row(
        "",
        "restic",
        PEERS.restic[1],
        this.#row("", "restic, copy alone", PEERS.restic[0]),
      );
    }
    printBytes("scoutfs", stored);
    printBytes("tar and zstd -1", bytesOf("tar c -C mnt t | zstd -1 | wc -c"));
    if (hasRestic) printBytes("restic", bytesOf("du -sb restic"));
    this.#export(work);
    const sum = () => this.sh("find mnt/t -type f -print0 | sort -z | xargs -0 cat | cksum");
    const before = sum();
    this.sh(`rm -rf restic; ${ours("release -r mnt/t")}`);
    this.#row("the same, staged", "scoutfs", ours("stage -r mnt/t"));
    assert.equal(sum(), before);
  }

  large(): void {
    this.sh(MAKE_LARGE);
    const sums = this.sh("cksum mnt/t/*");
    this.#copyAndVerify(`${LARGE_FILES} files of 1 GiB`);
    this.#row("", "only reading and hashing files and copies", READ_AND_HASH);
    this.#export(`${LARGE_FILES} files of 1 GiB`);
    this.sh(`rm -rf restic; ${ours("release -r mnt/t")}`);
    this.#row("the same, staged", "scoutfs", ours("stage -r mnt/t"));
    assert.equal(this.sh("cksum mnt/t/*; rm mnt/t/*"), sums);
    if (this.peers.includes("rclone")) {
      this.#row("", "rclone", `${RCLONE} copy rclone mnt/t; sync mnt`);
    }
  }
}

async function withVolume(
  peers: string[],
  work: (bench: Bench, store: string) => unknown,
): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const store = stack.adopt(tmpfs(), (t) => t.close()).path, bench = new Bench(store, peers);
  const meta = loopDevice(store, "meta", 8 * 2 ** 30),
    data = loopDevice(store, "data", 3 * 2 ** 30);
  stack.defer(() => void must("losetup", ["-d", meta, data]));
  bench.sh(`mkdir mnt; ${SCOUTFS} mkfs -A -Q 0,127.0.0.1,${freePort()} ${meta} ${data}`);
  const mount = [
    "mount",
    "-f",
    "-o",
    `metadev_path=${meta},quorum_slot_nr=0`,
    data,
    `${store}/mnt`,
  ];
  stack.defer(await serve(Deno.execPath(), [...PROGRAM, ...mount], `${store}/mnt`, false));
  await work(bench, store);
}

const withBench = (
  peers: string[],
  work: (bench: Bench) => unknown,
  { encrypts = false } = {},
): Promise<void> =>
  withVolume(peers, (bench, store) => {
    Deno.writeTextFileSync(
      `${store}/archive.toml`,
      `mount = "${store}/mnt"\nspool = "${store}/spool"\nsettle = "0s"\ncatalog.every = "1h"\n` +
        `target.t.directory = "${store}/target"\n` +
        (encrypts ? `target.t.encrypt = "${store}/key"\ntarget.t.compress = "zstd"\n` : ""),
    );
    if (encrypts) bench.sh("age-keygen -o key");
    bench.sh(`mkdir mnt/t; ${ours("init")}`);
    if (peers.includes("restic")) bench.sh(`${RESTIC} init`);
    return work(bench);
  });

export async function benchAgent(args: string[]): Promise<void> {
  if (args.includes("small")) return await benchSmallFiles(args.filter((arg) => arg !== "small"));
  const { values, positionals } = parseArgs({
    args,
    allowPositionals: true,
    options: {
      files: { type: "string", default: "100000" },
      /** Of the file of `s3`. That of `middle` is ten times as large. */
      mib: { type: "string", default: "1024" },
      peers: { type: "string", default: "tar,restic,rclone" },
    },
  });
  const files = Number(values.files), peers = values.peers.split(",").filter(Boolean);
  assert.ok(files % 1000 === 0 && peers.every((name) => name in PEERS), "wrong --files or --peers");
  const wants = (part: string) => positionals.length === 0 || positionals.includes(part);
  ensurePackages(["restic", "rclone", "time", "age", "zstd"]);
  if (positionals.includes("busy")) return await benchBusy(printRow, positionals.slice(1));
  printRow("work", "program", "seconds", "÷ ours", "MiB resident");
  printRow(...Array(5).fill("---"));
  if (wants("tape")) await benchTape(printRow);
  if (wants("s3")) await benchS3(printRow, Number(values.mib));
  if (wants("middle")) await benchFirstByte(printRow, 10 * Number(values.mib));
  if (wants("movers")) await benchMovers(printRow);
  if (wants("import")) await withBench([], (bench) => bench.import(files));
  if (wants("questions")) await withBench(peers, (bench) => bench.questions(10 * files));
  if (wants("large")) await withBench(peers, (bench) => bench.large());
  for (const [work, fill] of wants("encrypted") ? Object.entries(ENCRYPTED_WORK) : []) {
    await withBench(peers, (bench) => bench.encrypted(work, fill), { encrypts: true });
  }
  if (!wants("growth")) return;
  await withBench(peers, async (bench) => {
    bench.growth(files);
    await withBench([], (other) => bench.takeTurns(other, files));
  });
}
