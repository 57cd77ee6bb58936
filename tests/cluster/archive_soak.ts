/**
 * Three real mounts with agents that also reclaim, while all nodes write, delete, release and read. The
 * keeper is killed each minute, in turn with its node and alone. Every other minute one is also frozen
 * until it was replaced.
 *
 *     deno run -A tests/cluster/archive_soak.ts [KILLS [SECONDS]]    # 30, 60 s apart: half an hour
 *
 * It fails when a file reads wrong or not at all, no keeper follows, an agent ends by itself, the
 * backlog stays, no pack is repacked and removed, a copy or the catalog is bad, or the volume is not
 * clean at the end.
 */

import assert, { AssertionError } from "node:assert/strict";
import { Buffer } from "node:buffer";
import { createCipheriv, randomBytes, randomInt } from "node:crypto";
import { open, readdir, readFile, rename } from "node:fs/promises";
import { setTimeout as pause } from "node:timers/promises";
import { packOfKey } from "../../archive/stored/pack/manifest.ts";
import { openFile } from "../../fs/live/file.ts";
import { O_RDWR } from "../../fs/sys/libc.ts";
import { HostAgent } from "../helpers/host_agents.ts";
import { leaderOf, leaveClean, type TestHost, withHosts } from "../helpers/hosts.ts";

export const SOAK_HOSTS = { count: 3 };
const FILES_A_HOST = 8, MOST_BYTES = 700_000, LASTING_BYTES = 50_000, KEY_BYTES = 16;
/** Between two pieces of work of a host, and between two releases of all files. */
const THINK_MS = 700, RELEASE_MS = 12_000;
const PATIENCE_MS = 180_000;
const KILLS = ["node crashed", "process killed"] as const;
type Blow = typeof KILLS[number] | "process frozen";

/** Small packs and a low rate, so that a few files make jobs which last. */
const SETTINGS =
  `settle = "2s"\npack_size = "1 MiB"\ncopy_rate = "1 MiB/s"\ncatalog.every = "10s"\n`;

/** Keep and grace together outlast a freeze, as they must. Without pauses nothing may hang on time. */
function timesFor(everyMs: number): string {
  if (everyMs === 0) return `takeover = "1h"`;
  const share = (part: number) => `"${Math.ceil(everyMs * part / 1000)}s"`;
  return `takeover = ${share(1 / 4)}\ncatalog.keep = ${share(3 / 4)}\n` +
    `reclaim = { every = ${share(1 / 6)}, grace = ${share(1 / 4)} }`;
}

/** A file is its key and then that key's stream, so that any length of it can be checked. */
function contents(key: Buffer, length: number): Buffer {
  const stream = createCipheriv("aes-128-ctr", key, Buffer.alloc(16));
  return Buffer.concat([key, stream.update(Buffer.alloc(length - KEY_BYTES))]);
}

async function eventually(what: string, isSo: () => unknown, everyMs = 50): Promise<void> {
  for (let waited = 0; !await isSo(); waited += everyMs) {
    assert.ok(waited < PATIENCE_MS, `waited in vain for ${what}`);
    await pause(everyMs);
  }
}

/** A read that is never served must end the run. */
async function inTime(what: string, work: Promise<void>, ms = 0): Promise<void> {
  const late = Promise.withResolvers<never>();
  const timer = setTimeout(() => late.reject(new Error(`${what} hangs`)), ms + PATIENCE_MS);
  await Promise.race([work, late.promise]).finally(() => clearTimeout(timer));
}

/** Only its own host writes a file; all read it. */
class File {
  /** All that it had, oldest first. It has the one at `#since` or a later one. */
  readonly #versions: { key: Buffer; length: number }[] = [];
  #since = -1;

  constructor(
    readonly name: string,
    readonly owner: TestHost,
    private readonly mostBytes = MOST_BYTES,
  ) {}

