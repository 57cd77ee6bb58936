/**
 * One version's mount, agent and commands in a folder, and what they use. The target is compressed and
 * encrypted, as restic's repository is.
 */

import assert from "node:assert/strict";
import { setTimeout as pause } from "node:timers/promises";
import { freePort, must } from "./beds.ts";
import { exactProcessorTime, memory } from "./usage.ts";

export interface Usage {
  readonly seconds: number;
  /** Processor time in µs: of command, agent and mount, and of the mount alone. */
  readonly micros: number;
  readonly mountMicros: number;
  /** The peak MiB of the command's largest process, the agent and the mount. Null: there is none. */
  readonly peaks: readonly (number | null)[];
}

const START_MS = 120_000, LOOK_MS = 50;

const microsOf = (child: Deno.ChildProcess | null): number =>
  child === null ? 0 : exactProcessorTime(child.pid);

export class MeteredHost implements AsyncDisposable {
  #mount: Deno.ChildProcess | null = null;
  #agent: Deno.ChildProcess | null = null;
  readonly #preamble: string;

  /** Scripts run in `dir`, where `m` is the mount point and `archive` stands for `scoutfs archive`. */
  constructor(readonly dir: string, checkout: string) {
    this.#preamble = `set -eo pipefail; umask 022
      export LC_ALL=C NO_COLOR=1 SCOUTFS_RUNTIME_DIR=$PWD/run SCOUTFS_STATE_DIR=$PWD/state
      export RESTIC_PASSWORD=bench RESTIC_REPOSITORY=$PWD/repo RESTIC_CACHE_DIR=$PWD/cache
      SCOUTFS="${Deno.execPath()} run -A ${checkout}/scoutfs.ts"
      archive() { $SCOUTFS archive -c commands.toml "$@"; }\n`;
    const config = `mount = "${dir}/m"\nspool = "${dir}/spool"\n[target.t]\n` +
      `directory = "${dir}/target"\nencrypt = "${dir}/key"\ncompress = "zstd"\n`;
    Deno.writeTextFileSync(`${dir}/agent.toml`, config);
    Deno.writeTextFileSync(`${dir}/commands.toml`, `settle = "0s"\n${config}`);
  }

  sh(script: string): string {
    return must("bash", ["-c", this.#preamble + script], this.dir);
  }

  /** The processor time of agent and mount so far. */
  get micros(): number {
    return microsOf(this.#agent) + microsOf(this.#mount);
  }

  measure(script: string): Usage {
    const daemons = [this.#agent, this.#mount], RESET_PEAK = "5";
    for (const one of daemons) {
      if (one) Deno.writeTextFileSync(`/proc/${one.pid}/clear_refs`, RESET_PEAK);
    }
    const before = this.micros, mountBefore = microsOf(this.#mount);
    must(
      "time",
      ["-o", "usage", "-f", "%e %U %S %M", "bash", "-c", this.#preamble + script],
      this.dir,
    );
    const [seconds, user, system, kib] = Deno.readTextFileSync(`${this.dir}/usage`).split(" ").map(
      Number,
    );
    return {
      seconds,
      micros: (user + system) * 1e6 + this.micros - before,
      mountMicros: microsOf(this.#mount) - mountBefore,
      peaks: [kib / 1024, ...daemons.map((one) => one && memory(one.pid, "VmHWM"))],
    };
  }

  /** Replaces the volume, the target and all state of the host. */
  async newVolume(dataMib: number): Promise<void> {
    await this[Symbol.asyncDispose]();
    this.sh(
      `rm -rf meta data spool state target; mkdir -p m; truncate -s 4G meta; truncate -s ${dataMib}M data
      $SCOUTFS mkfs -A -Q 0,127.0.0.1,${freePort()} meta data`,
    );
    this.#mount = this.#start("mount -f -o metadev_path=meta,quorum_slot_nr=0 data m", "mount.log");
    await this.#awaitText("/proc/self/mountinfo", ` ${this.dir}/m `, "mount.log");
  }

  async startAgent(): Promise<void> {
    this.#agent = this.#start("archive -c agent.toml run", "agent.log");
    await this.#awaitText(`${this.dir}/agent.log`, "is the keeper", "agent.log");
  }

  async stopAgent(): Promise<void> {
    await this.#agent?.[Symbol.asyncDispose]();
    this.#agent = null;
  }

  #start(words: string, log: string): Deno.ChildProcess {
    Deno.writeTextFileSync(`${this.dir}/${log}`, "");
    const args = ["-c", `${this.#preamble}exec $SCOUTFS ${words} >${log} 2>&1`];
    return new Deno.Command("bash", { args, cwd: this.dir }).spawn();
  }

  async #awaitText(path: string, text: string, log: string): Promise<void> {
    for (let ms = 0; !Deno.readTextFileSync(path).includes(text); ms += LOOK_MS) {
      if (ms > START_MS) assert.fail(`it has not started: ${this.sh(`tail ${log}`)}`);
      await pause(LOOK_MS);
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.stopAgent();
    await this.#mount?.[Symbol.asyncDispose]();
    this.#mount = null;
  }
}
