/**
 * Three real members count in a file under flock and in a database of SQLite (locked_work.py), while
 * their leader is killed again and again:
 *
 *     deno run -A tests/cluster/lock_soak.ts [KILLS [SECONDS]]    # 30 kills, 10 s apart
 *
 * It fails when a number is given twice or is lost, a host that lives gets an error or does not get
 * its turn, a lock does not outlast the leader, or the volume is not clean at the end.
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout as pause } from "node:timers/promises";
import { leaderOf, leaveClean, type TestHost, withHosts } from "../helpers/hosts.ts";
import { run, until } from "../helpers/volume.ts";

const SCRIPT = new URL("locked_work.py", import.meta.url).pathname;
const WORKS = ["counter", "sqlite"] as const;
type Work = typeof WORKS[number];

/** A program that prints lines until its input ends. */
class Program {
  readonly lines: string[] = [];
  readonly #child;
  readonly #ended;
  #errors = "";

  constructor(command: string, ...args: string[]) {
    this.#child = spawn(command, args);
    this.#ended = once(this.#child, "close");
    this.#child.stdin.on("error", () => {}); // Its host was killed.
    this.#child.stderr.on("data", (text) => this.#errors += text);
    createInterface(this.#child.stdout).on("line", (line) => this.lines.push(line));
  }

  async goesOn(): Promise<void> {
    const before = this.lines.length;
    await until(() => this.lines.length > before || this.#child.exitCode !== null, "a line");
    assert.equal(this.#child.exitCode, null, this.#errors);
  }

  async stop(mayFail = false): Promise<void> {
    this.#child.stdin.end();
    const [code] = await this.#ended;
    assert.ok(mayFail || code === 0, this.#errors);
  }
}

class Soak {
  readonly #all: Record<Work, Program[]> = { counter: [], sqlite: [] };
  readonly #running = new Map<TestHost, Program[]>();
  readonly #dir: string;

  constructor(private readonly hosts: readonly TestHost[]) {
    this.#dir = `${hosts[0].dir}/..`;
    const fence = `#!/bin/sh\n[ -e ${this.#dir}/dead.$SCOUTFS_FENCED_REQ_RID ]\n`;
    Deno.writeTextFileSync(`${this.#dir}/fence`, fence, { mode: 0o755 });
  }

  async start(host: TestHost): Promise<void> {
    await host.mount(`quorum_slot_nr=${host.nr},fence_run=${this.#dir}/fence`);
    const programs = WORKS.map((work) => new Program("python3", SCRIPT, work, host.mnt));
    WORKS.forEach((work, i) => this.#all[work].push(programs[i]));
    this.#running.set(host, programs);
  }

  async allGoOn(): Promise<void> {
    await Promise.all([...this.#running.values()].flat().map((p) => p.goesOn()));
  }

  async stop(hosts = this.hosts, mayFail = false): Promise<void> {
    await Promise.all(hosts.flatMap((h) => this.#running.get(h) ?? []).map((p) => p.stop(mayFail)));
    for (const host of hosts) this.#running.delete(host);
  }

  /** One other host holds a lock through it all, and the leader one that must go. */
  async killLeader(): Promise<void> {
    const leader = await leaderOf(this.hosts);
    const [keeper, other] = this.hosts.filter((host) => host !== leader);
    const hold = (path: string) => new Program("flock", path, "sh", "-c", "echo; cat");
    const kept = hold(`${keeper.mnt}/kept`), lost = hold(`${leader.mnt}/lost`);
    const refused = async (host: TestHost, name: string) =>
      (await run("flock", ["-n", "-E", "75", `${host.mnt}/${name}`, "true"])).code === 75;
    try {
      await until(() => kept.lines.length + lost.lines.length === 2, "two locks");
      assert.ok(await refused(other, "lost"));
      Deno.writeTextFileSync(`${this.#dir}/dead.${(await leader.control("rid")).trim()}`, "");
      for (const pid of leader.servers()) Deno.kill(pid, "SIGKILL");
      await leader.ended();
      // Before the dead mount goes, or a program could count anew in the directory beneath.
      await Promise.all([this.stop([leader], true), lost.stop(true)]);
      await leader.crash();
      await other.sh("flock -n lost true");
      await this.start(leader);
      for (const host of [other, leader]) assert.ok(await refused(host, "kept"));
    } finally {
      await Promise.all([kept.stop(), lost.stop(true)]);
    }
  }

  /** Each kill may have come between a commit and its line. */
  async verify(work: Work, kills: number): Promise<string> {
    const numbers = this.#all[work].flatMap((p) => p.lines.map(Number)).sort((a, b) => a - b);
    assert.deepEqual(numbers.filter((n, i) => n === numbers[i - 1]), [], `${work}: given twice`);
    const { code, out, err } = await run("python3", [SCRIPT, work, this.hosts[0].mnt, "--total"]);
    assert.equal(code, 0, err);
    const total = Number(out), told = `${work}: ${numbers.length} acknowledged, ${total} stored`;
    assert.ok(total >= numbers.at(-1)! && total <= numbers.length + kills, told);
    return told;
  }
}

export async function lockSoak(
  hosts: readonly TestHost[],
  kills: number,
  everyMs: number,
  say: (line: string) => void,
): Promise<void> {
  const soak = new Soak(hosts);
  try {
    await Promise.all(hosts.map((host) => soak.start(host)));
    for (let nr = 1; nr <= kills; nr++) {
      await Promise.all([soak.allGoOn(), pause(everyMs)]);
      await soak.killLeader();
      say(`kill ${nr}`);
    }
    await soak.allGoOn();
    await soak.stop();
    for (const work of WORKS) say(await soak.verify(work, kills));
    await leaveClean(hosts);
  } catch (e) {
    for (const host of hosts) console.error((await host.log()).slice(-3000));
    throw e;
  }
}

if (import.meta.main) {
  const [kills = 30, seconds = 10] = Deno.args.map(Number);
  const ran = await withHosts(
    { count: 3, bytes: 2 ** 30 },
    (hosts) => lockSoak(hosts, kills, seconds * 1000, console.log),
  );
  assert.ok(ran, "no loop devices to be had");
  console.log("fsck: clean");
}
