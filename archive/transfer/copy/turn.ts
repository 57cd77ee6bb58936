/**
 * Ends the turn of a large file that frees no space, while programs wait for space. Copying a file
 * of terabytes takes hours, and the files that can be released would wait behind it. copier.ts
 * stops such a file between two pieces, and a later pass resumes it (unchanged.ts).
 *
 * Invariant: a turn stores at least one piece, and spends more time on storing than on finding out
 * where to resume. So the file is completed however long the programs wait.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { EAGAIN } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Agent } from "../../agent.ts";
import type { SurveyedFile } from "../../stored/copies/survey.ts";
import { freedByRelease, ReleaseCheck } from "../space/obstacle.ts";

/** While programs wait for space, copying that frees none goes on for this long at a time. */
export const SHORT_TURN_MS = 10_000;

/** Whether programs wait for space that copying can free. */
export type IsSpaceAwaited = () => boolean | Promise<boolean>;

export class TurnOverError extends FsError {
  constructor() {
    super(EAGAIN, "programs wait for the space of other files");
  }
}

/** One try to copy a file. Create it before the file is compared with its stored pieces. */
export class Turn {
  readonly #began: number;
  /** When the first piece of this turn began. */
  #storingSince: number | null = null;

  constructor(
    private readonly agent: Agent,
    private readonly file: SurveyedFile,
    private readonly isSpaceAwaited: IsSpaceAwaited,
  ) {
    this.#began = agent.clock.now();
  }

  /** Call it before each piece. */
  async isOver(): Promise<boolean> {
    const now = this.agent.clock.now(), since = this.#storingSince ??= now;
    const leastMs = Math.max(SHORT_TURN_MS, Math.abs(since - this.#began));
    return Math.abs(now - since) >= leastMs && await this.isSpaceAwaited() &&
      !await this.#freesSpace();
  }

  /** Whether the copy lets the agent release the file, and that frees much of what is copied. */
  async #freesSpace(): Promise<boolean> {
    const { agent, file } = this, { onlineBlocks, offlineBlocks } = file.info;
    if (freedByRelease(file) < (onlineBlocks + offlineBlocks) * SM_SIZE / 2) return false;
    const obstacle = await new ReleaseCheck(agent, [file], "automatic").obstacleTo(file, "inode");
    return obstacle === null || obstacle.kind === "lacks copy";
  }
}
