/** What the users, the administrator and the faults of a campaign share, and how commands are run. */

import { pause } from "../../../fs/sys/pause.ts";
import { Hang, type Host, type Site, until } from "../site.ts";
import { Configuration } from "./configuration.ts";
import type { Dice } from "./dice.ts";
import type { History } from "./history.ts";
import { Hosts, Interrupted } from "./hosts.ts";
import { type Kind, KINDS, Project, type User, USERS } from "./project.ts";
import type { Targets } from "./targets.ts";

/** Of `scoutfs archive status --json`. */
export interface Status {
  readonly health: string;
  readonly reasons: readonly { readonly id: string; readonly text: string }[];
  readonly agents: readonly { readonly alerts: readonly string[] | null }[];
  readonly newestPoint: number | null;
  readonly imports: readonly { readonly canGo: boolean }[];
}

/** The state in which a restore point has a project. */
export interface Point {
  readonly project: Project;
  readonly time: number;
  readonly lines: readonly string[];
}

export type Step = (world: World, dice: Dice) => Promise<void>;

/** Each command takes a second of a processor, or two. */
const POLL_MS = 8000;
/** The agents may have to copy all data again, on a busy machine. */
const CATCH_UP_SECONDS = 900;

export class World {
  /** The hosts' /site, as this machine sees it. */
  readonly shared: string;
  readonly hosts: Hosts;
  readonly configuration: Configuration;
  readonly projects: Project[] = [];
  /** Oldest first. */
  points: Point[] = [];
  /** The hosts that this round's fault gives the cluster a reason to switch off, once each. */
  readonly maySwitchOff = new Set<Host>();
  #outages = 0;
  #outage: Promise<unknown> | null = null;

  constructor(
    readonly site: Site,
    readonly targets: Targets,
    readonly history: History,
    private readonly ended: AbortSignal,
    isSmall: boolean,
    readonly mountOptions: readonly string[],
  ) {
    this.shared = `${site.dir}/shared`;
    this.hosts = new Hosts(site.hosts, ended);
    this.configuration = new Configuration(site);
    for (const user of Object.keys(USERS) as User[]) {
      for (const kind of Object.keys(KINDS) as Kind[]) {
        const count = Math.ceil(KINDS[kind].projects / (isSmall ? 5 : 1));
        for (let nr = 0; nr < count; nr++) {
          this.projects.push(new Project(this, user, kind, nr));
        }
      }
    }
  }

  /** Nobody else uses the project meanwhile. */
  async withProject<T>(
    dice: Dice,
    { user, kind }: { user?: User; kind?: Kind },
    work: (project: Project) => Promise<T>,
  ): Promise<T> {
    const free = () =>
      this.projects.filter((one) =>
        !one.isTaken && one.user === (user ?? one.user) && one.kind === (kind ?? one.kind)
      );
    while (free().length === 0) await pause(250).then(() => this.ended.throwIfAborted());
    const project = dice.pick(free());
    project.isTaken = true;
    return await work(project).finally(() => project.isTaken = false);
  }

  /** The users rest meanwhile. */
  async withAllProjects(work: () => Promise<void>): Promise<void> {
    for (const project of this.projects) {
      while (project.isTaken) await pause(250);
      project.isTaken = true;
    }
    await work();
    for (const project of this.projects) project.isTaken = false;
  }

  async duringOutage(outage: Promise<unknown>): Promise<void> {
    this.#outages++;
    this.#outage = outage;
    await outage;
    this.#outage = null;
  }

  /** Runs a script as root. It is repeated if its host went down. */
  async administer(dice: Dice, script: string): Promise<string> {
    for (;;) {
      try {
        return await this.hosts.use(dice, (host) => this.run(host, script));
      } catch (e) {
        if (!(e instanceof Interrupted)) throw e;
        this.history.count("excused: commands on a host that went down");
      }
    }
  }

  /**
   * For the commands of which the manual says that they need the targets, and do not wait for them.
   * One that fails during an outage must name a target, and is repeated afterwards.
   */
  async administerTargets(dice: Dice, script: string): Promise<string> {
    for (;;) {
      const calm = this.#outage === null ? this.#outages : null;
      try {
        return await this.administer(dice, script);
      } catch (e) {
        const namesTarget = /target (nas\d+|cloud)\b/.test(Deno.inspect(e));
        const hangs = e instanceof Error && e.cause instanceof Hang;
        if (calm === this.#outages || !namesTarget || hangs) throw e;
        this.history.count("excused: commands that need a target while it failed");
        await this.#outage;
      }
    }
  }

  /** Once, on that host. */
  async run(host: Host, script: string): Promise<string> {
    this.ended.throwIfAborted();
    this.history.note(`${host.name}# ${script}`);
    return await host.sh(script).catch((e) => {
      this.history.note(`${host.name} failed: ${e.message.slice(e.message.indexOf(script))}`);
      throw e;
    });
  }

  /** Returns the first status that is so. */
  async untilStatus(dice: Dice, what: string, isSo: (status: Status) => boolean, on?: Host) {
    const script = "scoutfs archive status --json || [ $? -le 2 ]";
    let status: Status | undefined;
    await until(what, async () => {
      const text = await (on === undefined ? this.administer(dice, script) : this.run(on, script));
      status = text === "" ? undefined : JSON.parse(text.split("\n")[0]);
      const alerts = status?.agents.flatMap(({ alerts }) => alerts ?? []) ?? [];
      this.history.note([`status: ${JSON.stringify(status?.reasons)}`, ...alerts].join("\n  "));
      return (status !== undefined && isSo(status)) || await pause(POLL_MS).then(() => false);
    }, CATCH_UP_SECONDS).catch((cause) => {
      throw new Error(`the last status was ${JSON.stringify(status?.reasons)}`, { cause });
    });
    return status!;
  }
}
