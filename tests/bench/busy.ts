/**
 * The archive's main job as a whole: a program pours several times the data device into the volume,
 * while another reads small released files. The agent has its defaults. Beside it stand the same files
 * on a device that holds them all, and `rclone mount` with a cache of the same size.
 *
 * `deno task bench agent busy [fast|slow|s3|tape]…`
 */

import assert from "node:assert/strict";
import { setTimeout as pause } from "node:timers/promises";
import { pouringSpeed } from "../archive/stored/targets/tape/pouring.ts";
import { startS3 } from "../helpers/s3_servers.ts";
import { must, serve, tmpfs } from "./beds.ts";
import { longLine } from "./long_line.ts";
import { Bed, ours, PROGRAM } from "./recall.ts";
import { memory, server } from "./usage.ts";

type PrintRow = (...cells: (string | number)[]) => void;

const MIB = 2 ** 20, DEVICE_MIB = 512, TIMES = 6, FILE_MIB = 8, SLOW_MIB = 50;
const SMALL_FILES = 400, SMALL_BYTES = 50_000, IDLE_READS = 20, ROUND_TRIP_MS = 50;

const NOISE = new Uint8Array(MIB).map(() => 256 * Math.random());
const median = (all: number[]) => all.toSorted((a, b) => a - b)[all.length >> 1];

interface Poured {
  /** MiB a second: of all, and from when the device had been filled once. */
  rate: number;
  steadyRate: number;
  longestPause: number;
  errors: number;
}

/** A write that fails is counted and repeated, so that a rate can still be told. */
async function pour(dir: string): Promise<Poured> {
  const began = performance.now(), total = TIMES * DEVICE_MIB;
  let last = began, filledAt = began, longest = 0, errors = 0;
  await Deno.mkdir(dir);
  for (let mib = 0; mib < total;) {
    using file = await Deno.open(`${dir}/${mib}`, { write: true, create: true });
    for (const end = mib + FILE_MIB; mib < end; mib++) {
      for (let done = 0; done < MIB;) {
        done += await file.write(NOISE.subarray(done)).catch(() => (errors++, pause(50, 0)));
      }
      const now = performance.now();
      [longest, last] = [Math.max(longest, now - last), now];
      if (mib === DEVICE_MIB) filledAt = now;
    }
  }
  return {
    rate: 1000 * total / (last - began),
    steadyRate: 1000 * (total - DEVICE_MIB) / (last - filledAt),
    longestPause: longest / 1000,
    errors,
  };
}

/** Each in a directory of its own, so that none is fetched ahead. Milliseconds; Infinity if it failed. */
async function readEach(paths: string[], pauseMs: number, isOver = () => false): Promise<number[]> {
  const times: number[] = [];
  for (; paths.length > 0 && !isOver(); await pause(pauseMs + 30 * Math.random())) {
    const began = performance.now(), read = await Deno.readFile(paths.pop()!).catch(() => null);
    times.push(read === null ? Infinity : performance.now() - began);
    if (read !== null) assert.deepEqual(read, NOISE.subarray(0, SMALL_BYTES));
  }
  return times;
}

function makeSmall(dir: string): string[] {
  return Array.from({ length: SMALL_FILES }, (_, i) => {
    Deno.mkdirSync(`${dir}/${i}`, { recursive: true });
    Deno.writeFileSync(`${dir}/${i}/f`, NOISE.subarray(0, SMALL_BYTES));
    return `${dir}/${i}/f`;
  });
}

async function busyDay(mount: string, small: string[], pid: number) {
  const idle = median((await readEach(small.splice(0, IDLE_READS + 1), 50)).slice(1));
  let isOver = false;
  const reading = readEach(small, 500, () => isOver);
  const poured = await pour(`${mount}/new`).finally(() => isOver = true), reads = await reading;
  const [usual, longest] = [median(reads), Math.max(...reads)].map((ms) =>
    ms === Infinity ? "failed" : ms.toFixed(0)
  );
  return {
    ...poured,
    reads: `${idle.toFixed(0)}, ${usual}, ${longest}`,
    mib: Math.round(memory(pid, "VmHWM")),
  };
}

interface Site {
  readonly work: string;
  /** A table of the configuration, and a remote of rclone with its flags. `name` keeps runs apart. */
  target(dir: string, name: string): string;
  remote(dir: string): string[];
  readonly settings?: string;
  /** The target keeps up, so the writing counts in what the rate is compared with. */
  readonly isFast?: boolean;
}

/** MiB a second of `copy`, or of writing and then `copy`, where the device holds all files. */
async function roomyRate(site: Site): Promise<number> {
  await using bed = new Bed(tmpfs());
  await bed.begin((TIMES + 1) * DEVICE_MIB, site.target(bed.dir, "roomy"), site.settings ?? "");
  const total = TIMES * DEVICE_MIB, { rate } = await pour(`${bed.dir}/mnt/new`);
  const { seconds } = bed.time(ours("copy -r mnt/new"));
  return total / (seconds + (site.isFast ? total / rate : 0));
}