  async replace(): Promise<void> {
    const key = randomBytes(KEY_BYTES), length = randomInt(KEY_BYTES, this.mostBytes);
    const path = `${this.owner.mnt}/${this.name}`;
    await using file = await open(`${path}.new`, "w");
    await file.writeFile(contents(key, length));
    await file.sync();
    this.#versions.push({ key, length });
    await rename(`${path}.new`, path);
    await file.sync();
    this.#since = this.#versions.length - 1;
  }

  /** Waits for offline data: not by node:fs, whose write at a position stops the event loop. */
  async append(): Promise<void> {
    if (this.#since !== this.#versions.length - 1) return await this.replace();
    const version = this.#versions[this.#since], length = version.length + randomInt(1, 9000);
    await using file = await openFile(`${this.owner.mnt}/${this.name}`, { flags: O_RDWR });
    const data = contents(version.key, length).subarray(version.length);
    await file.write(data, version.length);
    await file.sync();
    version.length = length;
  }

  /** Returns whether it was offline. */
  async check(dir: string): Promise<boolean> {
    const path = `${dir}/${this.name}`, since = this.#since, least = this.#versions[since].length;
    await using file = await openFile(path);
    const { offlineBlocks } = await file.statMore(), found = await readFile(path);
    const nr = this.#versions.findIndex(({ key }) => key.equals(found.subarray(0, KEY_BYTES)));
    assert.ok(nr > since || (nr === since && found.length >= least), `${path} is outdated`);
    assert.ok(found.equals(contents(this.#versions[nr].key, found.length)), `${path} is wrong`);
    return offlineBlocks > 0;
  }
}

/** What reclaiming does, as the target's directory shows it. */
class PackWatch {
  /** By id; of a repacked one, the first pack that it comes from. */
  readonly #origins = new Map<string, string | undefined>();
  #present = new Set<string>();

  constructor(private readonly dir: string) {}

  async look(): Promise<void> {
    const paths = await readdir(this.dir, { recursive: true }).catch(nullIfGone) ?? [];
    this.#present = new Set();
    for (const path of paths) {
      const id = packOfKey(`packs/${path}`);
      if (id === null) continue;
      this.#present.add(id);
      if (this.#origins.has(id)) continue;
      const pack = await readFile(`${this.dir}/${path}`).catch(nullIfGone);
      this.#origins.set(id, /"origin":"(\w+)"/.exec(`${pack?.subarray(0, 1024)}`)?.[1]);
    }
  }

  /** `repacked`: packs that are gone, and that a later edition has replaced. */
  get counts(): { packs: number; removed: number; repacked: number } {
    const gone = new Set(this.#origins.keys()).difference(this.#present);
    const repacked = gone.intersection(new Set(this.#origins.values())).size;
    return { packs: this.#present.size, removed: gone.size, repacked };
  }
}

const nullIfGone = (e: { code?: string }) => e.code === "ENOENT" ? null : Promise.reject(e);

class Soak {
  readonly tally = { writes: 0, reads: 0, offlineReads: 0, blowsAmidJobs: 0, freezes: 0 };
  readonly #agents: HostAgent[];
  readonly packs: PackWatch;
  readonly #files: File[];
  /** Written once, so that they outlive the rest of their packs. */
  readonly #lasting: File[] = [];
  readonly #dir: string;
  /** The host that is down. */
  #victim: TestHost | null = null;

  constructor(private readonly hosts: readonly TestHost[], private readonly everyMs: number) {
    this.#dir = `${hosts[0].dir}/..`;
    this.#agents = hosts.map((host) => new HostAgent(host, SETTINGS + timesFor(everyMs)));
    this.packs = new PackWatch(`${this.#dir}/target/packs`);
    this.#files = hosts.flatMap((host) =>
      Array.from({ length: FILES_A_HOST }, (_, i) => new File(`h${host.nr}/${i}`, host))
    );
  }

  get #keeper(): HostAgent {
    return this.#agents.reduce((a, b) => b.term > a.term ? b : a);
  }

  get #all(): File[] {
    return [...this.#files, ...this.#lasting];
  }

  #mount(host: TestHost): Promise<void> {
    return host.mount(`quorum_slot_nr=${host.nr},fence_run=${this.#dir}/fence`);
  }

  /** The first keeper is beside the leader, whose crash is noticed soonest. */
  async begin(): Promise<void> {
    const fence = `#!/bin/sh\n[ -e ${this.#dir}/dead.$SCOUTFS_FENCED_REQ_RID ]\n`;
    Deno.writeTextFileSync(`${this.#dir}/fence`, fence, { mode: 0o755 });
    await Promise.all(this.hosts.map((host) => this.#mount(host)));
    const first = this.#agents[(await leaderOf(this.hosts)).nr];
    await first.must("init");
    first.start();
    await eventually("a keeper", () => first.term > 0);
    for (const agent of this.#agents) if (agent !== first) agent.start();
    for (const host of this.hosts) await host.sh(`mkdir h${host.nr}`);
    for (const file of this.#files) await file.replace();
    await this.#addLasting();
  }

  /** Beside a larger file, which is deleted the next time. */
  async #addLasting(): Promise<void> {
    const nr = this.#lasting.length, host = this.hosts[nr % this.hosts.length];
    const file = new File(`h0/lasting${nr}`, host, LASTING_BYTES);
    await host.sh(`rm -f h0/passing*; head -c 300000 /dev/urandom >h0/passing${nr}`);
    await file.replace();
    this.#lasting.push(file);
  }

  async #read(file: File, host: TestHost): Promise<void> {
    const wasOffline = await file.check(host.mnt);
    this.tally.offlineReads += Number(wasOffline);
    this.tally.reads++;
  }

  async #work(host: TestHost, isOver: () => boolean): Promise<void> {
    const own = this.#files.filter((file) => file.owner === host);
    try {
      for (; !isOver() && host !== this.#victim; await pause(THINK_MS)) {
        const file = own[randomInt(own.length)], dice = randomInt(8);
        if (dice > 1) await this.#read(this.#all[randomInt(this.#all.length)], host);
        else await (dice === 0 ? file.replace() : file.append()).then(() => this.tally.writes++);
      }
    } catch (e) {
      if (e instanceof AssertionError || host !== this.#victim) throw e;
    }
  }

  /** Files that have no copy yet are refused, and so are those that a writer has open just then. */
  async #releaseFor(ms: number): Promise<void> {
    for (const end = performance.now() + ms; performance.now() < end;) {
      await pause(Math.min(RELEASE_MS, end - performance.now()));
      const agent = this.#agents[randomInt(this.#agents.length)];
      const { err } = await agent.try("release", "-r", agent.host.mnt);
      const expected = /no copy yet|being changed|being moved|is open for writing|^$/;
      assert.deepEqual(err.split("\n").filter((line) => !expected.test(line)), []);
    }
  }

  /** New files for all movers. Returns when they are at it, or should long have been. */
  async #makeJobs(): Promise<void> {
    const { mnt } = this.hosts[randomInt(this.hosts.length)], burst = `${mnt}/burst`;
    await this.hosts[0].sh(
      `mkdir -p ${burst}; for i in 1 2 3 4 5 6; do rm -f ${burst}/$i
       head -c 700000 /dev/urandom >${burst}/$i; done; sync -f ${mnt}`,
    );
    for (let tries = 0; tries < 100; tries++, await pause(100)) {
      const jobs = await readdir(`${mnt}/.archive/jobs`).catch(() => []);
      if (!jobs.some((name) => name.includes("."))) continue;
      this.tally.blowsAmidJobs++;
      return await pause(randomInt(600));
    }
  }

  async #strike(blow: Blow, working: Promise<void>[]): Promise<void> {
    const keeper = this.#keeper, { host, term } = keeper;
    const restart = blow === "process killed" ? await keeper.prepareStart() : () => keeper.start();
    if (blow === "node crashed") {
      Deno.writeTextFileSync(`${this.#dir}/dead.${(await host.control("rid")).trim()}`, "");
      this.#victim = host;
      // The agent waits in calls to its mount, and cannot end before that has.
      await Promise.all([keeper.end("SIGKILL"), host.crash(), working[host.nr]]);
    } else if (blow === "process killed") await keeper.end("SIGKILL");
    else keeper.signal("SIGSTOP");
    await eventually("the next keeper", () => this.#keeper.term > term);
    if (blow === "node crashed") await this.#mount(host);
    if (blow !== "process frozen") return await restart();
    await pause(3000);
    keeper.signal("SIGCONT");
    this.tally.freezes++;
  }

  /** The kill is due in `ms`. A freeze comes first, where no node has had to come back just now. */
  async round(kill: Blow, ms: number): Promise<void> {
    const due = performance.now() + ms;
    let isOver = false;
    this.#victim = null;
    const working = this.hosts.map((host) => this.#work(host, () => isOver));
    const strike = async () => {
      if (kill === "node crashed" && this.everyMs > 0) {
        await this.#makeJobs();
        await this.#strike("process frozen", working);
      }
      await this.#releaseFor(Math.max(1, due - performance.now()));
      await this.#makeJobs();
      await this.#strike(kill, working);
      isOver = true;
    };
    await Promise.all([strike(), ...working]).finally(() => isOver = true);
    for (const host of this.hosts) await Promise.all(this.#all.map((f) => this.#read(f, host)));
    await this.#addLasting();
    await this.packs.look();
  }

  /** The agents alone must catch up. Then each node reads all from the target, and a restore too. */
  async end(): Promise<void> {
    const keeper = this.#keeper, { mnt } = keeper.host;
    for (const host of this.hosts) await host.sh("sync -f .");
    const backlog = async () =>
      JSON.parse((await keeper.try("status", "--json")).out).backlog.files;
    await eventually("an empty backlog", async () => await backlog() === 0, 1000);
    const hasReclaimed = () => this.packs.look().then(() => this.packs.counts.repacked > 0);
    if (this.everyMs > 0) await eventually("a repacked pack to go", hasReclaimed, 1000);
    for (const agent of this.#agents) {
      // An agent that is late with its last waiter stages that file once more.
      await eventually("all files to be read from the target", async () => {
        await agent.must("release", "-r", agent.host.mnt);
        return (await Promise.all(this.#all.map((f) => f.check(agent.host.mnt)))).every(Boolean);
      });
    }
    await this.#agents.find((agent) => agent !== keeper)!.must("run", "--once");
    await keeper.must("verify");
    await keeper.must("restore", "--at", "now", "--to", `${mnt}/then`, "h0", "h1", "h2");
    await Promise.all(this.#all.map((file) => file.check(`${mnt}/then`)));
    for (const agent of this.#agents) assert.equal(await agent.end(), 0);
    await leaveClean(this.hosts);
  }

  get logs(): string {
    return this.#agents.map((agent) => `host ${agent.host.nr}:\n${agent.log.slice(-4000)}`).join(
      "\n",
    );
  }
}

export async function soak(
  hosts: readonly TestHost[],
  { kills, everyMs }: { kills: number; everyMs: number },
  say: (line: string) => void,
): Promise<void> {
  const soak = new Soak(hosts, everyMs);
  const tally = () => JSON.stringify({ ...soak.tally, ...soak.packs.counts });
  try {
    await soak.begin();
    for (let nr = 0, began = performance.now(); nr < kills; nr++) {
      const blow = KILLS[nr % KILLS.length];
      const ms = Math.max(1, began + (nr + 1) * everyMs - performance.now());
      await inTime(`round ${nr + 1}`, soak.round(blow, ms), ms);
      say(`${nr + 1}, ${blow}: all files read right on all nodes; ${tally()}`);
    }
    await inTime("the end", soak.end());
    say(
      `backlog copied; all read from the target, verified and restored; fsck: clean; ${tally()}\n${soak.logs}`,
    );
  } catch (e) {
    console.error(soak.logs);
    throw e;
  }
}

if (import.meta.main) {
  const [kills = 30, seconds = 60] = Deno.args.map(Number);
  const options = { kills, everyMs: seconds * 1000 };
  const ran = await withHosts(
    { ...SOAK_HOSTS, bytes: 2 ** 31 },
    (hosts) => soak(hosts, options, console.log),
  );
  assert.ok(ran, "no loop devices to be had");
}
