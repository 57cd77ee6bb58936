/**
 * A directory in which one user runs one kind of program, and the oracle of its contents: a twin on
 * this machine's own filesystem, in which the same programs run first.
 *
 * Invariants:
 * - While nobody has taken the project, the volume shows what the twin shows, and that is synced.
 * - What is expected follows from the twin, never from what the volume or the archive has said.
 */

import type { Host } from "../site.ts";
import { bash } from "../systems.ts";
import type { Dice } from "./dice.ts";
import { Interrupted } from "./hosts.ts";
import type { World } from "./world.ts";

const KIB = 1024, MIB = KIB * KIB;

/** How many projects of each kind a user has, and the count and largest size of a work's new files. */
export const KINDS = {
  rsync: { projects: 10, files: 4, bytes: 6 * MIB },
  tar: { projects: 2, files: 40, bytes: 20 * KIB },
  git: { projects: 1, files: 10, bytes: 20 * KIB },
  sqlite: { projects: 1, files: 20, bytes: 30 * KIB },
  sed: { projects: 1, files: 0, bytes: 0 },
  logrotate: { projects: 1, files: 0, bytes: 0 },
  samba: { projects: 1, files: 2, bytes: 6 * MIB },
  calls: { projects: 2, files: 0, bytes: 0 },
} as const;
export type Kind = keyof typeof KINDS;

export const USERS = { alice: 1000, bob: 1001, carol: 1002 } as const;
export type User = keyof typeof USERS;

export class Project {
  /** At first by its user, who has yet to make it. */
  isTaken = true;
  /** What `show` of programs.sh must print. */
  lines: readonly string[] = [];
  /** From the volume's root. */
  readonly name: string;
  readonly path: string;
  readonly #uid: number;

  constructor(private readonly world: World, readonly user: User, readonly kind: Kind, nr: number) {
    this.name = `home/${user}/${kind}${nr}`;
    this.path = `/mnt/vol/${this.name}`;
    // Those calls give files away.
    this.#uid = kind === "calls" ? 0 : USERS[user];
  }

  get twin(): string {
    return `${this.world.shared}/twin/${this.name}`;
  }

  /** Changes it, without reading it first. `onStart` is told where the program runs. */
  async work(dice: Dice, onStart?: (host: Host) => void): Promise<void> {
    const { history, shared } = this.world, before = new Set(this.lines), seed = dice.below(1e8);
    const input = `input/${this.name}`, bytes = await this.#makeInput(dice, `${shared}/${input}`);
    await bash(`install -d -o ${this.#uid} ${shared}/${input}.{before,versions}
      [ ! -e ${this.twin} ] || cp -aT ${this.twin} ${shared}/${input}.before`);
    await this.#inTwin(`work ${this.twin} ${shared}/${input} ${seed}`);
    this.lines = await this.#inTwin(`show ${this.twin}`);
    try {
      await this.#inVolume(dice, `work ${this.path} /site/${input} ${seed}`, onStart);
      history.count(`programs: ${this.kind}`);
      history.count("MiB of new files", bytes / MIB);
    } catch (e) {
      if (!(e instanceof Interrupted)) throw e;
      history.count("excused: programs on a host that went down");
      if (this.kind !== "sqlite") await this.#vet(dice, input, seed);
      if (before.size > 0 && (this.kind === "git" || this.kind === "sqlite")) {
        await this.#resume(dice, [...before], `${this.path} /site/${input} ${seed}`);
      } else await this.#recover(dice, this.lines.filter((line) => before.has(line)));
    }
    await bash(`rm -r ${shared}/${input}{,.before,.versions}`);
  }

  /** Reads all of it, or of a restored copy. `request` has it staged by a request first. */
  async check(dice: Dice, { verb = "show", path = this.path, lines = this.lines } = {}) {
    const found = await this.#read(dice, `${verb} ${path}`);
    requireNone(path, [...without(lines, found, "lacks"), ...without(found, lines, "has")]);
    const { history } = this.world;
    history.count(verb === "show" ? "projects compared" : "projects requested and compared");
    history.count("MiB compared", parseInt(await bash(`du -sk ${this.twin}`)) / KIB);
  }

