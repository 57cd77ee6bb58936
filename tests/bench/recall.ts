/**
 * Getting data back: transfers and small files 50 ms from an S3 server (MinIO), and the first byte from
 * the middle of a large file.
 */

import assert from "node:assert/strict";
import { setTimeout as pause } from "node:timers/promises";
import { startS3 } from "../helpers/s3_servers.ts";
import { folder, freePort, loopDevice, must, ROOT, serve, tmpfs } from "./beds.ts";
import { longLine } from "./long_line.ts";

type PrintRow = (...cells: (string | number)[]) => void;

const MIB = 2 ** 20, ROUND_TRIP_MS = 50, SMALL_FILES = 1000, FIRST_READS = 11;
export const PROGRAM = ["run", "-A", `${ROOT}/scoutfs.ts`];
const SCOUTFS = [Deno.execPath(), ...PROGRAM].join(" ");
export const ours = (words: string) => `${SCOUTFS} archive ${words} -c archive.toml`;

/** A mounted volume with an archive, in a directory that it removes when it is disposed of. */
export class Bed implements AsyncDisposable {
  readonly #stack = new AsyncDisposableStack();
  readonly dir: string;

  constructor(store: ReturnType<typeof tmpfs>) {
    this.dir = this.#stack.adopt(store, () => store.close()).path;
  }

  /** `settings` are lines of the configuration. */
  async begin(dataMib: number, target: string, settings = 'settle = "0s"'): Promise<void> {
    const { dir } = this, meta = loopDevice(dir, "meta", 2 ** 31);
    const data = loopDevice(dir, "data", dataMib * MIB);
    this.#stack.defer(() => void must("losetup", ["-d", meta, data]));
    this.sh(`mkdir mnt; ${SCOUTFS} mkfs -A -Q 0,127.0.0.1,${freePort()} ${meta} ${data}`);
    const options = `metadev_path=${meta},quorum_slot_nr=0`;
    const mount = ["mount", "-f", "-o", options, data, `${dir}/mnt`];
    this.#stack.defer(await serve(Deno.execPath(), [...PROGRAM, ...mount], `${dir}/mnt`, false));
    Deno.writeTextFileSync(
      `${dir}/archive.toml`,
      `mount = "${dir}/mnt"\nspool = "${dir}/spool"\n${settings}\n[target.t]\n${target}\n`,
    );
    this.sh(ours("init"));
  }

  sh(script: string): string {
    return must("bash", ["-eo", "pipefail", "-c", script], this.dir);
  }

  /** Seconds, and the most memory of any of its processes. */
  time(script: string): { seconds: number; mib: number } {
    must("time", ["-o", "usage", "-f", "%e %M", "bash", "-ec", script], this.dir);
    const [seconds, kib] = Deno.readTextFileSync(`${this.dir}/usage`).split(" ").map(Number);
    return { seconds, mib: Math.round(kib / 1024) };
  }

  /** An agent that has served a first reader, which had to wait for its start. */
  async agent(): Promise<Deno.ChildProcess> {
    this.sh(`echo first >mnt/first; ${ours("release --wait mnt/first")}`);
    const args = [...PROGRAM, "archive", "run", "--stage-only", "-c", "archive.toml"];
    const agent = new Deno.Command(Deno.execPath(), { args, cwd: this.dir, stderr: "null" })
      .spawn();
    await Deno.readFile(`${this.dir}/mnt/first`);
    return agent;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#stack.disposeAsync();
  }
}

/** Prints ours, and then the other with its time in multiples of ours. */
function compare(
  printRow: PrintRow,
  work: string,
  ...both: [name: string, usage: ReturnType<Bed["time"]>][]
): void {
  both.forEach(([name, { seconds, mib }], i) => {
    const ratio = (seconds / both[0][1].seconds).toFixed(2);
    printRow(i === 0 ? work : "", name, seconds.toFixed(2), ratio, mib);
  });
}

