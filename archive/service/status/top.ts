/**
 * Collects the data for the command `top`: what all agents and drives are doing, and what is
 * queued.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import type { Amount } from "../../base/monitor.ts";
import { restAfter, SHARE } from "../../base/pauses.ts";
import { survey } from "../../stored/copies/survey.ts";
import type { WaitState } from "../../transfer/stage/waits.ts";
import { type Activity, askForActivity, readActivities } from "../../transfer/nodes/activity.ts";
import { type AgentStatus, runningAgents } from "../../stored/state/roster.ts";
import type { Archive } from "../../stored/state/home.ts";
import { waitingInRequests } from "../requests/records.ts";
import { FOREVER, TO_STAGE } from "../../stored/state/queues.ts";
import { uncopied, visit } from "./status.ts";
import { heldWriters, type WriterStatus } from "./writers.ts";

const POLL_MS = 100, ASK_AGAIN_MS = 2000, PATIENCE_MS = 6000;
const MAX_UNSERVED = 50;

export interface QueueState extends Amount {
  /** True if there may be more files than were counted. */
  readonly isPartial: boolean;
  readonly bytesPerSecond: number;
  /** An estimate at the current rate. Null if there is no progress, or the count is partial. */
  readonly msLeft: number | null;
}

export interface TopAgent extends Pick<AgentStatus, "host" | "pid" | "role" | "alerts"> {
  /** Null if the agent did not answer. */
  readonly activity: Omit<Activity, "host" | "pid" | "asked" | "waits"> | null;
}

export interface ReaderState extends Omit<WaitState, "state" | "ms"> {
  readonly host: string;
  /** The file's path, relative to the volume's root. Null if the file has no name. */
  readonly path: string | null;
  /** `unserved`: no agent on the reader's host has answered. */
  readonly state: WaitState["state"] | "unserved";
  readonly ms: number | null;
}

export interface Snapshot {
  readonly time: number;
  readonly agents: TopAgent[];
  readonly queues: Readonly<Record<"copy" | "stage", QueueState>>;
  readonly readers: ReaderState[];
  readonly writers: WriterStatus[];
}

type Counted = Amount & Pick<QueueState, "isPartial">;

const isSame = (a: Pick<Activity, "host" | "pid">, b: Pick<Activity, "host" | "pid">): boolean =>
  a.host === b.host && a.pid === b.pid;

function queueOf(
  { files, bytes, isPartial }: Counted,
  bytesPerSecond: number,
  done = 0,
): QueueState {
  const isKnown = files > 0 && bytesPerSecond > 0 && !isPartial;
  const msLeft = isKnown ? Math.round(1000 * Math.max(0, bytes - done) / bytesPerSecond) : null;
  return { files, bytes, isPartial, bytesPerSecond, msLeft };
}

export class Top {
  #counted: { copy: Counted; stage: Counted; until: number } | null = null;

  /** `host` is this host's name. */
  constructor(private readonly archive: Archive, private readonly host: string) {}

  async look(): Promise<Snapshot> {
    const { copy, stage } = await this.#queues(), running = await runningAgents(this.archive);
    const answers = await this.#answers(running);
    const sum = (part: (one: Activity) => number) => answers.reduce((n, one) => n + part(one), 0);
    const agents = running.map(({ host, pid, role, alerts }): TopAgent => {
      const answer = answers.find((one) => isSame(one, { host, pid }));
      if (answer === undefined) return { host, pid, role, alerts, activity: null };
      const { host: _host, pid: _pid, asked: _asked, waits: _waits, ...activity } = answer;
      return { host, pid, role, alerts, activity };
    });
    return {
      time: this.archive.clock.now(),
      agents,
      queues: {
        copy: queueOf(copy, sum((a) => a.bytesPerSecond.copied), sum((a) => a.unfinishedBytes)),
        stage: queueOf(stage, sum((a) => a.bytesPerSecond.staged)),
      },
      readers: await this.#readers(answers),
      writers: await heldWriters(this.archive),
    };
  }

  async #queues(): Promise<Record<"copy" | "stage", Counted>> {
    const { archive } = this, { volume, clock } = archive, began = clock.monotonic();
    if (this.#counted !== null && began < this.#counted.until) return this.#counted;
    await volume.sync();
    const { backlog: copy } = await uncopied(archive), stage = await waitingInRequests(archive);
    const isPartial = await visit(archive, TO_STAGE.walk(volume, FOREVER), ({ info }) => {
      if (info.offlineBlocks === 0) return;
      stage.files++;
      stage.bytes += Math.min(info.size, info.offlineBlocks * SM_SIZE);
    });
    const until = clock.monotonic() + restAfter(clock.monotonic() - began, SHARE.repeated);
    this.#counted = { copy, stage: { ...stage, isPartial }, until };
    return this.#counted;
  }

  /**
   * Asks the agents what they are doing, and waits for their answers. Accepts any new answer,
   * because another `top` may have replaced our question with its own.
   */
  async #answers(agents: readonly AgentStatus[]): Promise<Activity[]> {
    const { archive } = this;
    const read = () => readActivities(archive, (one) => agents.some((agent) => isSame(agent, one)));
    const old = await read();
    const isNew = (one: Activity) => !old.some((o) => isSame(o, one) && o.asked === one.asked);
    let answers: Activity[] = [];
    for (let ms = 0; answers.length < agents.length && ms < PATIENCE_MS; ms += POLL_MS) {
      // Repeat the question. An agent that has just started takes the first question that it sees
      // for an old one, and ignores it.
      const asked = ms % ASK_AGAIN_MS === 0 && await askForActivity(archive).catch(rethrowIfFatal);
      if (asked instanceof FsError) {
        archive.monitor.log(`warning: cannot ask the agents: ${asked.message}`);
        break;
      }
      await archive.clock.sleep(POLL_MS);
      answers = (await read()).filter(isNew);
    }
    return answers;
  }

  async #readers(answers: readonly Activity[]): Promise<ReaderState[]> {
    const { archive, host } = this;
    const told = answers.flatMap(({ host, waits }) => waits.map((wait) => ({ host, ...wait })));
    const isServed = answers.some((one) => one.host === host);
    const unserved = (isServed ? [] : await archive.volume.waiters()).slice(0, MAX_UNSERVED);
    const all: Omit<ReaderState, "path">[] = [
      ...told.sort((a, b) => b.ms - a.ms),
      ...unserved.map(({ ino, uid }) => ({
        host,
        ino,
        uid,
        isRelayed: false,
        ms: null,
        state: "unserved" as const,
        target: null,
        cartridge: null,
        reason: null,
        msLeft: null,
      })),
    ];
    const { files } = await survey(archive, all);
    const paths = new Map(files.map((f) => [f.info.ino, f.paths.at(0)]));
    return all.map((reader) => ({ ...reader, path: paths.get(reader.ino) ?? null }));
  }
}