async function withAgent(site: Site) {
  await using bed = new Bed(tmpfs());
  await bed.begin(DEVICE_MIB, site.target(bed.dir, "small"), site.settings ?? "");
  const small = makeSmall(`${bed.dir}/mnt/old`);
  bed.sh(ours("release --wait -r mnt/old"));
  const args = [...PROGRAM, "archive", "run", "-c", "archive.toml"];
  await using agent = new Deno.Command(Deno.execPath(), { args, cwd: bed.dir, stderr: "null" })
    .spawn();
  await pause(3000);
  return await busyDay(`${bed.dir}/mnt`, small, agent.pid);
}

async function withRclone(site: Site) {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(tmpfs(), (store) => store.close()).path, mount = `${dir}/mnt`;
  // Debian's rclone does not start with AWS_CA_BUNDLE set.
  const rclone = ["-u", "AWS_CA_BUNDLE", "rclone", "-q", "--config", "/dev/null"];
  const [remote, ...flags] = site.remote(dir);
  must("mkdir", [mount, `${dir}/cache`]);
  must("mount", ["-t", "tmpfs", "-o", `size=${DEVICE_MIB}M`, "cache", `${dir}/cache`]);
  stack.defer(() => void must("umount", ["-l", `${dir}/cache`]));
  const small = makeSmall(`${dir}/old`).map((path) => path.replace(dir, mount));
  must("env", [...rclone, "copy", "--transfers", "16", `${dir}/old`, `${remote}/old`, ...flags]);
  const cache = ["--vfs-cache-mode", "full", "--cache-dir", `${dir}/cache`].concat(
    ["--vfs-cache-max-size", `${Math.floor(0.85 * DEVICE_MIB)}M`],
    ["--vfs-write-back", "100ms", "--vfs-cache-poll-interval", "250ms"],
  );
  const args = [...rclone, "mount", remote, mount, "--log-file", "/dev/null", ...flags, ...cache];
  stack.defer(await serve("env", args, mount, false));
  return await busyDay(mount, small, server(mount));
}

async function compare(printRow: PrintRow, site: Site): Promise<void> {
  const base = await roomyRate(site);
  printRow(site.work, "a device that holds it all", base.toFixed(0), "1.00", "", "", "", "");
  for (const [name, run] of [["scoutfs", withAgent], ["rclone mount", withRclone]] as const) {
    const { rate, steadyRate, longestPause, errors, reads, mib } = await run(site);
    const own = site.isFast ? rate : steadyRate, ratio = (own / base).toFixed(2);
    printRow("", name, own.toFixed(0), ratio, errors, longestPause.toFixed(1), reads, mib);
  }
}

const directory = {
  target: (dir: string) => `directory = "${dir}/target"`,
  remote: (dir: string) => [`${dir}/target`],
};

async function farBucket(printRow: PrintRow): Promise<void> {
  await using s3 = await startS3("minio");
  await using line = await longLine(Number(new URL(s3.endpoint).port), ROUND_TRIP_MS);
  const endpoint = `http://127.0.0.1:${line.port}`;
  const [id, secret] = Deno.readTextFileSync(s3.credentials).trim().split(":");
  await compare(printRow, {
    work: `S3, ${ROUND_TRIP_MS} ms away`,
    target: (_, name) => `s3 = "${endpoint}/vault/${name}"\ncredentials = "${s3.credentials}"`,
    remote: () =>
      [":s3:vault/rclone", "--s3-provider", "Minio", "--s3-endpoint", endpoint]
        .concat("--s3-access-key-id", id, "--s3-secret-access-key", secret),
  });
}

export async function benchBusy(printRow: PrintRow, parts: readonly string[]): Promise<void> {
  const wants = (part: string) => parts.length === 0 || parts.includes(part);
  const head = ["target", "program", "MiB/s", "ratio", "errors", "longest pause, s"];
  printRow(...head, "reads in ms: idle, busy, longest", "MiB resident");
  printRow(...Array(8).fill("---"));
  if (wants("fast")) await compare(printRow, { ...directory, work: "a directory", isFast: true });
  if (wants("slow")) {
    await compare(printRow, {
      work: `a directory at ${SLOW_MIB} MiB/s`,
      target: directory.target,
      remote: (dir) => [...directory.remote(dir), "--bwlimit", `${SLOW_MIB}M`],
      settings: `copy_rate = "${SLOW_MIB} MiB/s"`,
    });
  }
  if (wants("s3")) await farBucket(printRow);
  if (!wants("tape")) return;
  const { alone, steady } = await pouringSpeed();
  printRow(
    "the model of LTO-9",
    "a device that holds it all",
    alone.toFixed(0),
    "1.00",
    "",
    "",
    "",
    "",
  );
  printRow("", "scoutfs", steady.toFixed(0), (steady / alone).toFixed(2), 0, "", "", "");
}
