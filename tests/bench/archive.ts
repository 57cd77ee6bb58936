/**
 * What an archive agent's work costs, all rows in one run on the same devices: loop devices over a
 * tmpfs. Each row does what an agent does, with plain system calls from one process; the last column
 * compares it with ordinary use of the same mount.
 *
 * `deno task bench archive [--mib N] [--files N] [--small N] [--rounds N] [--tagged N]`; what
 * finding costs among the tagged files comes last (finding.ts).
 */

import {
  IOC_RELEASE,
  IOC_SETATTR_MORE,
  IOC_SETATTR_MORE_OFFLINE,
  IOC_STAT_MORE,
  IocRelease,
  IocSetattrMore,
  IocStatMore,
} from "../../format/ioctl.ts";
import { OpenPath } from "../helpers/raw_ioctl.ts";
import { closeFd, cString, libc, O_CLOEXEC, O_EXCL, O_RDWR, sysError } from "../../fs/sys/libc.ts";
import { type Bed, beds, must, ROOT, tmpfs } from "./beds.ts";
import { finding, META_BYTES, printFindings, shareProcessor } from "./finding.ts";

const O_CREAT = 0o100;
/** Files that are made before it is the other kind's turn. */
const TURN_FILES = 1000;

interface Options {
  /** Of the large file. */
  mib: number;
  /** Restored files. */
  files: number;
  /** Released files of 64 KiB. */
  small: number;
  rounds: number;
  /** Files with tags, of which some are looked for. */
  tagged: number;
}

/** One measured thing: `amount` of `unit` in `ms`. */
interface Result {
  readonly row: string;
  readonly amount: number;
  readonly unit: "MB" | "files";
  readonly ms: number;
  /** The row that it is compared with. */
  readonly against?: string;
}

const scoutfs = (...args: string[]) =>
  must(Deno.execPath(), ["run", "-A", "--no-check", `${ROOT}/scoutfs.ts`, ...args]);

function timed(body: () => void): number {
  const start = performance.now();
  body();
  return performance.now() - start;
}

function dataVersion(path: OpenPath): bigint {
  const st = IocStatMore.alloc();
  path.ioctl(IOC_STAT_MORE, st.bytes);
  return st.dataVersion;
}

function release(name: string, bytes: number): void {
  using path = new OpenPath(name, O_RDWR);
  const arg = IocRelease.alloc();
  arg.dataVersion = dataVersion(path);
  arg.length = BigInt(bytes);
  path.ioctl(IOC_RELEASE, arg.bytes);
}

/** A file goes out and comes back. Both ends with `sync`: the data is where it belongs. */
function large(bed: Bed, store: string, { mib }: Options): Result[] {
  const [source, file] = [`${store}/source`, `${bed.dir}/large`];
  must("dd", ["if=/dev/urandom", `of=${source}`, "bs=1M", `count=${mib}`, "status=none"]);
  const flush = () => must("sync", ["-f", bed.dir]);
  const copied = timed(() => {
    must("cp", [source, file]);
    flush();
  });
  const version = scoutfs("stat", "-s", "data_version", file).trim();
  const released = timed(() => {
    release(file, mib << 20);
    flush();
  });
  const staged = timed(() => {
    scoutfs("stage", source, file, "-V", version);
    flush();
  });
  must("cmp", [source, file]);
  Deno.removeSync(file);
  Deno.removeSync(source);
  flush();
  const amount = (mib << 20) / 1e6;
  const cp = "cp into the mount";
  return [
    { row: cp, amount, unit: "MB", ms: copied },
    { row: "stage", amount, unit: "MB", ms: staged, against: cp },
    { row: "release", amount, unit: "MB", ms: released, against: cp },
  ];
}