  /** No file of the interrupted work may hold bytes that were never written to it. */
  async #vet(dice: Dice, input: string, seed: number): Promise<void> {
    const { history, shared } = this.world;
    await this.#inTwin(`replay ${shared}/${input}.before ${shared}/${input} ${seed}`);
    const files = await this.#read(dice, `vet ${this.path} /site/${input}`);
    history.count("files of interrupted programs that hold no other bytes", files.length);
  }

  /** git and SQLite must pass their own checks, and have all of the commit or none. They are then used on. */
  async #resume(dice: Dice, before: readonly string[], args: string): Promise<void> {
    const committed = (lines: readonly string[]) =>
      lines.filter((line) => this.kind === "sqlite" || /^[0-9a-f]{40}$/.test(line)).join();
    for (let isDone = false; !isDone;) {
      const found = await this.#read(dice, `show ${this.path}`);
      const isCommitted = committed(found) === committed(this.lines);
      if (!isCommitted && committed(found) !== committed(before)) {
        throw new Error(`${this.path} has neither its old nor its new state after a crash`);
      }
      requireNone(
        this.path,
        without(this.lines.filter((line) => before.includes(line)), found, "lacks"),
      );
      try {
        await this.#inVolume(dice, `${isCommitted ? "settle" : "redo"} ${args}`);
        isDone = true;
      } catch (e) {
        if (!(e instanceof Interrupted)) throw e;
      }
    }
    await this.check(dice);
    this.world.history.count(`checked after a crash: ${this.kind}`);
  }

  /** What the interrupted work would have left alone must be whole. The user then starts afresh. */
  async #recover(dice: Dice, untouched: readonly string[]): Promise<void> {
    if (untouched.length > 0) {
      requireNone(
        this.path,
        without(untouched, await this.#read(dice, `show ${this.path}`), "lacks"),
      );
    }
    await this.world.administer(
      dice,
      `rm -rf ${this.path}; cp -a /site/twin/${this.name} ${this.path}; sync -f ${this.path}`,
    );
  }

  async #read(dice: Dice, args: string): Promise<string[]> {
    for (;;) {
      try {
        return await this.#inVolume(dice, args);
      } catch (e) {
        if (!(e instanceof Interrupted)) throw e;
        this.world.history.count("excused: programs on a host that went down");
      }
    }
  }

  /** As a service, which a shutdown stops in its turn. */
  #inVolume(dice: Dice, args: string, onStart?: (host: Host) => void): Promise<string[]> {
    return this.world.hosts.use(dice, async (host) => {
      this.world.history.note(`${host.name}: ${this.kind} ${args}`);
      onStart?.(host);
      // systemd would kill the last threads of a program that is already ending, and say so as if it had
      // given up waiting. One that does hang is still told as timed out.
      return linesOf(
        await host.sh(`systemd-run -qPG --wait --uid ${this.#uid} -p After=remote-fs.target \\
          -p SendSIGKILL=no /site/campaign/programs.sh ${this.kind} ${args}`),
      );
    });
  }

  async #inTwin(args: string): Promise<string[]> {
    return linesOf(
      await bash(`cd /; setpriv --reuid ${this.#uid} --regid ${this.#uid} --clear-groups \\
        env -i PATH=/usr/bin:/bin ${this.world.shared}/campaign/programs.sh ${this.kind} ${args}`),
    );
  }

  /** Half of each file compresses. Returns their bytes. */
  async #makeInput(dice: Dice, dir: string): Promise<number> {
    const { files, bytes } = KINDS[this.kind];
    let total = 0;
    await Deno.mkdir(dir, { recursive: true });
    for (let nr = 0; nr < files; nr++) {
      const data = new Uint8Array(1 + dice.below(bytes)).fill(nr);
      data.set(dice.bytes(data.length >> 1), data.length >> 2);
      await Deno.mkdir(`${dir}/d${nr % 4}`, { recursive: true });
      await Deno.writeFile(`${dir}/d${nr % 4}/f${nr}`, data);
      total += data.length;
    }
    return total;
  }
}

function linesOf(output: string): string[] {
  const lines = output.split("\n");
  if (lines.pop() !== "end") throw new Error("the program was stopped");
  return lines;
}

const without = (lines: readonly string[], others: readonly string[], label: string): string[] =>
  [...new Set(lines).difference(new Set(others))].map((line) => `${label} ${line}`);

function requireNone(path: string, differences: readonly string[]): void {
  if (differences.length > 0) throw new Error(`${path} differs:\n${differences.join("\n")}`);
}
