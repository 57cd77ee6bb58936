/**
 * How the cost of the archive's commands grows with its size, beside restic. Each row is the processor
 * time of the command and the mount together, the time on the clock, and the command's memory.
 *
 * `deno task bench growth [--files 20000,200000] [--generated FILES,PACKS,POINTS] [--store DIR]
 * [--no-restic] [--lookups]`. `--lookups` leaves out the rows that go through all files.
 */

import assert from "node:assert/strict";
import { parseArgs } from "node:util";
import { Monitor } from "../../archive/base/monitor.ts";
import { openArchive } from "../../archive/stored/state/home.ts";
import { openEnv } from "../../archive/host/env.ts";
import { ensurePackages } from "../setup.ts";
import { folder, freePort, must, ROOT, serve, tmpfs } from "./beds.ts";
import { generate, generatedPath, type Shape, TOP_DIRECTORIES } from "./generated_archive.ts";
import { processorTime, server } from "./usage.ts";

const PROGRAM = ["run", "-A", `${ROOT}/scoutfs.ts`];
const SCOUTFS = [Deno.execPath(), ...PROGRAM].join(" ");
const RESTIC = "RESTIC_PASSWORD=bench restic -q -r restic --cache-dir restic-cache";
const ours = (words: string) => `${SCOUTFS} archive ${words} -c archive.toml`;
const FILE_BYTES = 2000, PER_DIRECTORY = 100;

/** By row, the cell of each size. */
type Cells = Map<string, string[]>;

class Site implements AsyncDisposable {
  #unmount: (() => Promise<unknown>) | null = null;

  constructor(
    readonly dir: string,
    private readonly cells: Cells,
    private readonly column: number,
  ) {}

  sh(script: string): string {
    return must("bash", ["-eo", "pipefail", "-c", script], this.dir);
  }

  async newVolume(): Promise<void> {
    await this.#unmount?.();
    const sizes = "--meta-size 64G --data-size 64G", mnt = `${this.dir}/mnt`;
    this.sh(
      `rm -f meta data; mkdir -p mnt; ${SCOUTFS} mkfs -Q 0,127.0.0.1,${freePort()} ${sizes} meta data`,
    );
    const options = `metadev_path=${this.dir}/meta,quorum_slot_nr=0,trim_metadata`;
    const mount = [...PROGRAM, "mount", "-f", "-o", options, `${this.dir}/data`, mnt];
    this.#unmount = await serve(Deno.execPath(), mount, mnt, false);
  }

  async begin(): Promise<void> {
    await this.newVolume();
    Deno.writeTextFileSync(
      `${this.dir}/archive.toml`,
      `mount = "${this.dir}/mnt"\nspool = "${this.dir}/spool"\nsettle = "0s"\npack_size = "1 MiB"\n` +
        `target.t.directory = "${this.dir}/target"\n`,
    );
    this.sh(ours("init"));
  }

  /** `mnt/top/0/0/0` and so on. */
  fill(files: number): void {
    for (let nr = 0; nr < files; nr++) {
      const count = Math.floor(nr / PER_DIRECTORY);
      const dir = `${this.dir}/mnt/top/${Math.floor(count / 10)}/${count % 10}`;
      if (nr % PER_DIRECTORY === 0) Deno.mkdirSync(dir, { recursive: true });
      const bytes = crypto.getRandomValues(new Uint8Array(FILE_BYTES));
      Deno.writeFileSync(`${dir}/${nr % PER_DIRECTORY}`, bytes);
    }
    this.sh("sync mnt");
  }

  /** `status` exits 1 where no agent runs. */
  row(name: string, script: string, { mayFail = false } = {}): void {
    const mount = server(`${this.dir}/mnt`), before = processorTime(mount);
    const command = `${script} >/dev/null${mayFail ? " || [ $? = 1 ]" : ""}`;
    must("time", ["-o", "usage", "-f", "%U %S %e %M", "bash", "-ec", command], this.dir);
    const [user, system, seconds, kib] = Deno.readTextFileSync(`${this.dir}/usage`).split(" ").map(
      Number,
    );
    const used = user + system + (processorTime(mount) - before) / 1e6;
    this.note(name, `${used.toFixed(2)} / ${seconds.toFixed(2)} s, ${Math.round(kib / 1024)} MiB`);
  }

  note(name: string, cell: string): void {
    console.error(`${name}: ${cell}`);
    this.cells.set(name, Object.assign(this.cells.get(name) ?? [], { [this.column]: cell }));
  }

