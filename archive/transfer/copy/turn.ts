/**
 * Ends the turns of copying that can last for days while other files wait: that of a queue, and that
 * of one large file. A later pass goes on where the turn has ended. A file is stopped between two
 * pieces, and only while programs wait for space that it does not free (unchanged.ts resumes it).
 *
 * Invariant: a file's turn stores at least one piece, and spends more time on storing than on finding
 * out where to resume. So the file is copied however long programs wait.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { EAGAIN } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Agent } from "../../agent.ts";
import { isOutdated } from "../../base/env.ts";
import type { SurveyedFile } from "../../stored/copies/survey.ts";
import { TO_COPY } from "../../stored/state/queues.ts";
import { runningEntries } from "../../stored/state/roster.ts";
import { freshReports, readSpaceState } from "../../stored/state/space.ts";
import { freedByRelease, ReleaseCheck } from "../space/obstacle.ts";

/** While programs wait for space, copying that frees none goes on for this long at a time. */
const SHORT_TURN_MS = 10_000;
/** Otherwise a queue's turn lasts for `settle`, but at least this long. */
const LEAST_TURN_MS = 60_000;
const ASK_MS = 1000;

/** Whether programs wait for space that copying can free. */
export type IsSpaceAwaited = () => boolean | Promise<boolean>;

/**
 * Asks the volume whether a mount holds its writers back, or an agent lacks room for staging. The
 * keeper's own pass knows that without asking (space/pressure.ts).
 */
export async function isSpaceAwaitedAnywhere(agent: Agent): Promise<boolean> {
  return agent.staging.lacksRoomAt(agent.clock.monotonic()) ||
    freshReports(agent, await readSpaceState(agent)).length > 0 ||
    (await runningEntries(agent)).some(({ entry }) => entry.lacksRoom);
}

export class TurnOverError extends FsError {
  constructor() {
    super(EAGAIN, "programs wait for the space of other files");
  }
}

const mayFreeMuch = (file: SurveyedFile): boolean =>
  freedByRelease(file) >= (file.info.onlineBlocks + file.info.offlineBlocks) * SM_SIZE / 2;

const queuedAt = ({ info }: SurveyedFile): number => TO_COPY.has(info) ? TO_COPY.timeOf(info) : 0;

/**
 * The order of a batch while programs wait for space: first the files that free some, and last those
 * that have just had a turn. Otherwise one large file could use up each turn of its queue.
 */
export const byUrgency = (a: SurveyedFile, b: SurveyedFile): number =>
  Number(mayFreeMuch(b)) - Number(mayFreeMuch(a)) || queuedAt(a) - queuedAt(b);

/** One walk of a queue that may hold weeks of work. */
export class QueueTurn {
  /** Whether `check` has ended the turn. */
  isOver = false;
  readonly #began: number;
  readonly #readBytes: number;
  #askedMs = 0;

  /** Without `isLimited`, only programs that wait for space end the turn. */
  constructor(
    private readonly agent: Agent,
    private readonly isSpaceAwaited: IsSpaceAwaited,
    private readonly isLimited = true,
  ) {
    this.#readBytes = agent.progress.readBytes;
    this.#began = agent.clock.monotonic();
  }

  /** Returns whether the turn is over. Call it before each file. */
  readonly check = async (): Promise<boolean> => {
    const { agent, agent: { clock, policy, progress } } = this;
    const ms = clock.monotonic() - this.#began;
    this.isOver ||= isOutdated(agent);
    // Allow more time for reaching the first file, or a slow volume would copy none in any turn.
    const leastMs = progress.readBytes > this.#readBytes ? SHORT_TURN_MS : LEAST_TURN_MS;
    if (this.isOver || ms < leastMs) return this.isOver;
    if (this.isLimited && ms >= Math.max(policy.settleMs, LEAST_TURN_MS)) return this.isOver = true;
    // Ask only once a second, since that can cost calls to the volume, and files can be small.
    if (ms - this.#askedMs < ASK_MS) return false;
    this.#askedMs = ms;
    return this.isOver = await this.isSpaceAwaited();
  };
}

/** One try to copy a file. Create it before the file is compared with its stored pieces. */
export class FileTurn {
  readonly #began: number;
  /** When the first piece of this turn began. */
  #storingSince: number | null = null;

  constructor(
    private readonly agent: Agent,
    private readonly file: SurveyedFile,
    private readonly isSpaceAwaited: IsSpaceAwaited,
  ) {
    this.#began = agent.clock.monotonic();
  }

  /** Call it before each piece. */
  async isOver(): Promise<boolean> {
    const now = this.agent.clock.monotonic(), since = this.#storingSince ??= now;
    const leastMs = Math.max(SHORT_TURN_MS, since - this.#began);
    return now - since >= leastMs && await this.isSpaceAwaited() &&
      !await this.#freesSpace();
  }

  /** Whether the copy lets the agent release the file, and that frees much of what is copied. */
  async #freesSpace(): Promise<boolean> {
    const { agent, file } = this;
    if (!mayFreeMuch(file)) return false;
    const obstacle = await new ReleaseCheck(agent, [file], "automatic").obstacleTo(file, "inode");
    return obstacle === null || obstacle.kind === "lacks copy";
  }
}