function smallFiles(bed: Bed, { small }: Options): Result[] {
  const bytes = 65536;
  const data = crypto.getRandomValues(new Uint8Array(bytes));
  const name = (i: number) => `${bed.dir}/small/${i}`;
  Deno.mkdirSync(`${bed.dir}/small`);
  const written = timed(() => {
    for (let i = 0; i < small; i++) Deno.writeFileSync(name(i), data);
  });
  const released = timed(() => {
    for (let i = 0; i < small; i++) release(name(i), bytes);
  });
  Deno.removeSync(`${bed.dir}/small`, { recursive: true });
  const write = "write files of 64 KiB";
  return [
    { row: write, amount: small, unit: "files", ms: written },
    { row: "release files of 64 KiB", amount: small, unit: "files", ms: released, against: write },
  ];
}

function restore(bed: Bed, { files }: Options): Result[] {
  const arg = IocSetattrMore.alloc();
  arg.dataVersion = 1n;
  arg.iSize = 1n << 20n;
  arg.flags = BigInt(IOC_SETATTR_MORE_OFFLINE);
  [arg.ctimeSec, arg.crtimeSec] = [1_000_000_000n, 1_000_000_000n];
  const create = (name: string, then: (fd: number) => void = () => {}): void => {
    const fd = libc.open(cString(name), O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0o644);
    if (fd < 0) throw sysError(`create ${name}`);
    then(fd);
    closeFd(fd);
  };
  const bodies = {
    created: (name: string) => create(name),
    restored: (name: string) =>
      create(name, (fd) => {
        if (libc.ioctl(fd, IOC_SETATTR_MORE, arg.bytes) !== 0) throw sysError(`restore ${name}`);
      }),
  };
  // In turns, so that whatever else the machine does meets both.
  const spent = { created: 0, restored: 0 };
  for (let from = 0; from < files; from += TURN_FILES) {
    for (const kind of ["created", "restored"] as const) {
      const dir = `${bed.dir}/${kind}/${from}`;
      Deno.mkdirSync(dir, { recursive: true });
      const end = Math.min(files, from + TURN_FILES);
      spent[kind] += timed(() => {
        for (let i = from; i < end; i++) bodies[kind](`${dir}/${i}`);
      });
    }
  }
  for (const dir of ["created", "restored"]) {
    Deno.removeSync(`${bed.dir}/${dir}`, { recursive: true });
  }
  const plain = "create empty files";
  return [
    { row: plain, amount: files, unit: "files", ms: spent.created },
    {
      row: "restore files offline",
      amount: files,
      unit: "files",
      ms: spent.restored,
      against: plain,
    },
  ];
}

function options(args: readonly string[]): Options {
  const o: Options = { mib: 1024, files: 100_000, small: 10_000, rounds: 3, tagged: 1_000_000 };
  for (let i = 0; i < args.length; i += 2) {
    const name = args[i]!.replace(/^--/, "");
    const value = Number(args[i + 1]);
    if (!(name in o) || !(value > 0)) throw new Error(`unknown: ${args[i]} ${args[i + 1] ?? ""}`);
    o[name as keyof Options] = value;
  }
  return o;
}

const median = (xs: number[]): number => xs.toSorted((a, b) => a - b)[xs.length >> 1]!;

/** Measures and prints a table of medians. */
export async function benchArchive(args: readonly string[]): Promise<void> {
  const o = options(args);
  shareProcessor();
  const store = tmpfs();
  const [bed] = await beds(store.path, ["scoutfs"], META_BYTES);
  try {
    const rounds = Array.from({ length: o.rounds }, () => [
      ...large(bed!, store.path, o),
      ...smallFiles(bed!, o),
      ...restore(bed!, o),
    ]);
    const rate = (row: string) =>
      median(rounds.flat().filter((r) => r.row === row).map((r) => r.amount / r.ms * 1000));
    console.log("| work | rate | against | ratio |\n|---|---|---|---|");
    for (const { row, unit, against } of rounds[0]!) {
      const ratio = against === undefined
        ? " | "
        : `${against} | ${(rate(row) / rate(against)).toFixed(2)}`;
      console.log(`| ${row} | ${rate(row).toFixed(0)} ${unit}/s | ${ratio} |`);
    }
    console.log("");
    printFindings(finding(bed!, o.tagged));
  } finally {
    await bed!.close();
    await store.close();
  }
}