  /** Bytes on disk for each file. */
  noteSizes(files: number): void {
    const places = { index: "spool/*.index", catalog: "target/catalog", metadata: "meta" };
    this.sh("sync mnt; fstrim mnt");
    for (const [name, path] of Object.entries(places)) {
      const bytes = parseInt(this.sh(`du -s ${name === "catalog" ? "-b" : "-B1"} ${path}`));
      this.note(`${name}, bytes a file`, (bytes / files).toFixed(0));
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#unmount?.();
  }
}

function lookups(site: Site, file: string): void {
  site.row("status", ours("status"), { mayFail: true });
  site.row("versions of one file", ours(`versions ${file}`));
  site.row("versions of a mistyped path", ours(`versions ${file}x 2>&1`), { mayFail: true });
  site.row("undelete one file", ours(`restore ${file}`));
}

function withRestic(site: Site): void {
  site.sh(`${RESTIC} init`);
  site.row("restic: first backup", `${RESTIC} backup mnt/moved`);
  site.row("restic: versions of one file", `${RESTIC} find /mnt/moved/0/1/0`);
  site.row("restic: undelete one file", `${RESTIC} restore latest -t out -i /mnt/moved/0/1/0`);
  site.row("restic: restore all, with the data", `${RESTIC} restore latest -t out`);
  site.sh("rm -rf out restic restic-cache");
}

async function real(site: Site, files: number, wants: { restic: boolean; all: boolean }) {
  const once = ours("run --once"), file = "mnt/top/0/1/0";
  site.fill(files);
  site.row("first copy", once);
  site.sh(once);
  site.noteSizes(files);
  site.row("idle pass", once);
  site.sh("for file in mnt/top/0/0/*; do echo more >>$file; done");
  site.row("pass after 100 changes", once);
  site.sh(`cp ${file} original; rm ${file}`);
  site.row("pass after deleting a file", once);
  lookups(site, file);
  site.sh(`${ours(`stage ${file}`)}; cmp original ${file}; rm -r mnt/top/0/2`);
  site.row("restore 100 files", ours("restore mnt/top/0/2"));
  site.sh(`${ours("stage -r mnt/top/0/2")}; ${once}`);
  site.row("reclaim with nothing to do", ours("reclaim"));
  site.sh("mv mnt/top mnt/moved");
  site.row("pass after renaming the top", once);
  if (!wants.all) return;
  site.sh("rm -r spool/*.index");
  site.row("building the index", ours("versions mnt/moved/0/1/0 2>&1"));
  site.row("reclaim --audit", ours("reclaim --audit"));
  site.row("verify", ours("verify"));
  if (wants.restic) withRestic(site);
  await site.newVolume();
  site.row("restore --all", ours("restore --all 2>&1"));
  site.sh(ours("adopt"));
  site.row("first pass after that", once);
}

async function generated(site: Site, shape: Shape): Promise<void> {
  for (const name of TOP_DIRECTORIES) Deno.mkdirSync(`${site.dir}/mnt/${name}`);
  site.fill(PER_DIRECTORY);
  site.sh(ours("run --once"));
  {
    await using env = await openEnv(`${site.dir}/archive.toml`, new Monitor(console.error));
    await generate(await openArchive(env), site.dir, shape);
  }
  const file = `mnt/${generatedPath(Math.floor(shape.files / 3))}`;
  site.row("building the index", ours(`versions ${file} 2>&1`));
  site.noteSizes(shape.files);
  // It brings the totals of the packs up to date.
  site.sh(`${ours("run --once")}; ${ours("run --once")}`);
  site.row("idle pass", ours("run --once"));
  site.note("restore points", site.sh("ls target/catalog/points | wc -l").trim());
  lookups(site, file);
}

export async function benchGrowth(args: string[]): Promise<void> {
  const { values } = parseArgs({
    args,
    allowNegative: true,
    options: {
      files: { type: "string" },
      generated: { type: "string" },
      store: { type: "string" },
      restic: { type: "boolean", default: true },
      lookups: { type: "boolean", default: false },
    },
  });
  const numbers = (text: string) => text.split(",").filter(Boolean).map(Number);
  const sizes = numbers(values.files ?? (values.generated === undefined ? "20000,200000" : ""));
  const [files, packs, points] = numbers(values.generated ?? "");
  assert.ok(sizes.every((size) => size >= 1000), "--files takes numbers from 1000");
  assert.ok(files === undefined || packs > 0 && points > 1, "--generated takes FILES,PACKS,POINTS");
  ensurePackages(["restic", "time"]);
  const wants = { restic: values.restic, all: !values.lookups }, cells: Cells = new Map();
  const columns = new Map(sizes.map((n) => [`${n} files`, (site: Site) => real(site, n, wants)]));
  if (files !== undefined) {
    const title = `generated: ${files} files, ${packs} packs, ${points} points`;
    columns.set(title, (site) => generated(site, { files, packs, points }));
  }
  for (const [column, work] of [...columns.values()].entries()) {
    await using stack = new AsyncDisposableStack();
    const store = stack.adopt(values.store ? folder(values.store) : tmpfs(), (t) => t.close());
    const site = stack.use(new Site(store.path, cells, column));
    await site.begin();
    await work(site);
  }
  const print = (...row: string[]) => console.log(`| ${row.join(" | ")} |`);
  print("processor / clock, memory", ...columns.keys());
  print(...Array(columns.size + 1).fill("---"));
  for (const [name, row] of cells) print(name, ...Array.from(columns, (_, i) => row[i] ?? ""));
}
