/** `scoutfs archive` on the hosts of hosts.ts: one directory target, and a spool and a log each. */

import assert from "node:assert/strict";
import { readFile } from "../../fs/sys/host_record.ts";
import type { TestHost } from "./hosts.ts";
import type { Ran } from "./volume.ts";

export class HostAgent {
  readonly #config: string;
  #process: Deno.ChildProcess | null = null;

  /** `settings`: further lines of its configuration. */
  constructor(readonly host: TestHost, settings: string) {
    const { mnt, dir } = host, target = `${dir}/../target`;
    Deno.writeTextFileSync(
      this.#config = `${dir}/archive.toml`,
      `mount = "${mnt}"\nspool = "${dir}/spool"\ntarget.nas.directory = "${target}"\n${settings}\n`,
    );
  }

  try(verb: string, ...args: string[]): Promise<Ran> {
    return this.host.scoutfs("archive", verb, "-c", this.#config, ...args);
  }

  async must(verb: string, ...args: string[]): Promise<string> {
    const { code, out, err } = await this.try(verb, ...args);
    assert.equal(code, 0, `archive ${verb}: ${out}${err}`);
    return out;
  }

  #spawn(first: string, stdio: Deno.CommandOptions): Deno.ChildProcess {
    const { program, env, dir } = this.host;
    const agent = [Deno.execPath(), "run", "-A", "--no-check", program, "archive", "run"];
    const script = `${first}exec "$@" </dev/null >>${dir}/agent.log 2>&1`;
    const args = ["-c", script, "sh", ...agent, "-c", this.#config];
    return new Deno.Command("sh", { args, env, ...stdio }).spawn();
  }

  start(): void {
    this.#process = this.#spawn("", { stdin: "null" });
  }

  /**
   * Starts a shell, and returns a function that turns it into the agent. Call this while an agent
   * still runs, if the test has files of the mount open. A new process closes its copies of them,
   * which before Linux 6.16 can block until a waiting write has got its data from the agent.
   */
  async prepareStart(): Promise<() => Promise<void>> {
    const shell = this.#spawn("echo; read line; ", { stdin: "piped", stdout: "piped" });
    for await (const _ready of shell.stdout) break;
    return () => {
      this.#process = shell;
      return shell.stdin.close();
    };
  }

  /** Throws if it has ended by itself. */
  signal(name: Deno.Signal): void {
    this.#process!.kill(name);
  }

  /** Returns its exit status. */
  async end(signal: Deno.Signal = "SIGTERM"): Promise<number> {
    this.signal(signal);
    return (await this.#process!.status).code;
  }

  /** Of all its processes so far. */
  get log(): string {
    return readFile(`${this.host.dir}/agent.log`) ?? "";
  }

  /** The last that it took. */
  get term(): number {
    return Number([...this.log.matchAll(/the keeper \(term (\d+)/g)].at(-1)?.[1] ?? 0);
  }
}
