/**
 * What a small file costs in each job of the archive, beside restic. The files are real ones
 * of under 1 MiB, from /usr/share or, if that has too few, from /usr. Everything is in one tmpfs. Processor
 * time is that of command, agent and mount, with the command's start.
 *
 * `deno task bench agent small [--files N] [--rows A,B] [--beside CHECKOUT]`
 *
 * `--rows` takes the keys of `ROWS`; the steps that lead to them are printed too. With `--beside`,
 * another version of this program runs the same rows.
 */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { parseArgs } from "node:util";
import { IOC_STAT_MORE, IocStatMore } from "../../format/ioctl.ts";
import { OpenPath } from "../helpers/raw_ioctl.ts";
import { ensurePackages } from "../setup.ts";
import { ROOT, tmpfs } from "./beds.ts";
import { MeteredHost } from "./metered_host.ts";

const ROWS = {
  untar: "`tar xz` into the mount",
  copy: "first copy, verified",
  export: "export",
  release: "`release -r`",
  stage: "`stage -r`",
  online: "`tar c` of online files",
  released: "`tar c` of released files",
  restore: "`restore --all` with the pass after it",
  idle: "an idle agent, with what it costs its mount",
  reader: "a lone reader's wait",
  tgz: "import of a `.tar.gz`",
  zip: "import of a `.zip`",
  rsync: "`rsync -a` into a quarter of the room",
  pass: "a pass with nothing to do",
};
type Row = keyof typeof ROWS;

const OURS = "scoutfs", BESIDE = "the other checkout", RESTIC = "restic";
/** A row of ours, its peer's name, and the program and the rows that make up that peer. */
const RATIOS: readonly [Row, string, string, ...Row[]][] = [
  ["copy", "restic's backup and check", RESTIC, "copy"],
  ["stage", "restic's restore", RESTIC, "export"],
  ["released", "restic's restore", RESTIC, "export"],
  ["released", ROWS.online, OURS, "online"],
  ["export", "restic's restore", RESTIC, "export"],
  ["restore", "restic's restore", RESTIC, "export"],
  ["tgz", ROWS.untar, OURS, "untar"],
  ["zip", ROWS.untar, OURS, "untar"],
  ["rsync", "writing, copying and releasing", OURS, "untar", "copy", "release"],
];

const NEIGHBOURS = 100, LONE_READS = 41;
/** An agent has settled once it takes less than this share of a processor, or after so many seconds. */
const SETTLED_SHARE = 0.01, SETTLING_SECONDS = 40;
/** Some jobs of an idle agent run once a minute. */
const IDLE_SECONDS = 60;

const printRow = (...cells: (string | number)[]) => console.log(`| ${cells.join(" | ")} |`);
function printHead(...cells: string[]): void {
  console.log();
  printRow(...cells);
  printRow(...cells.map(() => "---"));
}

const checksumsOf = (dir: string) =>
  `(cd ${dir}; find . ! -type d -print0 | xargs -0 -P 4 -n 500 stdbuf -oL md5sum) | sort`;

function isOffline(path: string): boolean {
  using file = new OpenPath(path);
  const stat = IocStatMore.alloc();
  file.ioctl(IOC_STAT_MORE, stat.bytes);
  return stat.offlineBlocks > 0;
}

interface Tree {
  readonly files: number;
  /** In whole blocks. */
  readonly mib: number;
}

/** Takes groups of neighbours from all over the source. */
function makeTree(host: MeteredHost, files: number, withZip: boolean): Tree {
  const list = (top: string) =>
    Number(
      host.sh(`(cd ${top}; find . -type f -size -1024k ! -path $'*\\n*') | sort | tee all | wc -l`),
    );
  let top = "/usr/share", all = list(top);
  if (all < files) all = list(top = "/usr");
  assert.ok(all >= files, `${top} has only ${all} small files`);
  host.sh(
    `awk 'int((NR - 1) / ${NEIGHBOURS}) * ${files} % ${all} < ${files} && n++ < ${files}' all >some
    rsync -a --files-from=some ${top} tree
    ${withZip ? "(cd tree; zip -qr1 ../tree.zip .)" : "true"} &
    tar -I 'gzip -1' -cf tree.tar.gz -C tree .; ${checksumsOf("tree")} >tree.md5; wait $!`,
  );
  const [count, dirs, mib] = ["wc -l <some", "find tree -type d | wc -l", "du -sm tree"]
    .map((script) => parseInt(host.sh(script)));
  console.log(`${count} files of ${top} in ${dirs} directories, ${mib} MiB in whole blocks`);
  return { files: count, mib };
}

/** The rows of one program. */
class Trial {
  /** Processor time, or the wait of a reader. */
  readonly costs = new Map<Row, number>();

  constructor(
    private readonly program: string,
    private readonly host: MeteredHost,
    private readonly tree: Tree,
    private readonly rows: readonly Row[],
  ) {}

