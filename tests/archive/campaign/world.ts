/**
 * What the steps of a campaign share: the installation, the oracle, the restore points that the
 * archive owes, and the history.
 *
 * Invariants:
 * - Between two steps the volume is mounted, the agent runs, both targets are there, and the volume
 *   holds what the oracle says.
 * - A restore point is owed only while no reclaiming can have expired it. That is decided by the
 *   clock after the reclaiming, so a slow machine is owed less and raises no false alarm.
 */

import { type Installation, type Outcome, until } from "../../helpers/installation.ts";
import { type Listing, listTree } from "../../helpers/tree_listing.ts";
import { Dice } from "../../site/campaign/dice.ts";
import { differences, Oracle } from "./oracle.ts";

export const TARGETS = ["a", "b"] as const;
export const DATA_SIZE = "256M", PACK_BYTES = 1 << 20, GRACE_MS = 1000;

const HISTORY_LINES = 400;
/** More would only make the targets larger. */
const MAX_POINTS = 8;
/** An agent that runs for longer than this begins to expire the points that are owed. */
const AGENT_MARGIN_MS = 120_000;

export interface RestorePoint {
  /** Nothing has changed between the point and this time. */
  readonly time: number;
  readonly tree: Listing;
}

export class World {
  readonly oracle = new Oracle();
  readonly history: string[] = [];
  /** Each step gets its own, so that one whose choices depend on timing does not shift the others. */
  dice = new Dice("");
  /** Oldest first. */
  #points: RestorePoint[] = [];
  /** `catalog.keep`, as the running agent has read it. */
  #agentKeepMs: number | null = null;

  constructor(readonly site: Installation) {}

  note(line: string): void {
    this.history.push(`${new Date().toISOString()} ${line.replaceAll(`${this.site.mnt}/`, "")}`);
    if (this.history.length > HISTORY_LINES) this.history.shift();
  }

  pathOf(path: string): string {
    return `${this.site.mnt}/${path}`;
  }

  async tryArchive(...args: string[]): Promise<Outcome> {
    this.note(`archive ${args.join(" ")}`);
    const outcome = await this.site.tryArchive(...args);
    if (outcome.code !== 0) {
      this.note(`  exit status ${outcome.code}: ${outcome.err.split("\n")[0]}`);
    }
    return outcome;
  }

  async archive(...args: string[]): Promise<Outcome> {
    const outcome = await this.tryArchive(...args);
    if (outcome.code !== 0) throw new Error(`${outcome}`);
    return outcome;
  }

  configure(keepMs: number, ...more: string[]): void {
    const { dir, mnt, config } = this.site;
    const lines = [
      `mount = "${mnt}"`,
      `spool = "${dir}/spool"`,
      `settle = "0s"`,
      `pack_size = "${PACK_BYTES >> 20} MiB"`,
      `catalog.every = "3s"`,
      `catalog.keep = "${Math.ceil(keepMs / 1000)}s"`,
      `reclaim.grace = "${GRACE_MS / 1000}s"`,
      ...more,
      ...TARGETS.map((name) => `target.${name}.directory = "${dir}/${name}"`),
    ];
    Deno.writeTextFileSync(config, lines.join("\n") + "\n");
  }

  /** Gives up the claim to what a reclaiming with this `catalog.keep` may have expired by now. */
  expire(keepMs: number): void {
    this.#points = this.#points.filter(({ time }) => time > Date.now() - keepMs);
  }

  get owedPoints(): readonly RestorePoint[] {
    if (this.#agentKeepMs !== null) this.expire(this.#agentKeepMs);
    return this.#points;
  }

  /** Some agents reclaim by themselves, and some release at a low watermark. */
  async startAgent(): Promise<void> {
    const { site, dice } = this;
    const keepMs = Date.now() - (this.#points.at(0)?.time ?? Date.now()) + AGENT_MARGIN_MS;
    const more = [
      ...dice.oneIn(2) ? [`reclaim.every = "4s"`] : [],
      ...dice.oneIn(3) ? [`release = { above = "3%", down_to = "1%" }`] : [],
    ];
    this.note(`start the agent; ${more.join("; ")}`);
    this.configure(this.#agentKeepMs = keepMs, ...more);
    site.startAgent();
    await until(
      "the agent's start",
      () => /serving /.test(site.logOf("agent")) || !site.agent!.isRunning,
    );
    this.requireAgent();
  }

  requireAgent(): void {
    if (!this.site.agent!.isRunning) throw new Error("the agent has ended by itself");
  }

  async stopAgent(signal: "SIGTERM" | "SIGKILL" = "SIGTERM"): Promise<void> {
    this.requireAgent();
    this.note(`${signal} to the agent`);
    await this.site.agent!.end(signal);
    const said = this.site.logOf("agent").trimEnd().split("\n");
    for (const line of said.slice(-10)) this.note(`  it said: ${line}`);
    this.expire(this.#agentKeepMs!);
    this.#agentKeepMs = null;
  }

  async withoutAgent(work: () => Promise<unknown>): Promise<void> {
    await this.stopAgent();
    await work();
    await this.startAgent();
  }

  /**
   * Has everything copied and a point written. The agent must not run: a point that it had begun
   * just before could take in later changes.
   */
  async writePoint(): Promise<RestorePoint> {
    await this.archive("run", "--once");
    const point = { time: Date.now(), tree: this.oracle.listing() };
    this.note(`  the point is owed for ${new Date(point.time).toISOString()}`);
    this.#points = [...this.#points, point].slice(-MAX_POINTS);
    return point;
  }

  /** Reads every file below `top`, which stages those that are offline. */
  async compare(top = "", expected = this.oracle.listing()): Promise<void> {
    this.note(`compare ${top || "the volume"}`);
    const found = await listTree(this.pathOf(top), { skip: [".archive"] });
    const wrong = differences(found, expected);
    if (wrong.length > 0) throw new Error(`in ${top || "the volume"}:\n${wrong.join("\n")}`);
  }
}