/** `mib`: the size of the file that is sent and fetched. */
export async function benchS3(printRow: PrintRow, mib: number): Promise<void> {
  await using server = await startS3("minio");
  await using line = await longLine(Number(new URL(server.endpoint).port), ROUND_TRIP_MS);
  await using bed = new Bed(tmpfs());
  const endpoint = `http://127.0.0.1:${line.port}`, far = `${ROUND_TRIP_MS} ms from S3`;
  await bed.begin(2 * mib + 512, `s3 = "${endpoint}/vault"\ncredentials = "${server.credentials}"`);
  const [id, secret] = Deno.readTextFileSync(server.credentials).trim().split(":");
  // Debian's rclone does not start with AWS_CA_BUNDLE set, and this server has no TLS.
  const rclone =
    `env -u AWS_CA_BUNDLE rclone -q --config /dev/null --s3-provider Minio --s3-endpoint ${endpoint} ` +
    `--s3-access-key-id ${id} --s3-secret-access-key ${secret}`;
  const sums = bed.sh(
    `mkdir mnt/t; head -c ${mib}M /dev/urandom >mnt/t/f; sync mnt; cksum mnt/t/f`,
  );
  compare(
    printRow,
    `${mib} MiB sent and read back, ${far}`,
    ["scoutfs", bed.time(ours("copy mnt/t/f"))],
    [
      "rclone",
      bed.time(`${rclone} copy mnt/t :s3:vault/r; ${rclone} check --download mnt/t :s3:vault/r`),
    ],
  );
  bed.sh(ours("release mnt/t/f"));
  const staged = bed.time(ours("stage mnt/t/f"));
  assert.equal(bed.sh("cksum mnt/t/f; rm mnt/t/f; sync mnt"), sums);
  const copied = bed.time(`${rclone} copy :s3:vault/r mnt/t; sync mnt`);
  compare(printRow, "the same, fetched", ["scoutfs", staged], ["rclone", copied]);

  const tar = "tar c -C mnt s | cksum >sum", release = ours("release --wait -r mnt/s");
  bed.sh(`mkdir mnt/s; head -c ${4 * SMALL_FILES}K /dev/urandom | split -b 4K -a 3 - mnt/s/`);
  const sum = bed.sh(`${tar}; ${release} >/dev/null; cat sum`);
  await using _agent = await bed.agent();
  const alone = bed.time(tar);
  assert.equal(bed.sh(`${release} >/dev/null; cat sum`), sum);
  const afterStage = bed.time(`${ours("stage -r mnt/s")}; ${tar}`);
  assert.equal(bed.sh("cat sum"), sum);
  compare(
    printRow,
    `\`tar c\` of ${SMALL_FILES} released files, ${far}`,
    ["scoutfs", alone],
    ["after `stage -r`", afterStage],
  );
}

/** The file lies on the disk that has /var/tmp, which needs room for it two and a half times. */
export async function benchFirstByte(printRow: PrintRow, mib: number): Promise<void> {
  await using bed = new Bed(folder("/var/tmp"));
  await bed.begin(Math.ceil(1.1 * mib) + 512, `directory = "${bed.dir}/target"`);
  bed.sh(`head -c ${MIB + 1} /dev/urandom >pattern
    (while cat pattern; do :; done || true) | head -c ${mib}M >mnt/f`);
  bed.sh(ours("release --wait mnt/f"));
  // The copy is to be read from the disk, not from the kernel's cache.
  bed.sh(
    "sync -f target; find target -type f -exec dd if={} iflag=nocache count=0 status=none \\;",
  );
  await using agent = await bed.agent();
  const pattern = Deno.readFileSync(`${bed.dir}/pattern`), times: number[] = [];
  const bytesRead = () =>
    Number(/rchar: (\d+)/.exec(Deno.readTextFileSync(`/proc/${agent.pid}/io`))![1]);
  using file = Deno.openSync(`${bed.dir}/mnt/f`);
  let most = 0;
  for (let i = 0; i < FIRST_READS; i++) {
    // Long enough for the agent to look for waiters as rarely as it ever does.
    await pause(1500 + 7 * i);
    const offset = Math.floor(mib * MIB * (0.25 + i / FIRST_READS / 2)), byte = new Uint8Array(1);
    const before = bytesRead(), began = performance.now();
    file.seekSync(offset, Deno.SeekMode.Start);
    await file.read(byte);
    times.push((performance.now() - began) / 1000);
    assert.equal(byte[0], pattern[offset % pattern.length]);
    await pause(500);
    most = Math.max(most, bytesRead() - before);
  }
  times.sort((a, b) => a - b);
  const seconds = `${times[FIRST_READS >> 1].toFixed(3)}, longest ${times.at(-1)!.toFixed(3)}`;
  const work = `a byte from the middle of a released file of ${mib} MiB`;
  printRow(work, "scoutfs", `${seconds}; at most ${(most / MIB).toFixed(1)} MiB fetched`, "", "");
}