  #wants(...rows: Row[]): boolean {
    return rows.some((row) => this.rows.includes(row));
  }

  /** The steps of one row add up. */
  #step(row: Row, script: string, name = ROWS[row]): void {
    const { seconds, micros, mountMicros, peaks } = this.host.measure(script);
    this.costs.set(row, (this.costs.get(row) ?? 0) + micros);
    const each = [micros, mountMicros].map((all) => Math.round(all / this.tree.files));
    printRow(
      name,
      this.program,
      seconds.toFixed(1),
      ...each,
      ...peaks.map((mib) => mib?.toFixed(0) ?? ""),
    );
  }

  #printFigure(row: Row, cost: number, text: string): void {
    this.costs.set(row, cost);
    printRow(`${ROWS[row]}: ${text}`, this.program, ...Array(6).fill(""));
  }

  /** `fetch` brings the files to `dir`. */
  #check(dir: string, fetch = "true"): void {
    const { host } = this;
    const compare = dir === "m/t"
      ? `${checksumsOf(dir)} | diff tree.md5 -`
      : `diff -rq tree ${dir}`;
    host.sh(`${fetch}; ${compare} | head >&2; rm -rf out out.tar`);
  }

  get #roomyMib(): number {
    return 3 * this.tree.mib + 512;
  }

  async #newArchive(dataMib = this.#roomyMib): Promise<void> {
    await this.host.newVolume(dataMib);
    this.host.sh("archive init");
  }

  runRestic(): void {
    if (!this.#wants("copy", "export", "stage", "released", "restore")) return;
    this.host.sh("restic init");
    this.#step("copy", "restic backup tree; restic check --read-data", "backup and check");
    this.#step("export", "restic restore latest -t out", "restore");
    this.#check("out/tree", "rm -rf repo cache");
  }

  async run(): Promise<void> {
    const restores = this.#wants("restore", "idle", "reader");
    // Both versions restore the same archive.
    const saves = restores && !existsSync(`${this.host.dir}/saved`);
    const copies = saves || this.#wants("copy", "export", "release", "stage", "online", "released");
    if (copies || this.#wants("untar", "tgz", "zip")) {
      await this.#newArchive();
      this.#step("untar", "mkdir m/t; tar xzf tree.tar.gz -C m/t; sync m");
    }
    if (copies) await this.#copyAndFetch();
    if (saves) this.host.sh("mv target saved");
    if (restores) await this.#restore();
    for (const [row, source] of [["tgz", "tree.tar.gz"], ["zip", "tree.zip"]] as const) {
      if (!this.#wants(row)) continue;
      await this.#newArchive();
      this.#step(row, `archive import ${source} m/t`);
      this.#check("m/t");
    }
    if (this.#wants("rsync", "pass")) await this.#overfill();
  }

  async #copyAndFetch(): Promise<void> {
    const { host } = this, stages = this.#wants("stage", "online");
    const tar = (row: Row) => {
      this.#step(row, "tar cf out.tar -C m t");
      this.#check("out/t", "mkdir out; tar xf out.tar -C out");
    };
    this.#step("copy", "archive run --once");
    if (this.#wants("export")) {
      this.#step("export", "archive export --to out");
      this.#check("out/t");
    }
    if (stages || this.#wants("release", "released")) {
      this.#step("release", "archive release -r m/t");
    }
    if (stages) {
      this.#step("stage", "archive stage -r m/t");
      tar("online");
    }
    if (!this.#wants("released")) return;
    if (stages) host.sh("archive release -r m/t");
    await host.startAgent();
    await this.#settle(15);
    tar("released");
    await host.stopAgent();
  }

  async #restore(): Promise<void> {
    const { host } = this;
    await host.newVolume(this.#roomyMib);
    host.sh("cp -a saved target");
    this.#step("restore", "archive restore --all", "`restore --all`, without data");
    host.sh("archive adopt");
    this.#step("restore", "archive run --once", "the pass after it");
    if (this.#wants("idle", "reader")) {
      await host.startAgent();
      await this.#settle(this.#wants("idle") ? SETTLING_SECONDS : 15);
      const minutes: number[] = [];
      while (this.#wants("idle") && minutes.length < 2) {
        minutes.push(await this.#shareDuring(IDLE_SECONDS));
      }
      if (this.#wants("reader")) await this.#readAlone();
      await host.stopAgent();
      if (minutes.length > 0) await this.#printIdle(minutes);
    }
    if (this.#wants("restore")) this.#check("m/t", "archive stage -r m/t");
  }

  /** Gets the shares that agent and mount took together. In the first minute the runtime still compiles. */
  async #printIdle([first, second]: number[]): Promise<void> {
    // The last commit of the readers' files must not count as the mount's own cost.
    this.host.sh("sync m");
    await this.#settle(SETTLING_SECONDS);
    const alone = await this.#shareDuring(IDLE_SECONDS / 2);
    const [a, b, own] = [first - alone, second - alone, alone].map((n) => (100 * n).toFixed(2));
    const text = `${a} % of a processor in the first minute, then ${b} %; the mount alone ${own} %`;
    this.#printFigure("idle", second - alone, text);
  }

  async #shareDuring(seconds: number): Promise<number> {
    const before = this.host.micros, began = performance.now();
    await pause(1000 * seconds);
    return (this.host.micros - before) / 1000 / (performance.now() - began);
  }

  async #settle(mostSeconds: number): Promise<void> {
    const window = 5;
    for (let waited = 0; waited < mostSeconds; waited += window) {
      if (await this.#shareDuring(window) < SETTLED_SHARE) return;
    }
  }

  async #readAlone(): Promise<void> {
    const { host } = this, waits: number[] = [];
    const all = host.sh("cd tree; find . -type f -size +0 ! -path '*[! -~]*' | sort").trim().split(
      "\n",
    );
    for (let i = 0; i < LONE_READS; i++) {
      // Far apart and out of order, since the agent would fetch ahead of a scan.
      const name = all[Math.floor(17 * i % LONE_READS * all.length / LONE_READS)];
      const path = `${host.dir}/m/t/${name}`;
      if (!isOffline(path)) continue;
      const began = performance.now(), read = Deno.readFileSync(path);
      waits.push(performance.now() - began);
      assert.deepEqual(read, Deno.readFileSync(`${host.dir}/tree/${name}`));
      await pause(50 + i);
    }
    const median = waits.toSorted((a, b) => a - b)[waits.length >> 1];
    const [usual, first, longest] = [median, waits[0], Math.max(...waits)].map((ms) =>
      ms.toFixed(1)
    );
    this.#printFigure(
      "reader",
      median,
      `${usual} ms (median of ${waits.length}), first ${first}, longest ${longest}`,
    );
  }

  async #overfill(): Promise<void> {
    const { host } = this;
    await this.#newArchive(Math.max(24, this.tree.mib >> 2));
    await host.startAgent();
    await this.#settle(5);
    this.#step("rsync", "rsync -a tree/ m/t");
    await host.stopAgent();
    this.#check("out/t", "archive run --once; archive export --to out");
    if (this.#wants("pass")) this.#step("pass", "archive run --once");
  }
}

function printRatios(trials: ReadonlyMap<string, Trial>): void {
  const costOf = (program: string, row: Row) => trials.get(program)?.costs.get(row) ?? NaN;
  const beside = (Object.keys(ROWS) as Row[]).map((row) => [row, BESIDE, BESIDE, row] as const);
  printHead("job", "peer", "the peer's cost ÷ ours");
  for (const [row, peer, program, ...parts] of [...RATIOS, ...beside]) {
    const ratio = parts.reduce((sum, part) => sum + costOf(program, part), 0) / costOf(OURS, row);
    if (!Number.isNaN(ratio)) printRow(ROWS[row], peer, ratio.toFixed(2));
  }
}

export async function benchSmallFiles(args: string[]): Promise<void> {
  const { values } = parseArgs({
    args,
    options: {
      files: { type: "string", default: "10000" },
      rows: { type: "string", default: Object.keys(ROWS).join() },
      beside: { type: "string" },
    },
  });
  const rows = values.rows.split(",") as Row[], files = Number(values.files);
  assert.ok(Number.isInteger(files) && files > 0, "--files takes a count");
  assert.ok(rows.every((row) => row in ROWS), `--rows takes ${Object.keys(ROWS)}`);
  ensurePackages(["restic", "rsync", "time", "age", "zip"]);

  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(tmpfs(), (t) => t.close()).path,
    host = stack.use(new MeteredHost(dir, ROOT));
  host.sh("age-keygen -o key");
  const checkout = values.beside === undefined ? null : resolve(values.beside);
  // Or the first command would pay for compiling the source.
  for (const one of [ROOT, checkout]) {
    if (one) {
      host.sh(`cd ${one}; ${Deno.execPath()} cache $(find scoutfs.ts archive cli fs -name '*.ts')`);
    }
  }
  const tree = makeTree(host, files, rows.includes("zip"));
  const trials = new Map([RESTIC, OURS].map((name) => [name, new Trial(name, host, tree, rows)]));
  printHead(
    "job",
    "program",
    "seconds",
    "processor µs a file",
    "of that the mount",
    "peak MiB: command",
    "agent",
    "mount",
  );
  try {
    trials.get(RESTIC)!.runRestic();
    await trials.get(OURS)!.run();
    await host[Symbol.asyncDispose]();
    if (checkout !== null) {
      const other = new Trial(BESIDE, stack.use(new MeteredHost(dir, checkout)), tree, rows);
      trials.set(BESIDE, other);
      await other.run();
    }
  } finally {
    printRatios(trials);
  }
  console.log("\nAll data that was read back is equal.");
}
